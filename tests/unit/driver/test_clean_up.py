"""A run with steps that clean up ends with them: after a failure, a kill and a cancel, too."""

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
from drengine.engine.state.records import KEPT_COPY, Draft, Head, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import Effect, RunState, RunStatus, StepState, UndoStatus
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
  - {id: make, action: thing.make, guards: {after: [R1]}}
  - {id: save, action: thing.save, guards: {after: [R1]}}
  - {id: use, action: thing.make, guards: {after: [R1]}}
  - {id: drop, action: thing.drop, guards: {after: [R1]}, clean_up: true}
  - {id: wipe, action: thing.drop, guards: {after: [R1]}, clean_up: true}
"""


def spec(name: str, outlasts: str = "") -> ActionSpec:
    return ActionSpec(name, name, repeat=Repeat.BY_NAME, outlasts=outlasts)


SPECS = {
    "thing.make": spec("thing.make"),
    "thing.save": spec("thing.save", "the saved thing stays"),
    "thing.drop": spec("thing.drop"),
}
CATALOGUE = Catalogue(actions=SPECS, rules=frozenset({"R1"}))
RUNBOOK = load_runbook(TEXT, "small.yaml", CATALOGUE)
PART = PlanPart("small", TEXT, RUNBOOK.sha256, {})
CLEAN_UP = {"drop": "thing.drop", "wipe": "thing.drop"}
DONE = {"status": S.SUCCEEDED, "sends": 1, "effect": Effect.TOOK_EFFECT}


def state(status: RunStatus = RunStatus.RUNNING, **steps: dict[str, object]) -> RunState:
    """Return a run whose first step is done; the others are pending, or as they are given."""
    given = {"make": DONE, **steps}
    rolls_back = status is RunStatus.ROLLING_BACK
    return RunState(
        run=RunId("r-0123456789ab"),
        run_class=RunClass.DRILL,
        first_record={"inputs": {}, "clean_up": CLEAN_UP, "cloud": {"lab": True}},
        head=Head(1, ""),
        status=status,
        steps={
            s.id: replace(StepState(s.id), **given.get(s.id, {}))  # type: ignore[arg-type]
            for s in RUNBOOK.steps
        },
        rolling_back=rolls_back,
        opened_ms=NOW,
    )


def decided(run: RunState, **session: object) -> Decision:
    return decide(RUNBOOK, PART, SPECS, run, DriverSession(**session), NOW)  # type: ignore[arg-type]


def appended(decision: Decision) -> list[tuple[str, R]]:
    return [(each.step, each.type) for each in decision.commands if isinstance(each, Append)]


ROLLBACK = [("", R.RUN_ROLLBACK)]
FAILED = {"status": S.FAILED, "error": {"message": "no", "exit_code": 4}}


def test_a_run_whose_process_was_killed_cleans_up_first():
    killed = preview(replace(state(), openings=1), Draft(R.RUN_OPENED, "engine", {}, NOW, 0))
    assert appended(decided(killed)) == ROLLBACK


@pytest.mark.parametrize("status", [RunStatus.WAITING, RunStatus.STOPPED])
def test_a_run_whose_process_ended_by_itself_goes_on(status):
    left = replace(state(status), openings=1)
    opened = preview(left, Draft(R.RUN_OPENED, "engine", {}, NOW, 0))
    assert appended(decided(opened)) == [("save", R.STEP_BEGUN)]


def test_a_killed_run_that_has_made_nothing_goes_on():
    fresh = state(make={"status": S.PENDING, "sends": 0, "effect": Effect.NONE})
    assert appended(decided(replace(fresh, cut_off=True))) == [("make", R.STEP_BEGUN)]


def test_a_killed_run_that_was_cleaning_up_goes_on_to_its_end():
    ending = replace(state(save=DONE, use=DONE), cut_off=True)
    assert appended(decided(ending)) == [("drop", R.STEP_BEGUN)]


@pytest.mark.parametrize("status", [S.FAILED, S.REFUSED, S.UNKNOWN])
def test_a_step_that_only_a_person_could_help_leads_to_the_clean_up(status):
    assert appended(decided(state(save={**FAILED, "status": status}))) == ROLLBACK


def test_a_run_that_failed_before_it_made_anything_waits_for_a_person():
    assert decided(state(make={**FAILED, "sends": 0})).stop_reason is StopReason.FAILED


def test_a_clean_up_waits_for_an_earlier_one_behind_other_steps():
    """A practice deletes its first HSM, and much later the second one with all backups."""
    lose = "  - {id: lose, action: thing.drop, guards: {after: [R1]}, clean_up: true}\n"
    text = TEXT.replace("  - {id: use", lose + "  - {id: use")
    runbook = load_runbook(text, "two.yaml", CATALOGUE)
    rolling = state(RunStatus.ROLLING_BACK)
    rolling = replace(
        rolling,
        first_record={**rolling.first_record, "clean_up": {"lose": "thing.drop", **CLEAN_UP}},
        steps={**rolling.steps, "lose": StepState("lose")},
    )
    assert appended(decide(runbook, PART, SPECS, rolling, DriverSession(), NOW)) == [
        ("lose", R.STEP_BEGUN)
    ]


def test_a_clean_up_that_failed_names_no_one_who_is_waited_for():
    delivery = "{id: use, delivery: {kind: blob, ask: a file}}"
    text = TEXT.replace("{id: use, action: thing.make, guards: {after: [R1]}}", delivery)
    catalogue = replace(CATALOGUE, delivery_kinds=frozenset({"blob"}))
    runbook = load_runbook(text, "asks.yaml", catalogue)
    failed = state(RunStatus.ROLLING_BACK, use={"status": S.AWAITING_DELIVERY}, drop=FAILED)
    assert decide(runbook, PART, SPECS, failed, DriverSession(), NOW).reasons == ("drop: no",)


def test_a_clean_up_waits_for_what_is_still_at_work():
    running = {"status": S.IN_DOUBT, "sends": 1, "effect": Effect.IN_FLIGHT}
    rolling = state(RunStatus.ROLLING_BACK, save=running)
    assert decided(rolling).commands == (StepCommand(Do.PROBE, "save"),)


def test_a_clean_up_waits_for_no_step_that_will_not_be_done():
    rolling = state(RunStatus.ROLLING_BACK, save={**FAILED, "sends": 1, "effect": Effect.NONE})
    assert appended(decided(rolling)) == [("drop", R.STEP_BEGUN)]


def test_a_paused_clean_up_begins_nothing():
    paused = replace(state(RunStatus.ROLLING_BACK), paused=True)
    assert decided(paused).stop_reason is StopReason.PAUSED


def test_a_clean_up_that_failed_is_not_the_end():
    rolling = state(RunStatus.ROLLING_BACK, drop=FAILED)
    assert decided(rolling).stop_reason is StopReason.FAILED
    refused = state(RunStatus.ROLLING_BACK, drop={**FAILED, "status": S.REFUSED})
    assert decided(refused).stop_reason is StopReason.REFUSED


def test_what_is_gone_with_the_thing_counts_as_undone_and_what_outlasts_it_as_kept():
    rolling = state(RunStatus.ROLLING_BACK, save=DONE, drop=DONE, wipe={"status": S.SUCCEEDED})
    found = []
    while (decision := decided(rolling)).stop_reason is None:
        (command,) = decision.commands
        assert isinstance(command, Append)
        rolling = preview(rolling, Draft(command.type, "engine", command.body, NOW, 0))
        found.append((command.step, rolling.steps[command.step].undo))
    assert found == [("save", UndoStatus.KEPT), ("make", UndoStatus.DONE)]
    assert decision.stop_reason is StopReason.ROLLED_BACK


def test_a_cancel_becomes_a_rollback_while_there_is_something_to_clean_up():
    signal = Signal("1", RunId("r-0123456789ab"), "cancel", "operator:me", {"reason": "so"}, NOW)
    verdict = judge(signal, state(), RUNBOOK)
    assert isinstance(verdict, AcceptedSignal)
    assert verdict.type is R.RUN_ROLLBACK
    nothing = state(make={"status": S.PENDING, "sends": 0, "effect": Effect.NONE})
    verdict = judge(signal, nothing, RUNBOOK)
    assert isinstance(verdict, AcceptedSignal)
    assert verdict.type is R.RUN_CANCELLED


@pytest.mark.parametrize(
    ("before", "after", "why"),
    [
        ("{id: drop, ", "{id: drop, needs: [make], ", "does not wait for 'save'"),
        ("{id: use, action: thing.make, guards: {after: [R1]}}", "{id: use, gate: {}}", "a gate"),
    ],
)
def test_a_runbook_cleans_up_last_and_asks_nobody_for_it(before, after, why):
    with pytest.raises(RunbookError, match=why):
        load_runbook(TEXT.replace(before, after), "small.yaml", CATALOGUE)


@pytest.mark.parametrize(("outputs", "kind"), [({}, R.UNDO_DONE), ({KEPT_COPY: True}, R.UNDO_KEPT)])
def test_nothing_counts_as_undone_if_a_person_keeps_what_the_run_made(outputs, kind):
    ended = {"status": S.SUCCEEDED, "outputs": outputs}
    run = state(RunStatus.ROLLING_BACK, drop=ended, wipe=ended)
    assert appended(decided(run)) == [("make", kind)]
