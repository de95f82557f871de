"""`drengine ceremony` without a subcommand: ada and carl use terminals."""

import json
import os
import secrets
from dataclasses import replace
from pathlib import Path

import pytest
from support import domain_writer, gated_run, kits
from support.ceremony_people import WORDS, AtTerminal, Combiner, Custodian
from support.kit_requests import request as gate_request

from drengine.actions.registry import CATALOGUE
from drengine.ceremony.documents.request import parse_request
from drengine.ceremony.documents.result import CeremonyResult, parse_result
from drengine.ceremony.documents.spoken_code import blob_words, exchange_words
from drengine.ceremony.documents.transcript import Transcript
from drengine.ceremony.register.store import verified_enrolment, verified_proof
from drengine.ceremony.session.verify import verify_transcript
from drengine.ceremony.workers import contribute, enroll
from drengine.ceremony.workers.messages import ContributeOrder, KeySource
from drengine.common.base64_text import decode_base64
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import CeremonyError, VerificationError
from drengine.driver.chain import Chain
from drengine.driver.create_run import create_run
from drengine.driver.inbox import record_signals
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import REJECTED, StepStatus
from drengine.estate.recovery.outside_work import PresentState
from drengine.kit.format.call import CeremonyCall, GateCall, KitCall
from drengine.kit.format.members import Custody, JoinRequest, admit, change_roles
from drengine.kit.messages import ReplyKind, new_replies, newest_call, queue_call, send_reply
from drengine.kit.unpack import join_requests, register_folder
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.plan import PlanPart
from drengine.runs.decisions.deliver import submit_ceremony_result, submit_delivery
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.decisions.waiting import BLOB
from drengine.runs.drive.share_count import ShareCount
from drengine.runs.status.view import read_run
from drengine.runs.status.waits import ceremonies_of

pytestmark = pytest.mark.slow

PASSPHRASE = "correct horse battery"
STEP, TARGET = "restore-blob", "contoso-hsm2"
RUNBOOK = """\
apiVersion: drengine/v1
kind: Runbook
name: waiting
title: Wait for a blob
steps:
  - id: restore-blob
    title: Blob
    delivery: {kind: restore_blob, ask: the blob, expects: {exchange: x}}
"""


class Estate:
    def __init__(self, folder, domain):
        self.folder, self.domain, self.run = folder, domain, ""
        self.sha256 = sha256_hex(domain.data)
        holders = [one.x5t for one in domain.people]
        described = {"sha256": self.sha256, "required": 2, "custodians": holders}
        self.site = kits.Site(folder, kits.first_content(domain=described))
        self.write("sd.json", domain.data)
        for name, one in zip(("ada", "ben", "cleo"), domain.people, strict=True):
            self.write(f"{name}.key", one.key_pem(PASSPHRASE.encode()))
            self.write(f"{name}.cer", one.certificate_pem)
        self.join("ada", "--custodian-key", "ada.key", "--acknowledge")
        self.join("carl")
        with self.site.open() as kit:
            people = kit.content.people
            for request in (*join_requests(kit), self.enrolled("ben"), self.enrolled("cleo")):
                people = admit(people, request, 0)
        self.site.change(lambda content: replace(content, people=people))

    def write(self, name, data):
        (path := self.folder / name).write_bytes(data)
        path.chmod(0o600)
        return path

    def env(self, name):
        return {**os.environ, "DRENGINE_HOME": str(self.site.home(name).folder), "P": PASSPHRASE}

    def join(self, name, *more):
        kit = (self.site.address, "--words", self.site.words, "--sd-file", "sd.json")
        me = ("--name", name, "--contact", "phone", "--passphrase", "env:P")
        with AtTerminal(self.env(name), "join", *kit, *me, *more, cwd=self.folder) as joining:
            assert joining.finish() == 0, joining.said

    def keys(self, name):
        holder = KeySource(self.folder / f"{name}.key", None, PASSPHRASE.encode())
        return {"holder": holder, "signing": KeySource(self.folder / f"{name}.signing")}

    def enrolled(self, name):
        signing = enroll.make_keys({"wrapping": False, "signing_passphrase": None})["signing"]
        self.write(f"{name}.signing", decode_base64(signing))
        order = {"do": "enroll", "name": name, "location": "safe", "contact": "phone"}
        order |= {"at_ms": self.site.home().clock().now_ms(), "challenge": None, "earlier": None}
        made = enroll.prove_possession(order | self.keys(name))
        entry, proof = (decode_base64(made[key]) for key in ("enrolment", "proof"))
        custody = Custody(verified_enrolment(entry), verified_proof(proof), "")
        return JoinRequest(name, kits.public_key(name), 0, custody=custody)

    def begin(self, channel):
        if self.run:
            self.call(is_open=False)
        self.run, config = f"r-{secrets.token_hex(6)}", replace(kits.CONFIG, ceremony=channel)
        if self.site.chain[-1].content.config != config:
            self.site.change(lambda content: replace(content, config=config))

    def call(self, exchange_key=None, *, is_open=True, rejected="", gates=()):
        pem = exchange_key.certificate_pem.decode() if exchange_key else ""
        needed = (
            (CeremonyCall(self.run, STEP, TARGET, self.sha256, pem, rejected),) if is_open else ()
        )
        with self.site.open() as kit:
            data = queue_call(
                kit, KitCall(self.run, "incident", "Rebuild", gates, needed), kits.signer("olga")
            )
            kit.flush()
        return self.write("request.json", data)

    def reply(self, kind, data):
        with self.site.open() as kit:
            assert send_reply(kit, self.run, kind, data)

    def replies(self, kind):
        with self.site.open() as kit:
            return [data for _, data in new_replies(kit, self.run, kind, set())]

    def share(self, name, combiner):
        request = Path(combiner.request_file).read_bytes()
        order = ContributeOrder(
            request,
            self.domain.data,
            **self.keys(name),
            custodian=name,
            host=name,
            at_ms=parse_request(request).opened_ms,
            tool_version="1",
            tool_sha256="0" * 64,
        )
        return contribute.perform(order).to_bytes()


