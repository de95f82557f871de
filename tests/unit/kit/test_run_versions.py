"""A run follows the versions that owners sign while it is open, and so do both verifiers."""

import subprocess
import sys
from dataclasses import replace
from functools import partial

import pytest
from support import kits
from support.gated_run import GatedRun, Person
from support.kit_changes import runbook, sign_as_released, store

from drengine.common.canonical_json import digest
from drengine.common.errors import JournalDamaged, KitRefused
from drengine.engine.core.commands import Append, DriverSession
from drengine.engine.core.decide import decide
from drengine.engine.core.gates import RunStep, first_invalid_gate, guarding_gates
from drengine.engine.run_documents import add_kit_version
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import STILL_APPROVED_BY, UnverifiedOperator
from drengine.engine.trust.approval import Judged, Standing, read_approval
from drengine.engine.trust.signatures import sign_envelope
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.seal import SealRequest, seal
from drengine.evidence.bundle.verify_bundle import verify_bundle, verify_without_trust
from drengine.kit.format.members import JoinRequest, admit, change_roles, remove
from drengine.kit.format.version import sign_version
from drengine.kit.journals import KitCopy, kit_runs, newest_head
from drengine.kit.options import KitOptions
from drengine.kit.publish import countersign, half_signed_proposals
from drengine.kit.run_approvers import match_versions
from drengine.kit.run_versions import add_newer_versions, versions_of
from drengine.kit.unpack import trust_folder
from drengine.runbook.types.unsigned_values import UNSIGNED, Mark, MarkKind
from drengine.runs.approvers import current_approvers, with_approvers
from drengine.runs.drive.kit_transfer import import_from_kit
from drengine.runs.drive.options import KitAccess
from drengine.runs.status.view import read_run
from drengine.runs.status.wait_lines import describe_needed
from drengine.runs.status.waits import approver_names

pytestmark = pytest.mark.expensive

ROLE = "security-officer"
ADA, BEN, CYD, STARTER = (Person(name) for name in ("ada", "ben", "cyd", "ines"))
NEW_ADA, NEW_STARTER = Person("ada"), Person("ines")
LATER_MS = 600_000


def with_officer(people, person, now_ms=0):
    people = admit(people, JoinRequest(person.name, person.key, 0), now_ms)
    return change_roles(people, person.name, now_ms, add=[ROLE])


