"""Perform the engine's commands other than sending: check, poll, verify and undo.

Each function ends with a record in the journal. A read that fails makes the step fail; an error
of the journal itself ends the process.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from drengine.actions.action import CommandFailed, Kept
from drengine.engine.context import (
    RunContext,
    copy_intent,
    evaluate_rules,
    fail,
    failure_body,
    new_role_retry,
    read_inboxes,
    wait_for_copy,
    with_exchanges,
)
from drengine.engine.core.retry import (
    TRANSIENT_CODES,
    UNREACHABLE_MS,
    advice_of,
    error_body,
    next_step,
    patience_of,
    poll_delay_ms,
    status_after_failed_poll,
)
from drengine.errors import (
    AzureError,
    DrError,
    GuardError,
    InputError,
    JournalError,
    StepFailed,
    UnknownOutcome,
)
from drengine.model.canonical import JsonObject, digest
from drengine.model.cloud import Operation, OperationState, OperationStatus
from drengine.model.excerpts import excerpted
from drengine.model.findings import Findings, all_hold
from drengine.model.ids import RunId
from drengine.model.records import RecordType as R
from drengine.model.run import ENDS_RUN, StepState
from drengine.model.runbook import Step
from drengine.shell import command

_POLL_JITTER_PERCENT = 10


async def check(active: RunContext, step_id: str) -> None:
    """Evaluate the guards that must hold before a step."""
    step, _ = active.step(step_id)
    spec = active.env.specs.get(step.action)
    only_reads = spec is not None and not spec.changes  # no probe precedes
    reads = active.start_reads(step_id) if only_reads else active.recent_reads(step_id)
    with active.env.collect() as exchanges:
        try:
            findings = await evaluate_rules(active, step_id, step.guards_before, reads)
        except DrError as error:
            fail(active, step_id, error, exchanges)
            return
    body: dict[str, Any] = {"step": step_id, "findings": [f.to_json() for f in findings]}
    if all_hold(findings):
        active.chain.append(R.GUARDS_HELD, with_exchanges(body, exchanges))
        return
    blocking = [finding for finding in findings if not finding.holds]
    message = "; ".join(f"{f.rule}: {f.message}" for f in blocking)
    hint = advice_of(active.chain.run, findings)
    body["error"] = GuardError(message, hint=hint).to_json()
    active.chain.append(R.GUARDS_REFUSED, with_exchanges(body, exchanges))


async def observe_step(active: RunContext, step_id: str) -> None:
    """Run a read-only action."""
    step, _ = active.step(step_id)
    action = active.env.registry.actions[step.action]
    with active.env.collect() as exchanges:
        try:
            ctx = replace(active.context(step_id), cloud=active.recent_reads(step_id))
            outputs = await action.start(ctx)
        except CommandFailed as error:
            failure = {**failure_body(active, step_id, error), "transient": True}
            body = {"step": step_id, "error": failure, "outputs": error.outputs}
            active.chain.append(R.STEP_FAILED, body)
            return
        except DrError as error:
            fail(active, step_id, error, exchanges)
            return
    if isinstance(outputs, Operation):
        raise TypeError(f"{step.action} only reads, yet it started an operation")
    active.chain.append(
        R.ANSWER_DONE, with_exchanges({"step": step_id, "outputs": outputs}, exchanges)
    )


async def poll(active: RunContext, step_id: str) -> None:
    """Ask the service for the state of the operation."""
    step, st = active.step(step_id)
    action = active.env.registry.actions[step.action]
    if st.operation is None:
        raise TypeError(f"step {step_id} runs without an operation")
    with active.env.collect() as exchanges:
        try:
            status = await action.poll(active.context(step_id), st.operation)
        except DrError as error:
            if not _is_transient(error):
                fail(active, step_id, error, exchanges)
                return
            kind, body = _poll_record(active, step, st, status_after_failed_poll(error))
            left_ms = (step.timeout_ms or action.spec.timeout_ms) - active.waited_ms(st.entered_ms)
            body |= {"why": error.message, "unread_until": active.env.clock.now_ms() + left_ms}
        else:
            kind, body = _poll_record(active, step, st, status)
    active.chain.append(kind, with_exchanges({"step": step_id, **body}, exchanges))


def _is_transient(error: DrError) -> bool:
    return isinstance(error, AzureError) and error.transient


def _poll_record(
    active: RunContext, step: Step, st: StepState, status: OperationStatus
) -> tuple[R, dict[str, Any]]:
    action = active.env.registry.actions[step.action]
    match status.state:
        case OperationState.RUNNING:
            now = active.env.clock.now_ms()
            age = active.waited_ms(st.entered_ms if st.intent_at_ms is None else st.intent_at_ms)
            wait = poll_delay_ms(age, action.spec.poll_ms, status.retry_after_ms)
            if not st.polls:
                # Jitter spreads the polls of many children. It comes from the run's id, so that it
                # is reproducible.
                spread = int(digest([active.chain.run, step.id])[:4], 16) % 100
                wait += wait * _POLL_JITTER_PERCENT * spread // 10_000
            return R.OPERATION_POLLED, {
                "detail": status.detail,
                "polls": st.polls + 1,
                "not_before": now + wait,
            }
        case OperationState.SUCCEEDED:
            return R.OPERATION_SUCCEEDED, {
                "detail": status.detail,
                "outputs": dict(action.outputs_of(status)),
            }
        case OperationState.LOST:
            return R.OPERATION_LOST, {"why": "the status URL is gone; reading the resource instead"}
        case OperationState.FAILED:
            code = status.error_code or "no error code"
            error = {
                "kind": "AzureError",
                "code": "DR-A030",
                "message": f"{action.spec.title}: the operation failed: {code}: {status.detail}",
                "hint": status.hint or _failure_hint(active.chain.run, status.error_code),
                "exit_code": 4,
                "service_code": status.error_code,
                "transient": status.error_code in TRANSIENT_CODES,
                **patience_of(status.error_code),
            }
            if status.patience_ms:
                error |= {"transient": True, "patience_ms": status.patience_ms}
            return R.OPERATION_FAILED, {"error": error}


def _failure_hint(run: RunId, code: str) -> str:
    resume = next_step(run)
    return resume + command("   # drengine explain {}", code) if code else resume


async def verify(active: RunContext, step_id: str) -> None:
    """Read the result back: this is the only way in which an action's step succeeds by itself."""
    step, st = active.step(step_id)
    action = active.env.registry.actions.get(step.action)
    outputs: JsonObject = {}
    evidence: JsonObject = {}
    findings: Findings = ()
    again_ms, more, watches = 10_000, False, False
    settle_ms = action.spec.settle_ms if action else 0
    read_back = active.reads_for_verify(step_id)
    reads = read_back.reads
    with active.env.collect() as exchanges:
        try:
            if action:
                ctx = replace(active.context(step_id), cloud=reads)
                seen = await action.verify(ctx)
                findings, outputs, evidence = seen.findings, seen.outputs, seen.evidence
                again_ms, more, watches = seen.again_ms, seen.more, seen.watches
                settle_ms = settle_ms if seen.settle_ms is None else seen.settle_ms
            if not more:
                findings += await evaluate_rules(active, step_id, step.guards_after, reads)
        except DrError as error:
            # A failed read says nothing about the result, so the step keeps checking.
            settles = active.waited_ms(st.entered_ms) < settle_ms
            if not (isinstance(error, AzureError) and error.transient and settles):
                fail(active, step_id, error, exchanges)
                return
            evidence = {"could_not_read": error.message}
    body: dict[str, Any] = {"step": step_id, "findings": [f.to_json() for f in findings]}
    if evidence:
        body["evidence"] = excerpted(evidence, active.env.store.put_object)
    now = active.env.clock.now_ms()
    if all_hold(findings) and "could_not_read" not in evidence:
        body["outputs"] = dict(outputs)
        kind = R.PART_DONE if more else R.STEP_SUCCEEDED
        changes = action and (action.spec.changes or action.spec.alters is not None)
        if changes:
            active.read_backs[step_id] = read_back
        if action and action.spec.leaves_listing:
            active.leave_listing(step_id, read_back)
        if action and active.parent is not None:
            active.parent.continue_from(active, None if changes else read_back)
        active.chain.append(kind, with_exchanges(body, exchanges))
    elif (age := active.waited_ms(st.entered_ms)) < settle_ms:
        body["not_before"] = now + (again_ms if watches else poll_delay_ms(age, again_ms))
        active.chain.append(R.VERIFY_MISSED, with_exchanges(body, exchanges))
    else:
        body["error"] = _verify_error(active.chain.run, findings).to_json()
        active.chain.append(R.STEP_FAILED, with_exchanges(body, exchanges))


