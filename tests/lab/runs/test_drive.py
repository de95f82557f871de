"""Runs are created and driven without the command line, in any thread."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace

import pytest
from support.notices import NoticesTo

from drengine.common.errors import GuardError, InputError, LabMismatch, UsageError
from drengine.common.ids import RunId
from drengine.engine.core.commands import StopReason
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import RunStatus
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.lab import commands
from drengine.runbook.types.runbook import RunClass
from drengine.runs.drive.create import create, sign_in_for
from drengine.runs.drive.drive import Stop, drive
from drengine.runs.drive.follower import RunFollower
from drengine.runs.drive.options import Outputs, Start
from drengine.runs.plans.make_plan import PlanRequest, make_plan

pytestmark = pytest.mark.expensive

SIGN_IN = SignIn("environment")
RUNBOOK = """
apiVersion: drengine/v1
kind: Runbook
name: small
title: A small run
description: One step.
inputs:
  target_hsm: {type: hsm_name}
steps:
  - id: only
    title: The only step
    gate: {roles: [security-officer], ask: "Is it fine?"}
"""


@pytest.fixture
def home(lab, tmp_path, monkeypatch):
    variables = commands.env(lab.home)
    for name in commands.to_unset(os.environ, variables):
        monkeypatch.delenv(name, raising=False)
    for name, text in variables.items():
        monkeypatch.setenv(name, text)
    return Home(tmp_path / "home", lab.home, user="ada")


@pytest.fixture
def plan(home, tmp_path):
    (tmp_path / "small.yaml").write_text(RUNBOOK)
    request = PlanRequest(str(tmp_path / "small.yaml"), RunClass.DRILL, {"target_hsm": "new-hsm"})
    return make_plan(home, request, SIGN_IN).plan


def requests_after(lab, seq):
    """Return the requests to sign in and to Resource Manager; the lab's instances call the HSM."""
    return [row for row in commands.log(lab.home, seq) if "managedhsm" not in row["host"]]


def has_run(home, plan):
    with home.open() as store:
        return store.exists(plan.run_id)


def test_a_run_is_started_in_another_thread_and_prints_nothing(home, plan, capfd):
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(drive, home, plan, SIGN_IN, Outputs()).result()
    assert (result.stopped, result.evidence) == (StopReason.WAITING, None)
    assert result.view.root.status is RunStatus.WAITING
    assert result.view.root.first_record["initiator"] == "operator:ada"
    assert capfd.readouterr() == ("", "")


def test_a_run_that_waits_in_another_thread_stops_on_request(home, plan):
    stop, asked = Stop(), threading.Event()

    def listen(_state, record):
        if record.type is RecordType.GATE_REQUESTED:
            asked.set()

    class Listening(RunFollower):
        def following(self, *_):
            return nullcontext(listen)

    with ThreadPoolExecutor(1) as pool:
        driving = pool.submit(
            drive, home, plan, SIGN_IN, Outputs(), wait=True, stop=stop, reporter=Listening()
        )
        was_asked = asked.wait(60)
        stop.request()
        result = driving.result()
    assert (was_asked, result.stopped, result.view.owner) == (True, StopReason.INTERRUPTED, None)


def test_a_created_run_is_resumed_by_its_id_and_signs_in_as_it_was_started(home, plan, lab):
    before = lab.last_seq()
    with home.open() as store:
        run = create(home, store, plan, SIGN_IN, Outputs(), Start("operator:ines"))
        assert (run, store.head(run).seq, requests_after(lab, before)) == (plan.run_id, 0, [])
        assert sign_in_for(store, run, SignIn()) == SIGN_IN
    result = drive(home, run, SignIn(), Outputs())
    assert result.stopped is StopReason.WAITING
    assert result.view.root.first_record["initiator"] == "operator:ines"
    assert requests_after(lab, before) != []


def test_no_run_is_created_for_the_plan_of_another_account(home, plan):
    other = replace(plan, cloud=replace(plan.cloud, tenant="another"))
    with pytest.raises(GuardError, match="tenant: the plan has another"):
        drive(home, other, SIGN_IN, Outputs())
    assert not has_run(home, other)


def test_a_plan_for_azure_is_refused_in_a_lab_before_the_sign_in(home, plan, lab):
    real, before = replace(plan, cloud=replace(plan.cloud, lab=False)), lab.last_seq()
    with pytest.raises(LabMismatch):
        drive(home, real, SIGN_IN, Outputs())
    assert (has_run(home, real), requests_after(lab, before)) == (False, [])


def test_an_incident_needs_a_choice_about_its_copy_only_once(home, plan):
    incident, notices = replace(plan, run_class=RunClass.INCIDENT), []
    with pytest.raises(UsageError):
        drive(home, incident, SIGN_IN, Outputs())
    drive(home, incident, SIGN_IN, Outputs(no_copy=True), reporter=NoticesTo(notices.append))
    assert ["accepts unsigned decisions" in text for text in notices] == [True]
    assert drive(home, incident.run_id, SIGN_IN, Outputs()).stopped is StopReason.WAITING


def test_an_incident_that_was_never_driven_still_needs_a_choice_about_its_copy(home, plan):
    incident = replace(plan, run_class=RunClass.INCIDENT)
    with home.open() as store:
        run = create(home, store, incident, SIGN_IN, Outputs(no_copy=True), Start())
    with pytest.raises(UsageError):
        drive(home, run, SIGN_IN, Outputs())


@pytest.mark.parametrize(
    ("run", "message"), [("r-0123456789ab", "there is no run"), ("r-1/step", "is a child run")]
)
def test_only_an_existing_root_run_is_resumed(tmp_path, run, message):
    with pytest.raises(InputError, match=message):
        drive(Home(tmp_path), RunId(run), SIGN_IN, Outputs())
