"""When an operation is first polled after its request was accepted."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from support.two_step_run import SPEC, Change, TwoStepRun

from drengine.actions.action import StepContext
from drengine.engine.core.commands import StopReason
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)


@dataclass(frozen=True)
class Long(Change):
    """Starts an operation; the service asks for a wait, or for none."""

    asked_ms: int | None = None

    async def start(self, ctx: StepContext) -> Operation:  # type: ignore[override]
        await super().start(ctx)
        return Operation(OperationKind.ARM, "https://status", retry_after_ms=self.asked_ms)


@pytest.mark.parametrize(("asked_ms", "after_ms"), [(None, 1_000), (0, 1_000), (15_000, 15_000)])
def test_an_operation_is_first_checked_after_a_second_or_when_the_service_asks_for_it(
    asked_ms, after_ms
):
    change = Long(SPEC, asked_ms=asked_ms)
    small, checks = TwoStepRun(change=change), []

    async def poll(operation: Operation) -> OperationStatus:
        del operation
        checks.append(small.clock.at_ms)
        return OperationStatus(OperationState.SUCCEEDED)

    small.operations = SimpleNamespace(poll=poll)
    small.approve()
    assert small.drive().stop_reason is StopReason.DONE
    assert checks == [change.sent[0] + after_ms]
