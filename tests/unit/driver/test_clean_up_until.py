"""What is created while people decide is deleted if they reject, and kept after a failure."""

from dataclasses import replace

import pytest

from drengine.common.errors import RunbookError
from drengine.common.ids import RunId
from drengine.engine.core.commands import (
    Append,
    Decision,
    Do,
    DriverSession,
    StepCommand,
    StopReason,
)
from drengine.engine.core.decide import decide
from drengine.engine.core.fold import preview
from drengine.engine.core.signals import AcceptedSignal, judge
from drengine.engine.state.records import Draft, Head, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import REJECTED, Effect, GateState, RunState, RunStatus, StepState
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
  - {id: ask, gate: {}}
  - {id: prepare, needs: [], action: thing.make, optional: true, guards: {after: [R1]}}
  - {id: make, needs: [ask, prepare], action: thing.make, guards: {after: [R1]}}
  - {id: use, action: thing.make, guards: {after: [R1]}}
  - {id: drop, action: thing.drop, guards: {after: [R1]}, clean_up: make}
"""
SPECS = {
    name: ActionSpec(name, name, repeat=Repeat.BY_NAME) for name in ("thing.make", "thing.drop")
}
CATALOGUE = Catalogue(actions=SPECS, rules=frozenset({"R1"}))
RUNBOOK = load_runbook(TEXT, "small.yaml", CATALOGUE)
PART = PlanPart("small", TEXT, RUNBOOK.sha256, {})
MADE = {"status": S.SUCCEEDED, "sends": 1, "effect": Effect.TOOK_EFFECT}
FOUND = {"status": S.SUCCEEDED}
ASKED = {"status": S.AWAITING_APPROVAL}
REFUSED = {"status": S.FAILED, "error": {"code": REJECTED, "message": "ada said no"}}


def state(**steps: dict[str, object]) -> RunState:
    """Return a run whose steps are pending, or as they are given."""
    return RunState(
        run=RunId("r-0123456789ab"),
        run_class=RunClass.INCIDENT,
        first_record={
            "inputs": {},
            "clean_up": {"drop": "thing.drop"},
            "clean_up_until": "make",
            "cloud": {"lab": None},
        },
        head=Head(1, ""),
        status=RunStatus.RUNNING,
        steps={
            s.id: replace(StepState(s.id), **steps.get(s.id, {}))  # type: ignore[arg-type]
            for s in RUNBOOK.steps
        },
        opened_ms=NOW,
    )


def decided(run: RunState) -> Decision:
    return decide(RUNBOOK, PART, SPECS, run, DriverSession(), NOW)


def appended(decision: Decision) -> list[tuple[str, R]]:
    return [(each.step, each.type) for each in decision.commands if isinstance(each, Append)]


def test_a_no_takes_away_what_was_prepared():
    decision = decided(state(ask=REFUSED, prepare=MADE))
    assert appended(decision) == [("", R.RUN_ROLLBACK)]
    (rollback,) = decision.commands
    assert isinstance(rollback, Append)
    assert "ada said no" in rollback.body["reason"]
    rolling = preview(
        state(ask=REFUSED, prepare=MADE), Draft(R.RUN_ROLLBACK, "engine", rollback.body, NOW, 0)
    )
    assert appended(decided(rolling)) == [("drop", R.STEP_BEGUN)]


def test_a_no_where_nothing_was_prepared_can_be_taken_back():
    decision = decided(state(ask=REFUSED, prepare={"status": S.SKIPPED}))
    assert (appended(decision), decision.stop_reason) == ([], StopReason.FAILED)


def test_a_pause_holds_the_clean_up_until_a_no_by_mistake_is_taken_back():
    paused = replace(state(ask=REFUSED, prepare=MADE), paused=True, status=RunStatus.PAUSED)
    decision = decided(paused)
    assert (appended(decision), decision.stop_reason) == ([], StopReason.PAUSED)
    opened = preview(paused, Draft(R.RUN_OPENED, "engine", {}, NOW, 0))
    continued = preview(opened, Draft(R.RUN_CONTINUED, "operator:me", {}, NOW, 0))
    assert decided(continued).commands == (StepCommand(Do.REQUEST_GATE, "ask"),)


@pytest.mark.parametrize("stuck", [{"cut_off": True}, {"openings": 3}])
def test_a_killed_run_keeps_what_was_prepared_and_continues(stuck):
    left = replace(state(ask=FOUND, prepare=MADE), **stuck)
    assert appended(decided(left)) == [("make", R.STEP_BEGUN)]


@pytest.mark.parametrize(
    ("prepare", "then"), [(MADE, "deletes what was made meanwhile, and ends"), ({}, "asks again")]
)
def test_a_no_tells_what_a_resume_does_then(prepare, then):
    run = state(ask={**ASKED, "gate": GateState(1, "d", {})}, prepare=prepare)
    said = {"step": "ask", "request_seq": 1, "digest": "d"}
    verdict = judge(Signal("s", run.run, "reject", "approver:ada", said, NOW), run, RUNBOOK)
    assert isinstance(verdict, AcceptedSignal)
    assert then in verdict.body["error"]["hint"]


@pytest.mark.parametrize("kind", ["skip", "mark"])
@pytest.mark.parametrize(
    ("gate", "is_accepted"), [({}, False), (ASKED, False), (REFUSED, False), (FOUND, True)]
)
def test_the_step_that_ends_the_clean_up_is_overridden_only_after_its_gate(kind, gate, is_accepted):
    run = state(ask=gate, prepare=MADE)
    override = {"step": "make", "reason": "by hand", "evidence": "0" * 64}
    verdict = judge(Signal("s", run.run, kind, "operator:me", override, NOW), run, RUNBOOK)
    assert isinstance(verdict, AcceptedSignal) is is_accepted


def cancelled(run: RunState) -> R:
    signal = Signal("1", run.run, "cancel", "operator:me", {"reason": "so"}, NOW)
    verdict = judge(signal, run, RUNBOOK)
    assert isinstance(verdict, AcceptedSignal)
    return verdict.type


def test_a_cancel_takes_away_what_was_prepared_until_it_is_in_use():
    assert cancelled(state(ask=ASKED, prepare=MADE)) is R.RUN_ROLLBACK
    assert cancelled(state(ask=ASKED)) is R.RUN_CANCELLED
    assert cancelled(state(ask=FOUND, prepare=MADE, make=FOUND)) is R.RUN_CANCELLED


def test_a_rollback_after_that_is_an_ordinary_one():
    run = replace(
        state(ask=FOUND, prepare=MADE, make=FOUND, use={"status": S.FAILED}),
        rolling_back=True,
        status=RunStatus.ROLLING_BACK,
    )
    assert ("drop", R.STEP_BEGUN) not in appended(decided(run))
    assert run.clean_up == {}


def test_a_preparation_that_fails_for_good_does_not_hold_the_run_up():
    failed = {"status": S.FAILED, "error": {"message": "a policy forbids it"}, "sends": 1}
    decision = decided(state(ask=ASKED, prepare=failed))
    assert appended(decision) == [("prepare", R.STEP_SKIPPED)]
    (skipped,) = decision.commands
    assert isinstance(skipped, Append)
    assert skipped.body["reason"] == "the run continues without it: a policy forbids it"


def test_a_preparation_that_may_still_take_effect_is_not_left_out():
    lost = {"status": S.FAILED, "error": {"message": "?"}, "sends": 1, "effect": Effect.IN_FLIGHT}
    assert appended(decided(state(ask=ASKED, prepare=lost))) == []


def test_a_recovery_that_takes_place_leaves_the_clean_up_out():
    done = state(ask=FOUND, prepare=MADE, make=FOUND, use=MADE)
    assert appended(decided(done)) == [("drop", R.STEP_SKIPPED)]


def test_a_clean_up_names_one_step_that_exists():
    with pytest.raises(RunbookError, match="the id of one step"):
        load_runbook(TEXT.replace("clean_up: make", "clean_up: made"), "small.yaml", CATALOGUE)
