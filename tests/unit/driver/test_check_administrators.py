"""What a run does when the administrators of its adopted HSM change."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.two_step_run import RUN, SPEC, Change, TwoStepRun

from drengine.actions.action import StepContext
from drengine.actions.hsm import candidate
from drengine.driver import check_administrators
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunStatus, StepStatus
from drengine.runbook.types.catalogue import RequestKind
from drengine.runbook.types.plan import PlanPart

RUNBOOK = """
apiVersion: drengine/v1
kind: Runbook
name: small
title: Two switches, each behind a gate of its own
steps:
  - {id: adoption, gate: {ask: 'Adopt?', facts: [backup]}}
  - {id: first, gate: {ask: 'Switch?'}}
  - {id: a, action: thing.change, guards: {after: [G2]}}
  - {id: second, gate: {ask: 'Switch?'}}
  - {id: b, action: thing.change, guards: {after: [G2]}}
"""
OPERATOR = "p"


def approve(run, step, administrators=None):
    if administrators is not None:
        run.backup = {"administrators": administrators}
    request = run.drive().state.steps[step].gate
    body = {"step": step, "request_seq": request.seq, "digest": request.digest}
    run.store.put_signal(Signal(f"s-{request.seq}", RUN, "approve", "approver:a", body, 0))
    return run.drive().state


@pytest.fixture
def run(monkeypatch):
    """Return a run whose adoption was approved with the operator and ada as administrators."""
    part = PlanPart("small", RUNBOOK, "0", {}, {"adopted_candidate": {"asks_again": True}})
    run = TwoStepRun(part=part, change=Change(replace(SPEC, request_kind=RequestKind.SWITCH)))

    async def read_administrators(_ctx):
        return run.backup["administrators"]

    monkeypatch.setattr(StepContext, "target", SimpleNamespace(name="by-hand"))
    monkeypatch.setattr(candidate, "CANDIDATE_FACT", "backup")
    monkeypatch.setattr(check_administrators, "CANDIDATE_FACT", "backup")
    monkeypatch.setattr(check_administrators, "ADOPT_CANDIDATE", SPEC.name)
    monkeypatch.setattr(check_administrators, "read_current_administrators", read_administrators)
    approve(run, "adoption", [OPERATOR, "ada"])
    return run


def test_a_removal_passes(run):
    approve(run, "first", [OPERATOR])
    assert approve(run, "second").status is RunStatus.FINISHED


@pytest.mark.parametrize("added", [["eve"], ["ada"], [f"{number:036}" for number in range(3000)]])
def test_an_added_or_returning_administrator_holds_the_switch_until_approved(run, added):
    approve(run, "first", [OPERATOR])
    state = approve(run, "second", [OPERATOR, *added])
    assert state.steps["adoption"].status is StepStatus.AWAITING_APPROVAL
    assert len(run.change.sent) == 1
    assert approve(run, "adoption").status is RunStatus.FINISHED


def test_an_approval_covers_only_the_administrators_that_it_showed(run):
    approve(run, "first", [OPERATOR, "bob"])
    state = approve(run, "adoption", [OPERATOR, "bob", "eve"])
    assert state.steps["adoption"].status is StepStatus.AWAITING_APPROVAL
    assert not run.change.sent


def test_nothing_is_switched_while_the_operator_is_no_administrator(run):
    assert approve(run, "first", ["ada"]).status is RunStatus.STOPPED
    assert not run.change.sent
    run.backup = {"administrators": [OPERATOR, "ada"]}
    run.drive()
    assert len(run.change.sent) == 1