class OpenRun:
    """A run that ines started with a kit, at a gate for two security officers."""

    def __init__(self, folder, store, *owners, unverified=None):
        content = kits.first_content()
        for name in owners:
            content = kits.with_person(content, name, "owner")
        for person in (ADA, BEN, STARTER):
            content = replace(content, people=with_officer(content.people, person))
        self.folder, self.site, self.store = folder, kits.Site(folder, content), store
        (version,) = self.site.chain
        self.place = GatedRun(
            store=store, now=version.at_ms, kit_version=version, unverified=unverified
        )
        self.run = self.place.chain.run

    def change(self, change_people, second=""):
        """Let owners sign other people, by a clock that is ahead of the run's."""
        self.place.clock.now += 1000
        now_ms = self.place.clock.now + LATER_MS
        newest = self.site.chain[-1]
        content = replace(newest.content, people=change_people(newest.content.people, now_ms))
        version = sign_version(newest, content, now_ms, kits.signer("olga"))
        return self.publish(version.countersign(kits.signer(second)) if second else version)

    def publish(self, version):
        self.site.chain = (*self.site.chain, version)
        add_newer_versions(self.store, self.run, self.site.chain)
        self.place.record_signals()
        return version

    def admit(self, person):
        return self.change(lambda people, now_ms: with_officer(people, person, now_ms))

    def revoke(self, name):
        self.change(lambda people, now_ms: remove(people, name, now_ms, is_compromised=True))

    def revoke_unseen(self, name):
        """Let owners revoke a key while the run can't read the kit; return that version."""
        newest, now_ms = self.site.chain[-1], self.place.clock.now + 1000
        people = remove(newest.content.people, name, now_ms, is_compromised=True)
        self.place.clock.now += 2000
        content = replace(newest.content, people=people)
        return sign_version(newest, content, now_ms, kits.signer("olga"))

    def ask_again(self):
        self.place.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "a key was revoked"})
        self.place.ask()

    def refusal(self, person, **statement):
        record = self.place.decide(person, **statement)
        return "" if record.type is R.GATE_APPROVED else record.body["why"]

    def next_records(self):
        world, state = self.place.world, self.place.chain.state
        decision = decide(
            self.place.runbook,
            world.plan.root,
            world.specs,
            state,
            DriverSession(),
            world.clock.now_ms(),
        )
        return [command.type for command in decision.commands if isinstance(command, Append)]

    def pass_gate(self):
        outputs = {"approvers": list(self.place.gate.approvers)}
        self.place.chain.append(R.STEP_SUCCEEDED, {"step": "agree", "outputs": outputs})

    def accept_anything(self):
        """Replace the engine's check, as someone could who has the run's machine."""

        def accept(doc, _terms):
            envelope, approval = read_approval(doc)
            keyid = envelope.signatures[0].keyid
            return Judged("", approval, Person(approval.by).entry, keyid)

        self.place.world = replace(self.place.world, judge=accept)

    def seal(self):
        self.pass_gate()
        self.place.chain.append(R.RUN_CANCELLED, {"reason": "enough"})
        return seal(self.store, SealRequest(self.run, self.folder / "bundle", kits.signer("olga")))

    def verify(self, bundle, version=-1):
        """Return what each of the two verifiers refuses, with the keys of a version."""
        with self.site.open() as kit:
            trust = trust_folder(replace(kit, chain=(self.site.chain[version],)))
        own = " ".join(
            problem.reason for problem in verify_bundle(bundle, read_trust(trust)).problems
        )
        line = [sys.executable, bundle / "verify.py", bundle, trust]
        lines = subprocess.run(
            line, capture_output=True, text=True, check=False
        ).stdout.splitlines()
        assert lines[-1].startswith("OK") or "does not verify" in lines[-1]
        return own, " ".join(line for line in lines if line.startswith("FAILED"))


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with kits.Home(tmp_path / "homes/olga", None).open() as store:
        yield partial(OpenRun, tmp_path, store)


@pytest.fixture
def run(start):
    return start()


@pytest.fixture
def openssl(tools):
    tools("openssl")


@pytest.mark.usefixtures("openssl")
@pytest.mark.parametrize(
    ("kept", "change", "is_refused"),
    [("ben", {}, False), ("cyd", {}, True), ("ben", {"facts": {"hsm": "back"}}, True)],
)
def test_both_verifiers_count_a_kept_approval_only_if_it_was_given_for_the_same(
    run, kept, change, is_refused
):
    run.refusal(ADA)
    run.refusal(BEN)
    run.pass_gate()
    shown = dict(run.store.record(run.run, run.place.gate.seq).body)
    del shown["digest"]
    shown |= {"context": {"asked_again": {"kept": [f"approver:{kept}"]}}, **change}
    run.place.chain.append(R.GATE_VOIDED, {"step": "agree", STILL_APPROVED_BY: ["approver:ben"]})
    run.place.chain.append(R.GATE_REQUESTED, {**shown, "digest": digest(shown)})
    assert run.refusal(ADA) == ""
    assert [bool(problems) for problems in run.verify(run.seal())] == [is_refused] * 2


def test_a_person_counts_from_their_admission_on_also_on_pages(run):
    assert "not in the run's trust folder" in run.refusal(CYD)
    run.admit(CYD)
    assert run.refusal(CYD) == ""
    assert approver_names(read_run(run.store, run.run), [ROLE]) == ("ada", "ben", "cyd")
    assert current_approvers(run.store, run.run).owner_of(CYD.key.keyid)[0].name == "cyd"


def test_a_dropped_role_and_a_replaced_key_stop_counting_although_the_owner_s_clock_is_ahead(run):
    run.change(lambda people, now_ms: change_roles(people, "ben", now_ms, drop=[ROLE]))
    run.admit(NEW_ADA)
    assert run.refusal(BEN) == "ben does not hold the role 'security-officer'"
    assert "has not been valid since" in run.refusal(ADA)
    assert run.refusal(NEW_ADA) == ""


