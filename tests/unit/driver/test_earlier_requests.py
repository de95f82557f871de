"""A request that a cancelled run has left in flight is followed, and not sent again."""

from dataclasses import dataclass, field, replace

import pytest
from support.two_step_run import SPEC, Change, TwoStepRun, send_signal

from drengine.common.errors import AzureError
from drengine.common.times import HOUR_MS
from drengine.common.traits import Trait
from drengine.driver import earlier_requests
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.run import StepStatus
from drengine.estate.recovery import open_requests
from drengine.estate.recovery.open_requests import Handover, OpenRequest, decide_handover
from drengine.runbook.types.catalogue import Repeat
from drengine.runbook.types.findings import block, ok

RUNNING, SUCCEEDED, FAILED, LOST = OperationState
MINUTE_MS = 60_000
UNDELETE = replace(SPEC, repeat=Repeat.BY_NAME, quiet_ms=10 * MINUTE_MS)
RESTORE = replace(SPEC, repeat=Repeat.NEVER, quiet_ms=2 * MINUTE_MS)
OPERATION = Operation(OperationKind.ARM, "https://management.example/operations/1")
FORCED = OpenRequest("r-1", "sqlmi.fail_over", "/fog", "", "set-primary --allow-data-loss", 0)
RESTORING = OpenRequest("r-1", "hsm.restore", "new", "old", "restore --backup-folder monday", 0)


@pytest.mark.parametrize(
    ("spec", "operation", "minutes", "has_waited", "expected"),
    [
        (UNDELETE, RUNNING, 59, False, Handover.WAIT),
        (UNDELETE, RUNNING, 60, True, Handover.ASK),
        (UNDELETE, FAILED, 1, True, Handover.SEND),
        (UNDELETE, None, 1, False, Handover.ASK),
        (UNDELETE, SUCCEEDED, 30, True, Handover.VERIFY),
        (UNDELETE, SUCCEEDED, 5, False, Handover.WAIT),
        (UNDELETE, SUCCEEDED, 30, False, Handover.SEND),  # it was deleted again
        (UNDELETE, LOST, 5, False, Handover.WAIT),
        (UNDELETE, LOST, 10, False, Handover.SEND),
        (RESTORE, SUCCEEDED, 30, False, Handover.VERIFY),
        (RESTORE, LOST, 1, False, Handover.WAIT),
        (RESTORE, LOST, 5, False, Handover.ASK),
    ],
)
def test_the_same_request_is_sent_only_once_the_first_can_have_no_effect(
    spec, operation, minutes, has_waited, expected
):
    age_ms = minutes * MINUTE_MS
    assert decide_handover(spec, operation, age_ms, is_same=True, has_waited=has_waited) is expected


def test_the_restore_of_another_backup_is_awaited_but_does_not_count():
    assert [RESTORING.restores_other_than(day) for day in ("monday", "tuesday")] == [False, True]
    decisions = [
        decide_handover(RESTORE, state, MINUTE_MS, is_same=False, has_waited=True)
        for state in (RUNNING, SUCCEEDED)
    ]
    assert decisions == [Handover.WAIT, Handover.SEND]


@pytest.mark.parametrize(
    ("earlier", "action", "hsm", "command", "waits"),
    [
        (FORCED, "sqlmi.fail_over", "", "set-primary --allow-data-loss", True),
        (replace(FORCED, command="set-primary"), "sqlmi.fail_over", "", FORCED.command, False),
        (RESTORING, "living.restore", "NEW", "", True),
        (RESTORING, "hsm.restore", "third", "", False),
        (RESTORING, "hsm.recover_deleted", "new", "", False),
    ],
)
def test_another_way_out_never_waits(earlier, action, hsm, command, waits):
    assert earlier.competes_with(action, hsm, command) is waits


@dataclass
class Operations:
    """Reports these states, and then the last one again and again."""

    states: list[OperationState | Exception] = field(default_factory=list)

    async def poll(self, operation):
        assert operation == OPERATION
        state = self.states.pop(0) if self.states[1:] else self.states[0]
        if isinstance(state, Exception):
            raise state
        return OperationStatus(state)


@pytest.fixture
def after_cancel(monkeypatch):
    """Return an approved run whose step another machine's run has requested a moment ago."""
    monkeypatch.setattr(earlier_requests, "HANDED_ON", (SPEC.name,))
    monkeypatch.setitem(open_requests.REQUESTS, SPEC.name, "the change of")

    def begin(*states):
        run = TwoStepRun(Change(UNDELETE), operations=Operations(list(states)))
        request = OpenRequest("r-1", SPEC.name, "", "", "", run.clock.now_ms(), OPERATION)
        run.summary = {"open_requests": [request.to_json()]}
        run.approve()
        return run

    return begin


@pytest.mark.parametrize(("ending", "sends"), [(SUCCEEDED, 0), (FAILED, 1)])
def test_a_step_follows_the_operation_and_sends_only_if_that_fails(after_cancel, ending, sends):
    run = after_cancel(RUNNING, RUNNING, ending)
    assert run.drive().state.steps["change"].status is StepStatus.SUCCEEDED
    assert (len(run.change.looks), len(run.change.sent)) == (3, sends)


@pytest.mark.parametrize(
    ("state", "waited_hours"), [(RUNNING, 1), (AzureError("forbidden", status=403), 0)]
)
def test_a_person_decides_if_it_does_not_end_or_cannot_be_read(after_cancel, state, waited_hours):
    run = after_cancel(state)
    began_ms = run.clock.now_ms()
    step = run.drive().state.steps["change"]
    assert (step.status, run.change.sent) == (StepStatus.UNKNOWN, [])
    assert (run.clock.now_ms() - began_ms) // HOUR_MS == waited_hours
    assert "r-1" in step.error["message"]
    send_signal(run, "resolve", found=False, reason="it has failed", seq=step.unknown_seq)
    assert len(run.change.sent) == 1


@pytest.mark.parametrize(("busy_minutes", "sends"), [(2, 1), (11, 0)])
def test_a_step_waits_ten_minutes_for_a_busy_instance(busy_minutes, sends):
    class BusyRun(TwoStepRun):
        def _guard(self, _facts, ctx):
            if ctx.step == "change" and ctx.now_ms < free_ms:
                return (block("G1", "it is busy").with_traits(Trait.ENDS_BY_ITSELF),)
            return (ok("G1", "it is ready"),)

    run = BusyRun()
    free_ms = run.clock.now_ms() + busy_minutes * MINUTE_MS
    run.approve()
    run.drive()
    assert len(run.change.sent) == sends