class WaitingRun:
    def __init__(self, estate, certificate, **other):
        world = gated_run.GatedRun(gated_run.Person("sam", "security-officer")).world
        self.runbook, self.site = load_runbook(RUNBOOK, "waiting", CATALOGUE), estate.site
        part = PlanPart("waiting", RUNBOOK, sha256_hex(RUNBOOK.encode()), {})
        plan = replace(world.plan, root=part)
        self.world = replace(world, plan=plan, load=lambda _: self.runbook, judge=None)
        create_run(
            self.world,
            plan.run_id,
            self.runbook,
            part=part,
            inputs={},
            initiator="operator:olga",
            tool={},
        )
        world.store.put_document(plan.run_id, "plan", plan.to_json())
        self.chain = Chain.open(self.world, plan.run_id)
        expects = {"exchange": certificate.x5t, "domain": estate.sha256, "target": TARGET, **other}
        asked = {"step": STEP, "kind": "restore_blob", "ask": "", "expects": expects}
        self.chain.append(R.DELIVERY_REQUESTED, asked)

    def submit(self, data):
        with self.site.open() as kit:
            return submit_ceremony_result(
                kit.home, self.world.store, self.chain.run, STEP, data, register_folder(kit)
            )

    def recorded(self):
        before = self.chain.state.head.seq
        record_signals(self.world, self.chain, self.runbook)
        return list(self.world.store.read(self.chain.run, before))


@pytest.fixture(scope="module")
def estate(tmp_path_factory, people):
    return Estate(tmp_path_factory.mktemp("estate"), domain_writer.write_domain(people[:3], 2))


@pytest.fixture(scope="module")
def result(estate, exchange_key, people):
    """A connected ceremony, in which the certificate and the request are swapped at first."""
    estate.begin("connected")
    estate.call()
    with (
        Combiner(estate.env("carl"), witness=["", "Ada", "wanda"]) as carl,
        Custodian(estate.env("ada"), ["mistyped", PASSPHRASE]) as ada,
    ):
        carl.expect("Waiting for Azure")
        ada.expect("Waiting for the new HSM")
        estate.call(people[3])
        carl.hear(exchange_words(exchange_key.x5t))
        carl.expect("✗")
        assert estate.replies(ReplyKind.CEREMONY_REQUEST) == []
        assert exchange_words(people[3].x5t) not in carl.said
        estate.call(exchange_key)
        code = carl.open(exchange_words(exchange_key.x5t))
        request = parse_request(Path(carl.request_file).read_bytes())
        estate.reply(
            ReplyKind.CEREMONY_REQUEST, replace(request, combiner_signs=b"x" * 32).to_bytes()
        )
        elsewhere = replace(request, exchange_x5t_256=people[3].x5t)
        estate.reply(ReplyKind.CEREMONY_REQUEST, elsewhere.to_bytes())
        estate.reply(ReplyKind.CEREMONY_REQUEST, b"[")
        ada.hear(elsewhere.words)
        ada.expect("No request has these words")
        assert estate.replies(ReplyKind.SHARE) == []
        assert code not in ada.said
        estate.reply(ReplyKind.SHARE, b"junk")
        carl.expect("Skipped")
        ada.contribute(code.upper())
        estate.reply(ReplyKind.SHARE, estate.share("ben", carl))
        words = carl.result()
    (data,) = estate.replies(ReplyKind.CEREMONY_RESULT)
    assert words == blob_words(sha256_hex(parse_result(data).blob))
    return data