def test_a_person_counts_once_and_a_starter_stays_one_whatever_their_keys(run):
    assert run.refusal(ADA) == ""
    run.admit(NEW_ADA)
    run.admit(NEW_STARTER)
    assert run.refusal(NEW_ADA) == "approver:ada approved gate agree already"
    assert run.refusal(NEW_STARTER) == "ines started the run and cannot approve it"
    assert (run.place.gate.approvers, run.next_records()) == (("approver:ada",), [])


def test_an_open_gate_asks_again_if_a_key_that_approved_it_is_compromised(run):
    run.refusal(ADA)
    run.revoke("ben")
    assert run.next_records() == []
    run.revoke("ada")
    assert run.next_records() == [R.GATE_VOIDED]


def test_no_step_is_sent_on_the_unused_approval_of_a_compromised_key(run):
    run.refusal(ADA)
    run.refusal(BEN)
    run.pass_gate()
    run.revoke("ada")
    runbook, state = run.place.runbook, run.place.chain.state
    gates = guarding_gates([RunStep(runbook, state, runbook.step("look"))])
    invalid = first_invalid_gate(gates, run.place.clock.now)
    assert invalid.why == "agree was approved with a key that has since been revoked as compromised"


def test_a_gate_without_enough_people_says_who_joins_and_who_admits(run):
    def shown():
        return "\n".join(
            line for need in describe_needed(read_run(run.store, run.run)) for line in need
        )

    assert "Too few" not in shown()
    run.change(lambda people, now_ms: remove(people, "ben", now_ms))
    assert "Another person runs: drengine join" in shown()
    assert f"An owner (olga) runs: drengine people --admit CODE --role NAME={ROLE}" in shown()
    run.admit(CYD)
    assert "Too few" not in shown()


def test_a_machine_with_an_older_kit_gets_the_run_s_versions(run):
    run.revoke("ada")  # the kit itself never gets this version, as if its file was deleted
    with run.site.open("otto", words=run.site.chain[0].words) as kit:
        assert kit.version.number == 1
        match_versions(kit, run.store, run.run)
        assert (kit.version.number, kit.local.chain()[-1].number) == (2, 2)
    resumed = with_approvers(replace(run.place.world, judge=None), run.run, None)
    run.place.world = resumed
    assert run.refusal(ADA) == "ada does not hold the role 'security-officer'"


def take_over(run):
    """Import the run on an empty machine, from a kit that has only its first version."""
    with run.site.open() as kit:
        KitCopy(kit, run.store, run.run, kits.signer("olga")).update()
    with run.site.open("otto", words=run.site.chain[0].words) as kit:
        head = newest_head(kit, *kit_runs(kit))
        import_from_kit(kit, head, "lost", KitAccess(KitOptions(), None, None))
        return kit


def test_a_take_over_brings_the_versions_that_were_deleted_from_the_kit(run):
    run.revoke("ada")
    kit = take_over(run)
    with kit.home.open() as store:
        assert approver_names(read_run(store, run.run), [ROLE]) == ("ben",)
    assert kit.local.chain()[-1].number == 2


def test_a_copy_is_not_taken_over_if_its_own_versions_revoke_its_signer(run):
    def replace_olga(people, now_ms):
        people = change_roles(people, "ben", now_ms, add=["owner"])
        return remove(people, "olga", now_ms, is_compromised=True)

    run.change(replace_olga)
    with pytest.raises(KitRefused, match="changes whose copy counts"):
        take_over(run)


def test_a_kit_on_another_branch_is_not_used_by_the_run(run):
    run.revoke("ada")
    own = run.site.chain[-1]
    run.site.change(lambda content: kits.with_person(content, "otto", ROLE))
    with run.site.open() as kit, pytest.raises(KitRefused, match="lacks version 2"):
        match_versions(kit, run.store, run.run)
    assert versions_of(run.store, run.run)[-1].digest == own.digest