def _verify_error(run: RunId, findings: Findings) -> StepFailed:
    wrong = "; ".join(f"{f.rule}: {f.message}" for f in findings if not f.holds)
    message = f"the result is not as expected: {wrong or 'it could not be read'}"
    return StepFailed(message, hint=advice_of(run, findings), code="DR-S003")


async def end_if_needless(active: RunContext, step_id: str) -> None:
    """Skip a child run's step that is stuck, if one of the run's actions says that the run ends."""
    if active.parent is None or not _may_skip(active, step_id):
        return
    actions = active.env.registry.actions
    try:
        ctx = active.context(step_id)
    except InputError:
        return  # a `foreach` step has values only for each item, and invalid values stay a failure
    with active.env.collect() as exchanges:
        names = sorted({step.action for step in active.runbook.steps} & actions.keys())
        reasons = [await actions[name].why_run_ends(ctx) for name in names]
    reason = next(filter(None, reasons), "")
    if reason and _may_skip(active, step_id):  # a person may have decided during the reads
        body = {"step": step_id, "reason": reason, "outputs": {ENDS_RUN: reason}}
        active.chain.append(R.STEP_SKIPPED, with_exchanges(body, exchanges))


def _may_skip(active: RunContext, step_id: str) -> bool:
    state = active.chain.state
    return state.steps[step_id].is_stuck_safely and not (state.rolling_back or state.status.is_over)


