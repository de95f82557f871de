"""A temporary effect is removed before a run fails or is cancelled, and the run stays resumable."""

from dataclasses import replace

import pytest

from drengine.common.ids import RunId
from drengine.engine.core.commands import Do, DriverSession, StepCommand, StopReason
from drengine.engine.core.decide import decide
from drengine.engine.core.signals import judge
from drengine.engine.state.records import Head, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import Effect, RunState, RunStatus, StepState
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.catalogue import ActionSpec, Catalogue, Repeat
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import RunClass

NOW = 10_000_000
TEXT = """
apiVersion: drengine/v1
kind: Runbook
name: small
title: A small runbook
steps:
  - {id: grant, action: thing.change, guards: {after: [R1]}}
  - {id: use, action: thing.change, guards: {after: [R1]}}
  - {id: remove, action: thing.change, guards: {after: [R1]}}
"""
SPECS = {"thing.change": ActionSpec("thing.change", "Change", repeat=Repeat.BY_NAME)}
RUNBOOK = load_runbook(TEXT, "small.yaml", Catalogue(actions=SPECS, rules=frozenset({"R1"})))
SENT = {"status": S.SUCCEEDED, "sends": 1, "effect": Effect.TOOK_EFFECT}
FAILED = {"status": S.FAILED, "error": {"message": "no"}}
WAITS = {"status": S.FAILED, "error": {"message": "later", "exit_code": 5}}


def state(**steps) -> RunState:
    return RunState(
        run=RunId("r-0123456789ab"),
        run_class=RunClass.INCIDENT,
        first_record={
            "inputs": {},
            "actions": {step.id: step.action for step in RUNBOOK.steps},
            "removals": {"remove": "grant"},
            "cloud": {"lab": None},
        },
        head=Head(1, ""),
        status=RunStatus.RUNNING,
        steps={step.id: StepState(step.id, **steps.get(step.id, {})) for step in RUNBOOK.steps},
        opened_ms=NOW,
    )


def decide_on(run: RunState):
    part = PlanPart("small", TEXT, RUNBOOK.sha256, {})
    return decide(RUNBOOK, part, SPECS, run, DriverSession(), NOW)


def next_records(run: RunState):
    return [(command.step, command.type) for command in decide_on(run).commands]


@pytest.mark.parametrize(
    ("use", "reason"), [(FAILED, StopReason.FAILED), (WAITS, StopReason.NEEDS)]
)
def test_a_stuck_run_removes_it_and_then_stops_without_a_rollback(use, reason):
    assert next_records(state(grant=SENT, use=use)) == [("remove", R.STEP_BEGUN)]
    assert decide_on(state(grant=SENT, use=use, remove=SENT)).stop_reason is reason


def test_a_killed_run_keeps_it_and_continues():
    assert next_records(replace(state(grant=SENT), cut_off=True)) == [("use", R.STEP_BEGUN)]


@pytest.mark.parametrize(
    ("steps", "record"),
    [
        ({"grant": SENT}, R.RUN_ROLLBACK),
        ({"grant": {"status": S.SKIPPED}, "use": SENT}, R.RUN_CANCELLED),
        ({"grant": SENT, "remove": SENT}, R.RUN_CANCELLED),
    ],
)
def test_a_cancel_cleans_up_only_while_it_exists(steps, record):
    run = state(**steps)
    assert (
        judge(Signal("s", run.run, "cancel", "operator:me", {}, NOW), run, RUNBOOK).type is record
    )


def test_a_rollback_removes_it_first_and_then_asks_each_action_what_stays():
    run = replace(state(grant=SENT), rolling_back=True)
    assert next_records(run) == [("remove", R.STEP_BEGUN)]
    run = replace(state(grant=SENT, remove=SENT), rolling_back=True)
    assert decide_on(run).commands == (StepCommand(Do.UNDO, "remove"),)


@pytest.mark.parametrize(
    ("recheck_at_ms", "waited_ms", "expected"),
    [
        (NOW + 1, 60_000, []),
        (NOW, 60_000, [Do.RECHECK]),
        (None, 60_000, [R.STEP_BEGUN]),
        (NOW, 3_600_000, [R.STEP_BEGUN]),
    ],
)
def test_a_wait_keeps_it_and_is_recorded_only_when_it_changes_or_ends(
    recheck_at_ms, waited_ms, expected
):
    error = {**WAITS["error"], "patience_ms": 3_600_000, "recheck_ms": 30_000}
    run = state(grant=SENT, use={**WAITS, "error": error, "entered_ms": NOW - waited_ms})
    session = DriverSession(recheck_at_ms={("use", 0): recheck_at_ms})
    part = PlanPart("small", TEXT, RUNBOOK.sha256, {})
    commands = decide(RUNBOOK, part, SPECS, run, session, NOW).commands
    assert [getattr(command, "do", None) or command.type for command in commands] == expected