def test_a_version_that_too_few_owners_signed_is_not_followed(start):
    run = start("otto")
    run.admit(CYD)
    assert (run.place.chain.state.kit_version, len(versions_of(run.store, run.run))) == (0, 1)
    unsigned = run.site.chain[-1]
    add_kit_version(run.store, run.run, 2, unsigned.envelope.to_json())
    assert "needs the signature of 2 owners" in run.refusal(CYD)
    with pytest.raises(JournalDamaged):
        with_approvers(run.place.world, run.run, None)


@pytest.mark.usefixtures("openssl")
class TestBothVerifiers:
    def test_they_accept_a_new_key_that_the_trust_folder_has_too(self, run):
        run.refusal(BEN)
        run.admit(NEW_ADA)
        run.change(lambda people, now_ms: change_roles(people, "ben", now_ms, drop=[ROLE]))
        run.refusal(NEW_ADA)
        bundle = run.seal()
        assert run.verify(bundle) == ("", "")
        assert verify_without_trust(bundle).problems == ()
        assert (bundle / "facts.json").read_text().count('"by_initiator": false') == 2
        own, alone = run.verify(bundle, version=0)
        assert "it was admitted during the run" in own
        assert "its key is not trusted" in alone

    @pytest.mark.parametrize("change", ["people", "runbooks"])
    def test_they_refuse_a_version_that_too_few_owners_signed(self, start, change):
        run = start("otto")
        (first,) = run.site.chain
        content = replace(first.content, runbooks={"ours.yaml": "steps: []"})
        if change == "people":
            content = replace(first.content, people=with_officer(first.content.people, CYD))
        unsigned = sign_version(first, content, first.at_ms, kits.signer("olga"))
        run.refusal(ADA)
        run.refusal(BEN)
        add_kit_version(run.store, run.run, 2, unsigned.envelope.to_json())
        run.place.record_signals()
        for refused in run.verify(run.seal()):
            assert "version of the kit does not count: it needs the signature of 2" in refused

    def test_they_accept_a_version_that_two_owners_signed(self, start):
        run = start("otto")
        run.change(lambda people, _: with_officer(people, CYD), second="otto")
        run.refusal(ADA)
        run.refusal(CYD)
        assert run.verify(run.seal()) == ("", "")

    def test_they_refuse_an_approval_in_a_role_that_was_dropped_before(self, run):
        run.change(lambda people, now_ms: change_roles(people, "ben", now_ms, drop=[ROLE]))
        run.accept_anything()
        run.refusal(ADA)
        run.refusal(BEN)
        for refused in run.verify(run.seal(), version=0):
            assert "does not hold the role" in refused

    def test_they_refuse_a_gate_that_passed_after_a_key_was_compromised(self, run):
        run.refusal(ADA)
        run.revoke("ada")
        run.refusal(BEN)
        for refused in run.verify(run.seal()):
            assert "gate agree passed with" in refused

    @pytest.mark.parametrize("has_passed", [False, True])
    def test_they_accept_a_gate_that_asked_again_after_a_revocation_that_came_late(
        self, run, has_passed
    ):
        run.admit(CYD)
        revocation = run.revoke_unseen("ada")
        assert run.refusal(ADA) == ""
        if has_passed:
            run.refusal(BEN)
            run.pass_gate()
        run.publish(revocation)
        run.ask_again()
        assert (run.refusal(BEN), run.refusal(CYD)) == ("", "")
        bundle = run.seal()
        assert run.verify(bundle) == ("", "")
        with run.site.open() as kit:
            trust = read_trust(trust_folder(replace(kit, chain=run.site.chain)))
        verified = verify_bundle(bundle, trust)
        assert "ada" not in [name for name, *_ in verified.signers]
        assert "the approval of ada isn't counted" in " ".join(verified.notes)

    def test_they_refuse_a_run_that_acted_on_the_approval_of_a_revoked_key(self, run):
        run.admit(CYD)
        revocation = run.revoke_unseen("ada")
        run.refusal(ADA)
        run.refusal(BEN)
        run.pass_gate()
        marked = {"step": "look", "evidence": run.store.put_object(b"done"), "reason": "by hand"}
        run.place.chain.append(R.STEP_MARKED, marked)
        run.publish(revocation)
        run.ask_again()
        run.refusal(BEN)
        run.refusal(CYD)
        for refused in run.verify(run.seal()):
            assert "gate agree passed with" in refused

    def test_they_refuse_a_gate_that_did_not_ask_again_after_a_late_revocation(self, run):
        revocation = run.revoke_unseen("ada")
        run.refusal(ADA)
        run.publish(revocation)
        run.refusal(BEN)
        for refused in run.verify(run.seal()):
            assert "gate agree passed with" in refused

    def test_they_accept_a_second_person_without_the_role(self, start):
        run = start(unverified=UnverifiedOperator("dora"))
        run.refusal(ADA)
        run.refusal(BEN, role="")
        assert run.verify(run.seal()) == ("", "")

    @pytest.mark.parametrize(
        ("first_role", "second"),
        [(ROLE, Person("ben")), (ROLE, STARTER), ("", BEN)],
        ids=["a key that is not admitted", "the starter", "neither in the role"],
    )
    def test_they_refuse_a_forged_second_approval(self, start, first_role, second):
        run = start(unverified=UnverifiedOperator("dora"))
        run.refusal(ADA, role=first_role)
        approval, envelope = run.place.say(second, role="")
        gate = run.place.gate
        body = {"step": "agree", "request_seq": gate.seq, "digest": gate.digest, "role": ""}
        body |= {"reason": approval.reason, "envelope": envelope}
        run.place.chain.append(R.GATE_APPROVED, body, second.entry.actor)
        for refused in run.verify(run.seal()):
            assert f"the decision of approver:{second.name} does not count" in refused
            assert "gate agree passed with" in refused

    @pytest.mark.parametrize("marks", [[], [Mark(MarkKind.EDIT, "container_url", "elsewhere")]])
    def test_they_refuse_a_standing_approval_only_at_a_gate_with_marks(self, run, marks):
        place = run.place
        shown = {"step": "agree", "ask": "", "facts": {}, "findings": [], "generation": 0}
        shown |= {"approvals": 1, "roles": [ROLE]}
        shown |= {"context": {UNSIGNED: [mark.to_json() for mark in marks]}}
        place.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "the facts changed"})
        place.chain.append(R.GATE_REQUESTED, {**shown, "digest": digest(shown)})
        standing = Standing(
            runbook=place.chain.state.first_record["runbook"],
            step="agree",
            inputs={"target_hsm": "contoso"},
            lab=False,
            by="ada",
            role=ROLE,
            reason="each night",
            issued_ms=place.clock.now,
            expires_ms=place.clock.now + LATER_MS,
            nonce="a" * 32,
        )
        body = {"step": "agree", "request_seq": place.gate.seq, "digest": place.gate.digest}
        body |= {"role": ROLE, "reason": standing.reason}
        body |= {"envelope": sign_envelope(standing.to_bytes(), ADA.signer).to_json()}
        place.chain.append(R.GATE_APPROVED, body, ADA.entry.actor)
        for refused in run.verify(run.seal()):
            assert ("standing approval" in refused, bool(refused)) == (bool(marks), bool(marks))


def test_a_run_goes_on_while_a_version_is_half_signed_and_then_stores_both_signatures(start):
    run = start("otto")
    base = run.site.chain[-1]
    store(run.site, alone := sign_as_released(base, runbook("a")(base.content), "otto"))
    with run.site.open() as kit:
        kit.local.remember((base, alone), "")  # as the earlier release did
    with run.site.open() as kit:
        match_versions(kit, run.store, run.run)
        assert (kit.version.number, len(versions_of(run.store, run.run))) == (2, 1)
        countersign(kit, half_signed_proposals(kit)[0], kits.signer("olga"))
        match_versions(kit, run.store, run.run)
    stored = versions_of(run.store, run.run)[-1]
    assert sorted(stored.signed_by(base.content.people)) == ["olga", "otto"]