_UNDO_CHECK_MS = 30_000
_MAX_UNDO_CHECKS = 60
_MAX_UNDO_SENDS = 5


async def undo(active: RunContext, step_id: str) -> None:
    """Check that the step can be undone, record the intent, send once and record the response."""
    step, _ = active.step(step_id)
    action = active.env.registry.actions[step.action]
    await wait_for_copy(active, step_id)
    ctx = active.context(step_id)
    with active.env.collect() as exchanges:
        try:
            kept = await action.may_undo(ctx)
        except DrError as error:
            _refuse(active, step_id, error, exchanges)
            return
    if isinstance(kept, Kept):
        body = {"step": step_id, "why": kept.why}
        active.chain.append(R.UNDO_KEPT, with_exchanges(body, exchanges))
        return
    read_inboxes(active)
    state, parent = active.chain.state, active.parent
    is_stopped = (
        state.paused or state.status.is_over or (parent is not None and parent.is_stopped())
    )
    if active.stop.is_set() or is_stopped:
        return  # paused or cancelled in the meantime, or the process is stopping
    active.chain.append(R.UNDO_INTENT, {"step": step_id, "action": step.action})
    if not await copy_intent(active, step_id, R.UNDO_REFUSED):
        return
    with active.env.collect() as exchanges:
        try:
            answer = await action.undo(ctx)
        except UnknownOutcome as error:
            answered: dict[str, Any] = {"step": step_id, "why": error.message}
        except DrError as error:
            _refuse(active, step_id, error, exchanges)
            return
        else:
            operation = answer.to_json() if isinstance(answer, Operation) else None
            answered = {"step": step_id, "operation": operation}
    active.chain.append(R.UNDO_ANSWERED, with_exchanges(answered, exchanges))


