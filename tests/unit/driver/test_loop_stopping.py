"""A process that is asked to stop does so, whatever the service does, and records why."""

import asyncio
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from support.two_step_run import CHILD_RUNBOOK, FAN_OUT_RUNBOOK, RUN, SPEC, Change, TwoStepRun

from drengine.actions.action import Present
from drengine.cli.progress import Lines
from drengine.common.errors import NotCopied
from drengine.engine.core.commands import StopReason
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunState
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.types.plan import PlanPart
from drengine.runs.status.board import board
from drengine.runs.status.view import RunFollower, RunView

pytestmark = pytest.mark.expensive

OPERATION = Operation(OperationKind.ARM, "https://management.azure.com/op/1")


@dataclass(frozen=True)
class Silent(Change):
    """A service that takes a request, or a question about it, and does not answer."""

    asked: list[str] = field(default_factory=list)
    stop: asyncio.Event = field(default_factory=asyncio.Event)
    answers_send: bool = True

    async def start(self, ctx: Any) -> Any:
        await super().start(ctx)
        return OPERATION if self.answers_send else await self.silence("send")

    async def poll(self, ctx: Any, operation: Operation) -> Any:
        del ctx, operation
        return await self.silence("poll")

    async def silence(self, what: str) -> None:
        self.asked.append(what)
        self.stop.set()
        await asyncio.Event().wait()


def silent(**how: Any) -> TwoStepRun:
    stop = asyncio.Event()
    return TwoStepRun(change=Silent(SPEC, stop=stop, **how), stop=stop)


def test_one_stop_ends_a_run_whose_service_does_not_answer():
    small = silent()
    small.approve()
    assert small.drive().stop_reason is StopReason.INTERRUPTED
    assert small.change.asked == ["poll"], "it was asked again"
    assert small.store.runs()[0].wake_at_ms, "no other process would be told to continue it"
    assert small.drive().state.steps["change"].status is S.RUNNING


def test_what_was_sent_and_not_answered_is_recorded_and_looked_for_first():
    small = silent(answers_send=False)
    small.approve()
    assert small.drive().stop_reason is StopReason.INTERRUPTED
    assert small.kinds()[-2:] == [R.ANSWER_LOST, R.RUN_STOPPED]
    small.stop.clear()
    small.change.found.append(Present({}, "it is there"))
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1


def test_children_whose_service_does_not_answer_end_and_record_it_too():
    part = PlanPart(
        "fan",
        FAN_OUT_RUNBOOK,
        "0",
        {},
        {"things": [{"name": name, "id": f"/{name}"} for name in ("a", "b")]},
        children={"each": PlanPart("one", CHILD_RUNBOOK, "0", {}, deferred=("name",))},
    )
    small = replace(silent(answers_send=False), part=part)
    assert small.drive().stop_reason is StopReason.INTERRUPTED
    for name in ("a", "b"):
        kinds = [record.type for record in small.store.read(f"{RUN}/each/{name}")]
        assert kinds[-1] is R.RUN_STOPPED


# a place for the copies that is gone


def copied_but_at(small: TwoStepRun, *fails_at: int) -> None:
    """Let the copy fail each time that it is waited for with one of these numbers."""
    calls, world = [], small.world

    async def copied(state: RunState, seconds: float) -> None:
        del state, seconds
        calls.append(1)
        if len(calls) in fails_at:
            raise NotCopied("the share is gone")

    small.world = lambda: replace(world(), copied=copied)  # type: ignore[method-assign]


def test_a_place_that_vanishes_just_before_a_request_is_waited_for():
    small = TwoStepRun()
    small.approve()
    copied_but_at(small, 2)
    assert small.drive().stop_reason is StopReason.DONE
    assert R.ANSWER_REFUSED in small.kinds()
    assert len(small.change.sent) == 1


def test_a_long_wait_for_the_copy_is_shown_with_its_limit_until_the_step_goes_on():
    small = TwoStepRun()
    small.approve()
    copied_but_at(small, 1)
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1
    view, shown = RunView(RUN, owner="a process"), []
    for state, record in RunFollower(small.store, RUN).advance():
        view.take(state, record)
        waits = [line.note for line in board(view, record.at_ms) if line.word == "not sent yet"]
        shown += [(record.type, note) for note in waits]
    ((kind, note),) = shown
    assert kind is R.NOTE
    assert note.endswith("the step waits for that, 3 minutes at most")