def test_a_connected_ceremony_survives_swaps_junk_and_typos(estate, result, exchange_key):
    assert domain_writer.open_blob(parse_result(result).blob, exchange_key) == estate.domain.parts
    file = estate.write("result.json", b"\xef\xbb\xbf" + result + b"\r\n")
    with AtTerminal(estate.env("olga"), "ceremony", "verify", file, "-o", "json") as verify:
        assert verify.finish() == 0
    facts = json.loads(verify.said)
    assert (facts["channel"], sorted(facts["signed"]), facts["refused"]) == (
        "connected",
        ["ada", "ben"],
        [],
    )


def test_a_result_is_delivered_once_however_often_it_is_submitted(estate, result, exchange_key):
    run = WaitingRun(estate, exchange_key)
    assert [bool(run.submit(result)["signal"]) for _ in range(2)] == [True, False]
    note, accepted = run.recorded()
    assert (note.body["facts"]["channel"], accepted.body["ceremony"]) == ("connected", "contribute")
    assert (run.submit(result)["signal"], run.recorded()) == ("", [])


@pytest.mark.parametrize("other", [{"exchange": "A" * 43}, {"domain": "0" * 64}, {"target": "x"}])
def test_a_result_for_something_else_is_refused(estate, result, exchange_key, other):
    run = WaitingRun(estate, exchange_key, **other)
    with pytest.raises(CeremonyError):
        run.submit(result)
    assert run.recorded() == []


def test_a_swapped_blob_is_refused_also_with_a_transcript_of_its_own(estate, result, exchange_key):
    run, (blob, transcript) = WaitingRun(estate, exchange_key), parse_result(result)
    swapped, unsigned = json.dumps(json.loads(blob), indent=1).encode(), Transcript()
    body = {**verify_transcript(transcript).to_json(), "blob_sha256": sha256_hex(swapped)}
    unsigned.append(
        "combined_on_one_machine", "carl", body, verify_transcript(transcript).request.opened_ms
    )
    verify_transcript(unsigned.to_bytes(), blob=swapped)
    for one in (transcript, unsigned.to_bytes()):
        with pytest.raises(VerificationError):
            run.submit(CeremonyResult(swapped, one).to_bytes())
    assert run.recorded() == []


def test_the_combiner_continues_after_a_kill_a_new_key_and_a_false_share(
    estate, result, exchange_key, people, monkeypatch
):
    estate.begin("connected")
    estate.call(people[3])
    with Combiner(estate.env("carl")) as killed:
        killed.open(exchange_words(people[3].x5t))
    estate.reply(ReplyKind.SHARE, estate.share("ben", killed))
    with Combiner(estate.env("carl")) as carl:
        carl.open(exchange_words(people[3].x5t))
        carl.expect("Skipped")
        estate.call(exchange_key)
        code = carl.open(exchange_words(exchange_key.x5t))
        estate.reply(ReplyKind.SHARE, estate.share("ben", carl))
        seal = contribute.seal_share
        monkeypatch.setattr(
            contribute,
            "seal_share",
            lambda one, *rest: seal(replace(one, values=one.values[::-1]), *rest),
        )
        estate.reply(ReplyKind.SHARE, estate.share("cleo", carl))
        carl.expect("✗")
        with Custodian(estate.env("ada"), PASSPHRASE) as ada:
            ada.contribute(code)
        words = carl.result()
    with Combiner(estate.env("carl")) as again:
        assert again.result() == words
    (second,), run = estate.replies(ReplyKind.CEREMONY_RESULT), WaitingRun(estate, exchange_key)
    run.submit(second)
    with pytest.raises(CeremonyError, match="already has"):
        run.submit(result)


