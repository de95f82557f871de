"""A recovery that no operator has signed still counts for the next loss and for the daily job."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support import kits
from support.gated_run import GatedRun, Person, StillClock

from drengine.common.canonical_json import digest
from drengine.common.ids import RunId
from drengine.common.times import DAY_MS
from drengine.driver.request_gate import unverified_terms
from drengine.engine.state.records import Draft
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import UnverifiedOperator
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.host.sign_in import SignIn
from drengine.kit.format.call import KitCall, UnverifiedStage, sign_unverified_call
from drengine.kit.format.members import JoinRequest, admit, change_roles
from drengine.kit.identity import Identity, save_identity
from drengine.kit.options import KitOptions
from drengine.kit.production import production_hsm_and_storage, production_hsm_name
from drengine.kit.run_link import KitLink, link_to_kit
from drengine.kit.unsigned_recoveries import open_recovery_times, unsigned_incidents
from drengine.protect.check import daily
from drengine.recover.planner.find_options import RecoverRequest, named_hsm
from drengine.runs.drive.calls import UnverifiedSender
from drengine.runs.drive.kit_transfer import copy_to_kit
from drengine.runs.drive.options import KitAccess
from drengine.runs.past_checks.history import accept
from drengine.runs.plans.from_kit import config_for, is_of_estate, kit_for_planning
from drengine.runs.plans.unsigned_changes import recovery_marks, unsigned_recovery_warnings
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

OLD, NEW, ROLE = "contoso-hsm", "contoso-new", "security-officer"
ADA, BEN = Person("ada", ROLE), Person("ben")
DORA = Identity("dora", "p256", "", kits.public_key("dora").public)
USE_NEWER = f"drengine recover --hsm {NEW}"


class Rebuild(GatedRun):
    """Dora's run, at a gate that shows both HSMs."""

    def ask(self):
        gate = replace(self.runbook.step("agree").gate, approvals=1)
        shown = {"step": "agree", "ask": gate.ask, "facts": {}, "findings": [], "generation": 0}
        shown |= {"roles": [ROLE], "context": {"source": OLD, "target": NEW}}
        shown |= unverified_terms(self.world, self.chain.state, "agree", gate)
        self.chain.append(R.GATE_REQUESTED, {**shown, "digest": digest(shown)})


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    people = (content := kits.first_content()).people
    for person in (ADA, BEN):
        people = admit(people, JoinRequest(person.name, person.key, 0), 0)
    return kits.Site(tmp_path, replace(content, people=change_roles(people, "ada", 0, add=[ROLE])))


@pytest.fixture
def tell(site):
    """Return a function with which dora tells the kit how far her run is; it returns the run."""
    with site.open("dora", words=site.words) as kit, kit.home.open() as store:
        clock, operator = kit.home.clock(), UnverifiedOperator("dora", DORA.key.keyid)
        register = kit.content.people.register
        place = Rebuild(store=store, register=register, now=clock.now_ms(), unverified=operator)
        place.decide(BEN, role="")
        place.decide(ADA)
        place.chain.append(R.STEP_SUCCEEDED, {"step": "agree", "outputs": {}})
        sender, run = (
            UnverifiedSender.with_join_request(kit, DORA, kits.signer("dora")),
            place.chain.run,
        )
        approvals, times = next(sender._confirmations(store, read_run(store, run))), []

        def send(stage, *, is_confirmed=True):
            times.append(clock.now_ms() + len(times))
            call, confirmation = KitCall(run, "incident", "", stage=stage), None
            if is_confirmed:
                confirmation = approvals
            request, signer = sender.join_request, sender.signer
            kit.put_file(
                *sign_unverified_call(kit.id, call, request, confirmation, times[-1], signer)
            )
            kit.flush()
            return run

        send.place = place
        yield send


def accept_run(kit, run):
    accept(kit, OLD, [run], "its machine is lost", kits.signer("olga"))


def test_another_machine_keeps_the_kit_for_the_target_that_two_people_confirmed(site, tell):
    run = tell(UnverifiedStage.RECOVERED)
    with kit_for_planning(site.home(), KitOptions(), SignIn(), SILENT, NEW) as kit:
        assert (is_of_estate(kit, NEW), is_of_estate(kit, "other")) == (True, False)
        assert named_hsm(RecoverRequest(kit=kit))[0] == OLD
        assert [mark.sentence for mark in recovery_marks(kit, NEW, "")] == [
            f"UNSIGNED recovery: the kit has no signature for the run {run}, which leads to {NEW}"
        ]


def test_a_call_that_nobody_confirmed_adds_no_hsm_and_pauses_no_backup(site, tell):
    tell(UnverifiedStage.RECOVERING, is_confirmed=False)
    with site.open() as kit:
        assert (is_of_estate(kit, NEW), open_recovery_times(kit, OLD)) == (False, [])
        assert list(unsigned_recovery_warnings(kit, OLD)) == []


def test_the_warning_of_a_newer_hsm_outlasts_an_acceptance_and_a_month(site, tell, monkeypatch):
    run = tell(UnverifiedStage.RECOVERED)
    with site.open() as kit:
        accept_run(kit, run)
    later = StillClock(site.home().clock().now_ms() + 40 * DAY_MS)
    monkeypatch.setattr(Home, "clock", lambda _: later)
    with site.open() as kit:
        (warning,) = unsigned_recovery_warnings(kit, OLD)
        assert run in warning
        assert warning.endswith(USE_NEWER)
        assert USE_NEWER not in "".join(unsigned_recovery_warnings(kit, NEW))
        assert list(unsigned_recovery_warnings(kit, OLD, switches_to=NEW)) == []
        assert list(unsigned_recovery_warnings(kit, OLD, switches_to="other")) == [warning]