async def poll_undo(active: RunContext, step_id: str) -> None:
    """Poll the operation that undoes a step; if it is lost, the effect is read back instead."""
    step, st = active.step(step_id)
    action = active.env.registry.actions[step.action]
    if st.undo_operation is None:
        raise TypeError(f"step {step_id} is undone without an operation")
    with active.env.collect() as exchanges:
        try:
            status = await active.env.cloud.operations.poll(st.undo_operation)
        except DrError as error:
            if not (_is_transient(error) or new_role_retry(active, step_id, error)):
                _refuse(active, step_id, error, exchanges, was_sent=True)
                return
            status = status_after_failed_poll(error)
    body: dict[str, Any] = {"step": step_id, "why": status.detail}
    if status.state is OperationState.RUNNING:
        now = active.env.clock.now_ms()
        age = active.waited_ms(st.entered_ms)
        body["running"] = True
        body["not_before"] = now + poll_delay_ms(age, action.spec.poll_ms, status.retry_after_ms)
    active.chain.append(R.UNDO_POLLED, with_exchanges(body, exchanges))


async def check_undo(active: RunContext, step_id: str) -> None:
    """Read back whether the effect is gone."""
    step, st = active.step(step_id)
    action = active.env.registry.actions[step.action]
    with active.env.collect() as exchanges:
        try:
            findings = await action.verify_undone(active.context(step_id))
        except DrError as error:
            if not _may_check_again(active, step_id, error):
                _refuse(active, step_id, error, exchanges, was_sent=True)
                return
            # A failed read says nothing about the effect, so it must not cause another request.
            again = active.env.clock.now_ms() + _UNDO_CHECK_MS
            unread = {"step": step_id, "why": error.message, "unread": True, "not_before": again}
            active.chain.append(R.UNDO_POLLED, with_exchanges(unread, exchanges))
            return
    now = active.env.clock.now_ms()
    body: dict[str, Any] = {"step": step_id, "findings": [f.to_json() for f in findings]}
    if all_hold(findings):
        active.chain.append(R.UNDO_DONE, with_exchanges(body, exchanges))
    elif st.undo_checks < _MAX_UNDO_CHECKS and st.undo_sends <= _MAX_UNDO_SENDS:
        body["not_before"] = now + max(_UNDO_CHECK_MS, action.spec.look_gap_ms)
        body["why"] = "; ".join(f.message for f in findings if not f.holds)
        active.chain.append(R.UNDO_POLLED, with_exchanges(body, exchanges))
    else:
        left = "; ".join(f.message for f in findings if not f.holds)
        message, hint = (
            f"it still exists after the request to remove it: {left}",
            next_step(active.chain.run),
        )
        body["error"] = StepFailed(message, hint=hint, code="DR-S005").to_json()
        active.chain.append(R.UNDO_REFUSED, with_exchanges(body, exchanges))


def _may_check_again(active: RunContext, step_id: str, error: DrError) -> bool:
    if new_role_retry(active, step_id, error):
        return True
    since_ms = active.step(step_id)[1].outage_since_ms
    return _is_transient(error) and (
        since_ms is None or active.waited_ms(since_ms) < UNREACHABLE_MS
    )


def _refuse(
    active: RunContext, step_id: str, error: DrError, exchanges: Any, *, was_sent: bool = False
) -> None:
    """Record why a step could not be undone.

    Parameters:
        asked: whether the undo was already sent; then only a person can have it sent again.
    """
    if isinstance(error, JournalError):
        raise error
    if was_sent:
        body = error_body(error, active.chain.run)
        body.pop("patience_ms", None)
        body["transient"] = False
    else:
        body = failure_body(active, step_id, error)
    active.chain.append(R.UNDO_REFUSED, with_exchanges({"step": step_id, "error": body}, exchanges))