def test_a_rejected_blob_is_replaced_by_a_new_ceremony_whose_words_can_be_shown_again(
    estate, exchange_key
):
    estate.begin("connected")
    run, rejected = WaitingRun(estate, exchange_key), ""
    store, root = run.world.store, run.chain.run
    for _ in range(2):
        estate.call(exchange_key, rejected=rejected)
        with Combiner(estate.env("carl")) as carl:
            carl.open(exchange_words(exchange_key.x5t))
            request = parse_request(Path(carl.request_file).read_bytes())
            estate.reply(ReplyKind.CEREMONY_REQUEST, replace(request, combiner="cora").to_bytes())
            carl.expect("cora")
            for name in ("ben", "cleo"):
                estate.reply(ReplyKind.SHARE, estate.share(name, carl))
            words = carl.result()
        submit_delivery(
            estate.site.home(), store, root, STEP, Path(carl.result_file), ActingPerson("olga")
        )
        assert run.recorded()[-1].body["ceremony"] == "contribute"
        view = read_run(store, root)
        assert ceremonies_of(run.world.plan, view) == []
        steps = view.root.steps
        gate = replace(steps[STEP], id="gate", status=StepStatus.FAILED, error={"code": REJECTED})
        view.states[root] = replace(view.root, steps={**steps, "gate": gate})
        rejected = ceremonies_of(run.world.plan, view)[0].rejected
        assert blob_words(rejected) == words
    assert len(estate.replies(ReplyKind.CEREMONY_RESULT)) == 1
    estate.call(is_open=False, gates=(GateCall({}, ()),))
    with Combiner(estate.env("carl")) as carl:
        carl.expect(words)


def test_offline_no_share_enters_the_kit_and_the_kit_may_fail_midway(estate, exchange_key):
    estate.begin("")
    estate.call(exchange_key)
    remembered = estate.site.home("ada").folder / "me/ceremony.json"
    remembered.unlink()
    with Combiner(estate.env("carl")) as carl, Custodian(estate.env("ada"), PASSPHRASE) as ada:
        ada.answers["Path of the security"] = estate.folder / "sd.json"
        ada.answers["Path of your custodian"] = estate.folder / "ada.key"
        share = ada.contribute(carl.open(exchange_words(exchange_key.x5t)))
        assert (estate.replies(ReplyKind.SHARE), "ada.key" in remembered.read_text()) == ([], True)
        away = estate.site.root.rename(estate.folder / "away")
        try:
            carl.type(f"'{share}' ")
            estate.write("homes/carl/ceremony/in/ben.json", estate.share("ben", carl) + b"\r\n")
            carl.result()
        finally:
            away.rename(estate.site.root)
    assert (
        verify_transcript(parse_result(Path(carl.result_file).read_bytes()).transcript).channel
        == "offline"
    )


def test_the_operator_counts_the_signed_shares_of_the_current_ceremony(estate, exchange_key):
    shares = ShareCount(PresentState())

    def is_news():
        with estate.site.open() as kit:
            return shares.update(kit, newest_call(kit, estate.run))

    estate.begin("connected")
    estate.call(exchange_key)
    with Combiner(estate.env("carl")) as carl:
        carl.open(exchange_words(exchange_key.x5t))
        share = estate.share("ben", carl)
    for damaged in (b"junk", share.replace(b'"ben"', b'"ada"')):
        estate.reply(ReplyKind.SHARE, damaged)
    assert not is_news()
    estate.reply(ReplyKind.SHARE, share)
    assert (is_news(), is_news()) == (True, False)
    assert (shares.present.custodians, shares.present.shares_required) == (("ben",), 2)
    estate.call(is_open=False)
    assert (is_news(), shares.present.custodians) == (False, ())


def test_offline_the_restore_blob_is_carried_although_the_kit_is_reachable(estate, exchange_key):
    estate.begin("offline")
    estate.call(exchange_key)
    with Combiner(estate.env("carl")) as carl:
        carl.open(exchange_words(exchange_key.x5t))
        for name in ("ben", "cleo"):
            carl.type(estate.write(f"{name}.json", estate.share(name, carl)))
            carl.expect(f"Received the share of {name}")
        carl.result()
    assert "take this file to olga, who saves it next to request.json" in carl.said
    assert estate.replies(ReplyKind.CEREMONY_RESULT) == []