def test_a_wait_for_the_copy_is_a_line_for_pipes_and_is_shown_until_the_next_resume():
    small = TwoStepRun()
    small.approve()
    copied_but_at(small, 1, 2)
    with pytest.raises(NotCopied):
        small.drive()
    view, lines, said = RunView(RUN, owner="a process"), Lines(), []
    for state, record in RunFollower(small.store, RUN).advance():
        view.take(state, record)
        said.append(lines.event(state, record))
    assert any(event and event.text.startswith("not sent yet: the journal") for event in said)
    ((place, note),) = view.not_copied.items()
    assert view.why_not_sent(*place) == note.body["why"]
    view.owner = None
    assert view.why_not_sent(*place).endswith("or with --copy-to FOLDER or --no-copy")
    view.states[RUN] = replace(view.root, opened_ms=note.at_ms + 1)
    assert view.why_not_sent(*place) == ""


@pytest.mark.parametrize("comes_back", [True, False])
def test_a_run_that_is_cancelled_while_it_waits_for_the_copy_advises_no_resume(comes_back):
    small, world = TwoStepRun(), TwoStepRun.world
    small.approve()

    async def copied(state: RunState, seconds: float) -> None:
        del state
        small.store.put_signal(Signal(f"c{seconds}", RUN, "cancel", "ann", {"reason": "no"}, 0))
        while R.RUN_CANCELLED not in small.kinds():
            await asyncio.sleep(0)
        small.clock.at_ms += round(1000 * seconds)
        if not comes_back:
            raise NotCopied("the share is gone")

    small.world = lambda: replace(world(small), copied=copied)  # type: ignore[method-assign]
    small.drive()
    assert R.STEP_FAILED not in small.kinds()
    assert small.change.sent == []


def test_what_was_checked_before_a_copy_that_came_late_is_checked_again():
    small, world, calls = TwoStepRun(), TwoStepRun.world, []
    small.approve()
    made = world(small)

    async def copied(state: RunState, seconds: float) -> None:
        del state, seconds
        calls.append(len(small.change.looks))
        if len(calls) == 1:
            made.clock.at_ms += 120_000  # type: ignore[attr-defined]

    small.world = lambda: replace(made, copied=copied)  # type: ignore[method-assign]
    assert small.drive().stop_reason is StopReason.DONE
    assert calls == [1, 2, 2]
    assert len(small.change.sent) == 1


def test_what_was_never_sent_for_want_of_a_copy_is_no_unknown_outcome():
    small = TwoStepRun()
    small.approve()
    copied_but_at(small, 1, 2)
    with pytest.raises(NotCopied):
        small.drive()
    assert small.change.sent == []
    assert small.kinds()[-1] is R.RUN_STOPPED
    small.stop.clear()
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1


def test_a_stop_while_the_intent_is_copied_is_no_unknown_outcome_either():
    small, calls = TwoStepRun(), []
    small.approve()

    async def copied(state: RunState, seconds: float) -> None:
        del state, seconds
        calls.append(1)
        if len(calls) == 2:
            small.stop.set()
            await asyncio.Event().wait()

    world = small.world
    small.world = lambda: replace(world(), copied=copied)  # type: ignore[method-assign]
    small.drive()
    assert R.ANSWER_REFUSED in small.kinds()
    small.stop.clear()
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1


@pytest.mark.slow
def test_a_run_waits_for_people_as_long_as_it_takes(monkeypatch):
    """A look every fifth of a second comes to ten thousand in half an hour."""
    small = TwoStepRun()
    looks, rests = 0, []

    def peek(_: str) -> list[Any]:
        nonlocal looks
        looks += 1
        if looks > 10_000:
            small.stop.set()
        return []

    monkeypatch.setattr(small.store, "peek_signals", peek)
    world = small.world
    small.world = lambda: replace(  # type: ignore[method-assign]
        world(), waits_for_people=True, inbox_ms=0, on_idle=lambda: rests.append(1)
    )  # type: ignore[method-assign]
    assert small.drive().stop_reason in (StopReason.WAITING, StopReason.INTERRUPTED)
    assert looks > 10_000
    assert len(rests) > 9_000, "the clock may catch up"
