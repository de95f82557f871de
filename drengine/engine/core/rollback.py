"""Decide what a rollback undoes next, and apply the records of a rollback.

An effect counts as undone when it was read back as gone, not when the request to remove it
succeeded.

Decide how a run ends that must not leave behind what it has created.

Some runbooks have clean-up steps: a rehearsal deletes and purges its HSM. If such a run fails
before them, is cancelled, or its process is killed, a rollback starts automatically and runs these
steps.

Other runbooks create something while people still decide whether it is needed (`clean_up_until`).
They clean up only if people reject or cancel the run before that resource is in use, and not after
a failure or a kill.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.engine.core.commands import (
    Append,
    Decision,
    Do,
    DriverSession,
    StepCommand,
    StopReason,
)
from drengine.engine.core.lifecycle import FOREIGN_JOURNAL_HINT
from drengine.engine.core.retry import next_attempt_ms, quiet_until_ms
from drengine.errors import JournalDamaged
from drengine.model.catalogue import ActionSpec
from drengine.model.cloud import Operation
from drengine.model.records import KEPT_COPY, Record
from drengine.model.records import RecordType as R
from drengine.model.run import REJECTED, Effect, RunState, StepState, StepStatus
from drengine.model.run import StepStatus as S
from drengine.model.run import UndoStatus as U
from drengine.model.runbook import Runbook, Step

UNDO_ROWS: Final[Mapping[R, tuple[tuple[U, ...], U]]] = {
    R.UNDO_INTENT: ((U.NONE, U.REFUSED, U.CHECKING), U.SENDING),
    R.UNDO_ANSWERED: ((U.SENDING,), U.RUNNING),
    R.UNDO_POLLED: ((U.SENDING, U.RUNNING, U.CHECKING), U.CHECKING),
    R.UNDO_DONE: ((U.NONE, U.SENDING, U.CHECKING, U.RUNNING), U.DONE),
    R.UNDO_KEPT: ((U.NONE, U.REFUSED, U.CHECKING), U.KEPT),
    R.UNDO_REFUSED: ((U.NONE, U.REFUSED, U.SENDING, U.RUNNING, U.CHECKING), U.REFUSED),
}

IN_FLIGHT: Final = (S.SENDING, S.IN_DOUBT, S.RUNNING)
"""The statuses in which a step's request was sent and its outcome is not known yet."""


def undone(step: StepState, record: Record) -> StepState:
    """Return the step after one record of a rollback."""
    sources, dest = UNDO_ROWS[record.type]
    if step.undo not in sources:
        raise JournalDamaged(
            f"record {record.seq}: `{record.type}` for step {step.id!r}, whose undo is"
            f" {str(step.undo) or 'not begun'!r}",
            hint=FOREIGN_JOURNAL_HINT,
        )
    body: Mapping[str, Any] = record.body
    operation = body.get("operation")
    status = U.CHECKING if dest is U.RUNNING and not operation else dest
    return replace(
        step,
        undo=U.RUNNING if body.get("running") else status,
        undo_operation=_operation(step, record),
        not_before_ms=body.get("not_before", 0),
        error=body.get("error"),
        detail=str(body.get("why", "")),
        undo_checks=_undo_checks(step, record),
        undo_sends=0 if dest is U.REFUSED else step.undo_sends + (record.type is R.UNDO_INTENT),
        reopened=False,
        entered_ms=record.at_ms if record.type is R.UNDO_REFUSED else step.entered_ms,
        **_undo_failures(step, record),
    )


def _undo_failures(step: StepState, record: Record) -> dict[str, Any]:
    """Count and time the failures of an undo; the step's earlier failures don't count."""
    is_new = step.undo is U.NONE
    failures = 0 if is_new else step.failures
    since: dict[str, Any] = {"outage_since_ms": None, "outages": {}} if is_new else {}
    error = record.body.get("error") or {}
    timed = "patience_ms" in error or "unread" in record.body
    if timed or record.type is not R.UNDO_INTENT:
        before = replace(step, **since)
        unread = {"patience_ms": 0} if "unread" in record.body else {}
        since = before.outages_after({**error, **unread}, record.at_ms)
    return {"failures": failures + bool(error and not timed), **since}


def _operation(step: StepState, record: Record) -> Operation | None:
    if record.type is R.UNDO_INTENT:
        return None
    doc = record.body.get("operation")
    return Operation.from_json(doc) if doc else step.undo_operation


def _undo_checks(step: StepState, record: Record) -> int:
    """Return how many checks found the effect still there, not counting polls or failed reads."""
    if record.type is not R.UNDO_POLLED:
        return 0
    return step.undo_checks + (0 if {"running", "unread"} & record.body.keys() else 1)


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
        st = state.steps[step.id]
        if not st.sends or st.undo.is_settled:
            continue
        if session.stopping:
            return Decision(
                stop_reason=StopReason.INTERRUPTED, reasons=(f"{step.id}: not undone yet",)
            )
        again_ms = next_attempt_ms(step.retry, st) if st.undo is U.REFUSED else 0
        if again_ms is None:
            why = (st.error or {}).get("message", "it was refused")
            return Decision(stop_reason=StopReason.REFUSED, reasons=(f"{step.id}: {why}",))
        at_ms = max(again_ms, st.not_before_ms, _visible_ms(st, specs[step.action]))
        if at_ms > now_ms:
            return Decision(wake_at_ms=at_ms)
        following = _next(st)
        if following is Do.UNDO and (state.paused or session.parent_stopped):
            return Decision(stop_reason=StopReason.PAUSED, reasons=(f"{step.id}: not undone yet",))
        return Decision((StepCommand(following, step.id),))
    return Decision(stop_reason=StopReason.ROLLED_BACK)