def test_carried_files_are_enough_with_a_copy_of_the_kit_from_before_the_admissions(
    estate, exchange_key
):
    estate.begin("connected")
    call = estate.call(exchange_key)
    for name in ("carl", "ada"):
        versions = estate.site.home(name).folder.glob("kits/*/files/versions/*")
        for newer in sorted(versions)[1:]:
            newer.unlink()
    with Combiner(estate.env("carl"), "--offline", "--file", call) as carl:
        carl.expect("whether it still applies")
        carl.answers["give you this share"] = "y"
        code = carl.open(exchange_words(exchange_key.x5t))
        with Custodian(
            estate.env("ada"), PASSPHRASE, "--offline", "--file", carl.request_file
        ) as ada:
            carl.type(ada.contribute(code))
        carl.expect("Received")
        carl.type(estate.write("ben.json", estate.share("ben", carl)))
        carl.result()
    assert [estate.replies(kind) for kind in ReplyKind] == [[]] * len(ReplyKind)
    assert WaitingRun(estate, exchange_key).submit(Path(carl.result_file).read_bytes())["signal"]


def test_the_session_ends_with_the_run(estate, exchange_key):
    estate.begin("connected")
    estate.call(exchange_key)
    with Combiner(estate.env("carl")) as carl:
        carl.open(exchange_words(exchange_key.x5t))
        estate.call(is_open=False)
        assert carl.finish() == 15


@pytest.fixture
def approvers(estate):
    """Start a connected ceremony's run, in which ada and carl also approve."""

    def change(content, **roles):
        people = change_roles(content.people, "ada", 0, **roles)
        return replace(content, people=change_roles(people, "carl", 0, **roles))

    estate.site.change(lambda content: change(content, add=["commander"]))
    estate.begin("connected")
    yield
    estate.site.change(lambda content: change(content, drop=["commander"]))


def gate_for(estate, name, **shown):
    return (GateCall(gate_request(estate.run, **shown), (name,)),)


@pytest.mark.usefixtures("approvers")
def test_a_waiting_approver_combines_and_skips_only_the_words_of_that_blob(estate, exchange_key):
    estate.call(exchange_key)
    answers = {"Keep waiting": "", "Name of the witness": "wanda", "Continue anyway": "y"}
    with AtTerminal(estate.env("carl"), "approve", answers=answers) as carl:
        carl.expect("to be the combiner")
        carl.answers["Approve as"] = ["n", "y", "y"]
        estate.call(exchange_key, gates=gate_for(estate, "carl"))
        carl.expect("Nothing was signed")
        carl.answers |= {"the combiner\\?": "y", "operator reads": exchange_words(exchange_key.x5t)}
        carl.request_file = carl.expect(r"  (/.*ceremony-request\.json)\n")
        for name in ("ben", "cleo"):
            estate.reply(ReplyKind.SHARE, estate.share(name, carl))
        carl.expect(rf"of the upload:\s+{WORDS}")
        (result,) = estate.replies(ReplyKind.CEREMONY_RESULT)
        for blob, question in (
            (b"swapped", r"NOT the blob(?s:.*)blob's words"),
            (parse_result(result).blob, "Your passphrase"),
        ):
            facts = {BLOB: {"sha256": sha256_hex(blob)}}
            estate.call(is_open=False, gates=gate_for(estate, "carl", facts=facts))
            carl.expect(question)


@pytest.mark.usefixtures("approvers")
def test_a_waiting_custodian_gets_requests_and_moves_on_when_others_have_finished(
    estate, exchange_key
):
    estate.call()
    with Custodian(estate.env("ada"), PASSPHRASE) as ada, Combiner(estate.env("carl")) as carl:
        ada.answers |= {"Approve as": "n", "Keep waiting": ""}
        ada.expect("Waiting for the new HSM")
        estate.call(gates=gate_for(estate, "ada", ask="Declare?"))
        ada.expect(r"Declare\?(?s:.*)Waiting for the new HSM")
        estate.call(exchange_key)
        carl.open(exchange_words(exchange_key.x5t))
        ada.expect("the combiner reads aloud")
        estate.call(is_open=False, gates=gate_for(estate, "ada", ask="Upload?"))
        ada.expect(r"Upload\?")
    assert estate.replies(ReplyKind.SHARE) == []
