"""Polling and reading back a rollback's own operation."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest

from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.driver.perform import check_undo, poll_undo
from drengine.engine.core.fold import apply_undo_record
from drengine.engine.core.retry import next_attempt_ms
from drengine.engine.state.operations import (
    Exchange,
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.records import Record
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import StepState, UndoStatus
from drengine.runbook.types.findings import block
from drengine.runbook.types.runbook import RetryPolicy

RUN, NOW = RunId("r-0123456789ab"), 1_000_000
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")
RUNNING = StepState("create", undo=UndoStatus.RUNNING, undo_operation=JOB)


@contextmanager
def _no_exchanges() -> Iterator[list[Exchange]]:
    yield []


@dataclass
class Bench:
    """One step that is being undone; the service's answers are the test's."""

    state: StepState = RUNNING
    answers: list[Any] = field(default_factory=list)
    chain: Any = None
    parent: None = None
    runbook: Any = field(default_factory=lambda: SimpleNamespace(steps=()))

    def __post_init__(self) -> None:
        self.chain = SimpleNamespace(run=RUN, append=self._append)
        spec = SimpleNamespace(poll_ms=10_000, look_gap_ms=0)
        action = SimpleNamespace(spec=spec, verify_undone=self._look)
        self.env: Any = SimpleNamespace(
            clock=SimpleNamespace(now_ms=lambda: NOW),
            cloud=SimpleNamespace(operations=self),
            registry=SimpleNamespace(actions={"hsm.create": action}),
            collect=_no_exchanges,
        )

    def step(self, _: str) -> Any:
        return SimpleNamespace(action="hsm.create"), self.state

    def step_context(self, _: str) -> None:
        return None

    def waited_ms(self, since_ms: int) -> int:
        return NOW - since_ms

    async def poll(self, operation: Operation) -> OperationStatus:
        assert operation == JOB
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return OperationStatus(answer)

    async def _look(self, _: None) -> Sequence[Any]:
        if self.answers:
            raise self.answers.pop(0)
        return (block("hsm-deleted", "target is still there"),)

    def _append(self, kind: R, body: dict[str, Any]) -> None:
        record = Record(1, RUN, kind, "engine", body, NOW, 0, None, "", "")
        self.state = apply_undo_record(self.state, record)


def told(*answers: Any) -> StepState:
    active = Bench(answers=list(answers))
    while active.answers:
        asyncio.run(poll_undo(active, "create"))  # type: ignore[arg-type]
    return active.state


def test_a_poll_that_failed_and_may_pass_leaves_the_undoing_running():
    step = told(AzureError("503", status=503, transient=True, retry_after_seconds=20))
    assert (step.undo, step.undo_operation) == (UndoStatus.RUNNING, JOB)
    assert step.not_before_ms == NOW + 20_000, "what the service asked for"


def test_a_poll_that_was_refused_stops_the_rollback_and_says_a_next_step():
    step = told(AzureError("403", status=403))
    assert step.undo is UndoStatus.REFUSED
    assert step.error is not None
    assert step.error["hint"].endswith(f"drengine resume {RUN}")


def test_the_polls_of_a_long_undoing_are_no_looks_at_its_effect():
    step = told(*[OperationState.RUNNING] * 70, OperationState.SUCCEEDED)
    assert step.undo is UndoStatus.CHECKING
    active = Bench(step)
    asyncio.run(check_undo(active, "create"))  # type: ignore[arg-type]
    assert active.state.undo is UndoStatus.CHECKING, "it is looked for again, not given up"


@pytest.mark.parametrize("looks", [60, 61])
def test_an_effect_that_does_not_go_stops_the_rollback_and_says_a_next_step(looks):
    active = Bench(replace(RUNNING, undo=UndoStatus.CHECKING, undo_checks=looks))
    asyncio.run(check_undo(active, "create"))  # type: ignore[arg-type]
    assert active.state.undo is UndoStatus.REFUSED
    assert active.state.error is not None
    assert "target is still there" in active.state.error["message"]
    assert active.state.error["hint"].endswith(f"drengine resume {RUN}")


def test_a_look_that_could_not_be_made_is_made_again_and_counts_as_none():
    unreached = AzureError("connection refused", transient=True)
    active = Bench(replace(RUNNING, undo=UndoStatus.CHECKING, undo_checks=1), [unreached] * 3)
    while active.answers:
        asyncio.run(check_undo(active, "create"))  # type: ignore[arg-type]
    assert (active.state.undo, active.state.undo_checks) == (UndoStatus.CHECKING, 1)
    assert active.state.not_before_ms > NOW


def test_looks_that_cannot_be_made_for_twenty_minutes_stop_the_rollback():
    since_ms = NOW - 20 * 60_000
    step = replace(RUNNING, undo=UndoStatus.CHECKING, outage_since_ms=since_ms)
    active = Bench(step, [AzureError("too many", status=429, transient=True)])
    asyncio.run(check_undo(active, "create"))  # type: ignore[arg-type]
    assert active.state.undo is UndoStatus.REFUSED
    again_ms = next_attempt_ms(RetryPolicy(), active.state)
    assert again_ms is None, "it was asked to go: only a person has it asked again"