def _visible_ms(st: StepState, spec: ActionSpec) -> int:
    """Return from when it is known what must be undone: an effect may become visible late."""
    is_seen = st.status is StepStatus.SUCCEEDED or st.effect is Effect.NONE
    return 0 if is_seen or st.undo is not U.NONE else quiet_until_ms(st, spec.quiet_ms)


def _next(st: StepState) -> Do:
    if st.undo is U.RUNNING:
        return Do.POLL_UNDO
    # If the response was lost and two checks found the effect still there, send the undo again.
    lost = st.undo_operation is None and st.undo_checks >= _CHECKS_NEEDED
    if st.undo in (U.SENDING, U.CHECKING) and not lost:
        return Do.CHECK_UNDO
    return Do.UNDO


_CHECKS_NEEDED: Final = 2


def why_rejected(state: RunState) -> str:
    """Return why a run whose gate was rejected must clean up now; empty if it need not.

    A pause prevents the clean-up, so that a mistaken rejection can be corrected: the gate asks
    again when the run is resumed.
    """
    if state.paused or not rejection_rolls_back(state):
        return ""
    steps = (st for st in state.steps.values() if st.status is S.FAILED and not st.reopened)
    errors = (st.error for st in steps if st.error)
    return next((str(error["message"]) for error in errors if error.get("code") == REJECTED), "")


def rejection_rolls_back(state: RunState) -> bool:
    """Whether a rejection now would delete what the run has created so far, and end the run."""
    return bool(state.clean_up_until) and not state.rolling_back and state.must_clean_up


def must_end_early(state: RunState) -> bool:
    """Whether a run that stopped must clean up now: it has created something, and is not done."""
    if state.clean_up_until or state.rolling_back or not state.must_clean_up:
        return False
    return any(not st.status.is_done for st in state.steps.values() if st.id not in state.clean_up)


def end_early(why: str) -> Decision:
    """Start an automatic rollback."""
    return Decision((Append("", R.RUN_ROLLBACK, {"reason": f"cleans up: {why}"}),))


def may_clean_up(runbook: Runbook, step: Step, state: RunState) -> bool:
    """Whether a clean-up step may start in a rollback.

    It waits for the clean-up steps before it, and for every request that is still in flight.
    """
    if any(st.status in IN_FLIGHT for st in state.steps.values() if st.id not in state.clean_up):
        return False
    before, seen = list(step.needs), set[str]()
    while before:
        if (need := before.pop()) in seen:
            continue
        seen.add(need)
        if need in state.clean_up and not state.steps[need].status.is_done:
            return False
        before += runbook.step(need).needs  # a clean-up step may need an ordinary step
    return True


def decide_after_clean_up(
    runbook: Runbook,
    specs: Mapping[str, ActionSpec],
    state: RunState,
    session: DriverSession,
    reasons: tuple[str, ...],
) -> Decision:
    """Decide how a rollback continues or stops when its clean-up steps have nothing to do now."""
    steps = [state.steps[step] for step in state.clean_up]
    if all(st.status.is_done for st in steps):
        return _record_gone(runbook, specs, state)
    if session.stopping:
        return Decision(stop_reason=StopReason.INTERRUPTED, reasons=reasons)
    if state.paused or session.parent_stopped:
        return Decision(stop_reason=StopReason.PAUSED, reasons=reasons)
    stop_reasons = {S.UNKNOWN: StopReason.UNKNOWN, S.REFUSED: StopReason.REFUSED}
    stuck = next((st.status for st in steps if st.status.is_stuck), S.FAILED)
    return Decision(stop_reason=stop_reasons.get(stuck, StopReason.FAILED), reasons=reasons)


def _record_gone(runbook: Runbook, specs: Mapping[str, ActionSpec], state: RunState) -> Decision:
    """Record for each step that its effect was deleted with the HSM, or what remains of it."""
    is_kept = any(state.steps[step].outputs.get(KEPT_COPY) for step in state.clean_up)
    for step in reversed(runbook.steps):
        st = state.steps[step.id]
        if st.sends and not st.undo.is_settled and not step.clean_up:
            stays = specs[step.action].outlasts or ("the HSM is kept" if is_kept else "")
            body = {"step": step.id, "why": stays or "it is gone with the HSM"}
            return Decision((Append(step.id, R.UNDO_KEPT if stays else R.UNDO_DONE, body),))
    return Decision(stop_reason=StopReason.ROLLED_BACK)
