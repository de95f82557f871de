"""Decide what a rollback undoes next, and when one starts by itself to clean up.

A rollback that a person requests undoes the steps, the last one first. An effect counts as undone
when it was read back as gone, not when the request to remove it succeeded.

Some runbooks have clean-up steps: a rehearsal deletes and purges its HSM. If such a run fails
before them, is cancelled, or its process is killed, a rollback starts automatically and runs these
steps.

Other runbooks create something while people still decide whether it is needed (`clean_up_until`).
They clean up only if people reject or cancel the run before that resource is in use, and not after
a failure or a kill.
"""

from collections.abc import Mapping
from typing import Final

from drengine.engine.core.commands import (
    Append,
    Decision,
    Do,
    DriverSession,
    StepCommand,
    StopReason,
)
from drengine.engine.core.retry import next_attempt_ms, quiet_until_ms
from drengine.engine.state.records import KEPT_COPY, PURGE_DATE, RecordType
from drengine.engine.state.run import Effect, RunState, StepState, StepStatus, UndoStatus
from drengine.runbook.types.catalogue import ActionSpec
from drengine.runbook.types.runbook import Runbook, Step

IN_FLIGHT_STATUSES: Final = (StepStatus.SENDING, StepStatus.IN_DOUBT, StepStatus.RUNNING)
"""The statuses in which a step's request was sent and its outcome is not known yet."""

_UNDO_CHECKS_NEEDED: Final = 2


def decide_undo(
    runbook: Runbook,
    specs: Mapping[str, ActionSpec],
    state: RunState,
    session: DriverSession,
    now_ms: int,
) -> Decision:
    """Return what a rollback does now: it undoes one step at a time, the last one first.

    Only steps that sent a request are undone. An effect that cannot be removed is kept, and the
    reason is recorded. A refusal that is not transient stops the rollback. If a response is lost,
    the effect is read back before anything is sent again.
    """
    for step in reversed(runbook.steps):
        step_state = state.steps[step.id]
        if not step_state.sends or step_state.undo.is_settled:
            continue
        not_undone = (f"{step.id}: not undone yet",)
        if session.stopping:
            return Decision(stop_reason=StopReason.INTERRUPTED, reasons=not_undone)
        retry_at_ms: int | None = 0
        if step_state.undo is UndoStatus.REFUSED:
            retry_at_ms = next_attempt_ms(step.retry, step_state)
        if retry_at_ms is None:
            why = (step_state.error or {}).get("message", "it was refused")
            return Decision(stop_reason=StopReason.REFUSED, reasons=(f"{step.id}: {why}",))
        due_ms = max(
            retry_at_ms,
            step_state.not_before_ms,
            _effect_visible_ms(step_state, specs[step.action]),
        )
        if due_ms > now_ms:
            return Decision(wake_at_ms=due_ms)
        do = _next_undo_command(step_state)
        if do is Do.UNDO and (state.paused or session.parent_stopped):
            return Decision(stop_reason=StopReason.PAUSED, reasons=not_undone)
        return Decision((StepCommand(do, step.id),))
    return Decision(stop_reason=StopReason.ROLLED_BACK)


def _effect_visible_ms(step_state: StepState, spec: ActionSpec) -> int:
    """Return the earliest time at which a step may be undone; 0 for at once.

    An effect that was not read back may stay invisible until the end of its quiet period.
    """
    if step_state.status is StepStatus.SUCCEEDED:
        return 0  # the effect was read back
    if step_state.effect is Effect.NONE:
        return 0  # the last request had no effect
    if step_state.undo is not UndoStatus.NONE:
        return 0  # the undo has begun
    return quiet_until_ms(step_state, spec.quiet_ms)


def _next_undo_command(step_state: StepState) -> Do:
    """Return whether to send a step's undo, poll its operation, or read the effect back."""
    if step_state.undo is UndoStatus.RUNNING:
        return Do.POLL_UNDO
    if step_state.undo not in (UndoStatus.SENDING, UndoStatus.CHECKING):
        return Do.UNDO  # it was not sent yet, or was refused
    if step_state.undo_operation is None and step_state.undo_checks >= _UNDO_CHECKS_NEEDED:
        return Do.UNDO  # the response was lost, and two checks found the effect still there
    return Do.CHECK_UNDO


# Runs with clean-up steps