@pytest.mark.parametrize("stage", UnverifiedStage)
def test_only_an_open_recovery_pauses_backups_even_if_it_waits_for_nobody(site, tell, stage):
    tell(stage)
    with site.open() as kit:
        assert len(open_recovery_times(kit, OLD)) == (stage is UnverifiedStage.RECOVERING)
        assert open_recovery_times(kit, "other") == []


@pytest.mark.parametrize(("days", "result"), [(0, "paused"), (1, "backed up")])
def test_the_daily_job_pauses_for_a_day(site, tell, monkeypatch, days, result):
    tell(UnverifiedStage.RECOVERING)
    later = StillClock(site.home().clock().now_ms() + days * DAY_MS)
    monkeypatch.setattr(Home, "clock", lambda _: later)
    job = SimpleNamespace(home=site.home(), reporter=SILENT)
    job.not_run = lambda *_: ReadinessCheck("paused", OLD, False, 0, ())
    job.check = lambda *_: ReadinessCheck("backed up", OLD, False, 0, ())
    with site.open() as kit:
        assert daily._back_up_and_check(job, kit, production_hsm_and_storage(kit)).run == result


def test_a_later_call_does_not_extend_the_pause_and_an_acceptance_ends_it(site, tell):
    run = tell(UnverifiedStage.RECOVERING)
    with site.open() as kit:
        (began_ms,) = open_recovery_times(kit, OLD)
        tell(UnverifiedStage.RECOVERING)
        assert open_recovery_times(kit, OLD) == [began_ms]
        accept_run(kit, run)
        assert open_recovery_times(kit, OLD) == []


@pytest.mark.parametrize("stage", [UnverifiedStage.RECOVERING, UnverifiedStage.ENDED])
def test_an_abandoned_run_is_accepted_as_its_finding_says(site, tell, stage):
    run = tell(stage)
    with site.open() as kit:
        ((_, _, remedy),) = unsigned_incidents(kit)
        assert remedy.endswith(f"drengine check --accept {run} --note WHY")
        accept_run(kit, run)
        assert [*unsigned_incidents(kit), *unsigned_recovery_warnings(kit, OLD)] == []


def test_an_unverified_operator_can_tell_other_machines_that_their_run_was_cancelled(site, tell):
    run, home, store = tell(UnverifiedStage.RECOVERING), site.home("dora"), tell.place.store
    tell.place.chain.append(R.RUN_CANCELLED, {"reason": "false alarm"})
    save_identity(home, DORA)
    link_to_kit(store, run, KitLink(site.address, site.chain[-1].kit_id))
    access = KitAccess(KitOptions(), lambda me: kits.signer(me.name), lambda *_: None)
    copy_to_kit(home, store, run, access, SILENT)
    with site.open() as kit:
        ((_, text, _),) = unsigned_incidents(kit)
        assert "It has ended without a recovery" in text
        assert (open_recovery_times(kit, OLD), is_of_estate(kit, NEW)) == ([], False)


def test_a_run_that_was_accepted_as_abandoned_is_reported_again_if_it_finishes(site, tell):
    run = tell(UnverifiedStage.RECOVERING)
    with site.open() as kit:
        accept_run(kit, run)
        tell(UnverifiedStage.RECOVERED)
        assert [reported for reported, _, _ in unsigned_incidents(kit)] == [run]


def end_recovery(kit, source, target, *, kit_id="", end=R.RUN_FINISHED, **inputs):
    """Store a recovery that has ended in the home of an open kit."""
    inputs |= {"source_hsm": source, "target_hsm": target, "incident_at": ""}
    first = {**GatedRun().chain.state.first_record, "inputs": inputs}
    first["actions"] = {"prove": "proof.keys"}
    with kit.home.open() as store:
        number = len(store.runs())
        run, at_ms = RunId(f"r-{number:012}"), kit.home.clock().now_ms() + number
        head = store.create(run, "", "incident", Draft(R.RUN_CREATED, "engine", first, at_ms, 0))
        lease = store.acquire(run, "test")
        store.append(lease, head, [Draft(end, "engine", {}, at_ms, 0)])
        store.release(lease)
        link_to_kit(store, run, KitLink(kit.address, kit_id or kit.id))
    return run


def test_recover_looks_first_at_the_newest_hsm_that_this_home_has_recovered(site):
    with site.open() as kit:
        end_recovery(kit, OLD, NEW)
        run = end_recovery(kit, NEW, "third", target_container_url="https://moved")
        assert (named_hsm(RecoverRequest(kit=kit))[0], production_hsm_name(kit)) == ("third", OLD)
        assert config_for(kit, "third", is_lost=True).container_url == "https://moved"
        assert [mark.value for mark in recovery_marks(kit, "third", "https://moved")] == [
            f"the run {run}, which leads to third",
            f"the run {run}, which moved the backups to https://moved",
        ]
        assert "drengine recover --hsm third" in "".join(unsigned_recovery_warnings(kit, OLD))


def test_a_container_that_an_unsigned_run_chose_is_used_for_a_loss_but_not_for_backups(site):
    with site.open() as kit:
        end_recovery(kit, OLD, OLD, target_container_url="https://moved")
        assert config_for(kit, OLD, is_lost=True).container_url == "https://moved"
        assert config_for(kit, OLD).container_url == kit.config.container_url


@pytest.mark.parametrize("wrong", [{"kit_id": "another"}, {"end": R.RUN_CANCELLED}])
def test_a_cancelled_run_or_one_of_another_kit_changes_no_hsm(site, wrong):
    with site.open() as kit:
        end_recovery(kit, OLD, NEW, **wrong)
        assert (named_hsm(RecoverRequest(kit=kit))[0], is_of_estate(kit, NEW)) == (OLD, False)