def must_clean_up_on_failure(state: RunState) -> bool:
    """Whether a run that fails or is killed now must start a rollback to clean up.

    It must if it has clean-up steps, has created something that they delete, and has other steps
    that are not done.
    """
    if state.clean_up_until:
        return False  # only a rejection or a cancel cleans up such a run
    if state.clean_up == state.due_removals:
        return False  # `decide` runs these without a rollback, so the run can be resumed
    if state.rolling_back or not state.must_clean_up:
        return False
    return any(
        not step_state.status.is_done
        for step_state in state.steps.values()
        if step_state.id not in state.clean_up
    )


def rejection_rolls_back(state: RunState) -> bool:
    """Whether a rejection now would delete what the run has created so far, and end the run."""
    return bool(state.clean_up_until) and not state.rolling_back and state.must_clean_up


def clean_up_rejection(state: RunState) -> str:
    """Return the message of a rejection after which the run must clean up now; empty if none.

    A pause prevents the clean-up, so that a mistaken rejection can be corrected: the gate asks
    again when the run is resumed.
    """
    if state.paused or not rejection_rolls_back(state):
        return ""
    for step_state in state.steps.values():
        if step_state.error and step_state.is_rejected and not step_state.reopened:
            return str(step_state.error["message"])
    return ""


def start_clean_up(why: str) -> Decision:
    """Return the decision to start an automatic rollback."""
    return Decision((Append("", RecordType.RUN_ROLLBACK, {"reason": f"cleans up: {why}"}),))


def may_clean_up(runbook: Runbook, step: Step, state: RunState) -> bool:
    """Whether a clean-up step may start in a rollback.

    It waits for the clean-up steps before it, and for every request that is still in flight.
    """
    for step_state in state.steps.values():
        if step_state.id not in state.clean_up and step_state.status in IN_FLIGHT_STATUSES:
            return False
    to_visit = list(step.needs)
    visited: set[str] = set()
    while to_visit:
        need = to_visit.pop()
        if need in visited:
            continue
        visited.add(need)
        if need in state.clean_up and not state.steps[need].status.is_done:
            return False
        to_visit += runbook.step(need).needs  # a clean-up step may need an ordinary step
    return True


def decide_after_clean_up(
    runbook: Runbook,
    specs: Mapping[str, ActionSpec],
    state: RunState,
    session: DriverSession,
    reasons: tuple[str, ...],
) -> Decision:
    """Decide how a rollback continues or stops when its clean-up steps have nothing to do now."""
    statuses = [state.steps[step_id].status for step_id in state.clean_up]
    if all(status.is_done for status in statuses):
        return _settle_next_step(runbook, specs, state)
    first_stuck = next((status for status in statuses if status.is_stuck), None)
    if session.stopping:
        stop_reason = StopReason.INTERRUPTED
    elif state.paused or session.parent_stopped:
        stop_reason = StopReason.PAUSED
    elif first_stuck is StepStatus.UNKNOWN:
        stop_reason = StopReason.UNKNOWN
    elif first_stuck is StepStatus.REFUSED:
        stop_reason = StopReason.REFUSED
    else:
        stop_reason = StopReason.FAILED
    return Decision(stop_reason=stop_reason, reasons=reasons)


def _settle_next_step(
    runbook: Runbook, specs: Mapping[str, ActionSpec], state: RunState
) -> Decision:
    """After the clean-up, record for one more step whether its effect remains or is gone.

    The rollback ends when every step that has sent a request has such a record.
    """
    person_keeps_hsm = any(
        state.steps[step_id].outputs.get(KEPT_COPY) for step_id in state.clean_up
    )
    is_retained = any(PURGE_DATE in state.steps[step_id].outputs for step_id in state.clean_up)
    for step in reversed(runbook.steps):
        step_state = state.steps[step.id]
        if not step_state.sends or step_state.undo.is_settled or step.clean_up:
            continue
        if lasting_effect := specs[step.action].outlasts:
            kind, why = RecordType.UNDO_KEPT, lasting_effect
        elif person_keeps_hsm:
            kind, why = RecordType.UNDO_KEPT, "the HSM is kept"
        elif is_retained and specs[step.action].irreversible:
            kind, why = RecordType.UNDO_KEPT, "an HSM with purge protection stays soft-deleted"
        else:
            kind, why = RecordType.UNDO_DONE, "it is gone with the HSM"
        return Decision((Append(step.id, kind, {"step": step.id, "why": why}),))
    return Decision(stop_reason=StopReason.ROLLED_BACK)
