"""Perform the commands that come before and after a step's request, and those that undo a step.

Each command ends with a record in the journal. A read that fails makes the step fail; an error of
the journal itself ends the process.
"""

from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import CommandFailed, Kept, Verified
from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.canonical_json import JsonObject, digest
from drengine.common.errors import (
    AzureError,
    DrError,
    GuardError,
    InputError,
    JournalError,
    StepFailed,
    UnknownOutcome,
)
from drengine.common.ids import RunId
from drengine.common.traits import Trait
from drengine.driver.azure_failures import (
    code_hint,
    error_body,
    patience_field,
    status_after_failed_poll,
    with_sql_retry,
)
from drengine.driver.check_gates import drifted_gate, void_gate, with_children
from drengine.driver.context import (
    ReadBack,
    RunContext,
    evaluate_rules,
    failure_body,
    is_paused_or_over,
    new_role_retry,
    read_inboxes,
    record_failure,
    record_step,
    without_incident_advice,
)
from drengine.driver.send import copy_intent, is_still_cleared, send, wait_for_copy, why_blocked
from drengine.engine.core.gates import first_invalid_gate, guarding_gates
from drengine.engine.core.retry import (
    backoff_ms,
    findings_error,
    findings_hint,
    poll_delay_ms,
    resume_hint,
    trait_fields,
)
from drengine.engine.state.operations import Exchange, Operation, OperationState, OperationStatus
from drengine.engine.state.records import RecordType, with_excerpts
from drengine.engine.state.run import ENDS_RUN, REQUEST_DUE, StepState, StepStatus
from drengine.estate.azure_error_codes import UNREACHABLE_MS, look_up_code
from drengine.estate.recovery.purpose import steps_that
from drengine.runbook.recovery import watches_databases
from drengine.runbook.types.catalogue import ActionSpec
from drengine.runbook.types.findings import Findings, all_hold
from drengine.runbook.types.runbook import Step

_POLL_JITTER_PERCENT: Final = 10
_BUSY_MS: Final = 600_000
_UNDO_CHECK_MS: Final = 30_000
_MAX_UNDO_CHECKS: Final = 60
_MAX_UNDO_SENDS: Final = 5


async def check_guards(active_run: RunContext, step_id: str) -> None:
    """Evaluate the guards that must hold before a step, and record whether they do.

    If only a running operation is in the way, such as a cancelled run's, the step is retried.
    """
    step, _ = active_run.step(step_id)
    spec = active_run.env.specs.get(step.action)
    if spec is not None and not spec.changes:
        # A read-only step has no probe that starts its reads.
        reads = active_run.start_reads(step_id)
    else:
        reads = active_run.recent_reads(step_id)
    with active_run.env.collect() as exchanges:
        try:
            findings = await evaluate_rules(active_run, step_id, step.guards_before, reads)
        except DrError as error:
            record_failure(active_run, step_id, error, exchanges)
            return
    body: dict[str, Any] = {"findings": [finding.to_json() for finding in findings]}
    if all_hold(findings):
        record_step(active_run, RecordType.GUARDS_HELD, step_id, body, exchanges)
        return
    hint = findings_hint(active_run.chain.run, findings)
    body["error"] = findings_error(GuardError(_format_blocking(findings), hint=hint), findings)
    kind = RecordType.GUARDS_REFUSED
    if all(finding.holds or Trait.ENDS_BY_ITSELF in finding.traits for finding in findings):
        kind = RecordType.STEP_FAILED
        body["error"] |= {"transient": True, "patience_ms": _BUSY_MS}
    record_step(active_run, kind, step_id, body, exchanges)


def _format_blocking(findings: Findings) -> str:
    """Return the rule and message of each blocking finding; empty if none blocks."""
    blocking = [finding for finding in findings if not finding.holds]
    return "; ".join(f"{finding.rule}: {finding.message}" for finding in blocking)


async def run_read_action(active_run: RunContext, step_id: str) -> None:
    """Run an action that only reads, and record its outputs. It needs no intent.

    An error is recorded as a failure of the step. A failed command counts as transient, so the
    step's retry policy applies. A guarded action is held if one of its gates is void.

    If its verification has asked for a request, that is sent like any other, with `Action.before`,
    the gates' checks and an intent. Where it may not be sent, the step goes on reading.
    """
    step, step_state = active_run.step(step_id)
    action = active_run.env.registry.actions[step.action]
    if step_state.outputs.get(REQUEST_DUE) and _may_send_unplanned(active_run, step):
        await send(active_run, step_id)
        return
    if action.spec.is_guarded and _hold_if_gate_is_void(active_run, step_id):
        return
    with active_run.env.collect() as exchanges:
        try:
            reads = active_run.recent_reads(step_id)
            ctx = replace(active_run.step_context(step_id), cloud=reads, before={})
            outputs = await action.start(ctx)
        except CommandFailed as error:
            failure = {**failure_body(active_run, step_id, error), "transient": True}
            body = {"error": failure, "outputs": error.outputs}
            record_step(active_run, RecordType.STEP_FAILED, step_id, body)
            return
        except DrError as error:
            record_failure(active_run, step_id, error, exchanges)
            return
    if isinstance(outputs, Operation):
        raise TypeError(f"{step.action} only reads, yet it started an operation")
    record_step(active_run, RecordType.ANSWER_DONE, step_id, {"outputs": outputs}, exchanges)


def _may_send_unplanned(active_run: RunContext, step: Step) -> bool:
    """Whether the gates allow a reading step's request, and nobody has skipped a step that sends.

    The request repeats an earlier step's, which a person may have skipped to prevent it.
    """
    for state in with_children(active_run.env.store, active_run.chain.state):
        reading = steps_that(state.first_record, _list_reading_actions(active_run))
        for other in state.steps.values():
            is_skipped = other.status is StepStatus.SKIPPED and other.is_overridden
            if is_skipped and other.id not in reading:
                return False
    return not why_blocked(active_run, step)


def _list_reading_actions(active_run: RunContext) -> list[str]:
    return [name for name, spec in active_run.env.specs.items() if not spec.changes]


def _hold_if_gate_is_void(active_run: RunContext, step_id: str) -> bool:
    """Hold a step if one of its gates hasn't passed or has a revoked signer; return whether so."""
    read_inboxes(active_run)
    invalid_gate = first_invalid_gate(guarding_gates(active_run.lineage(step_id)), now_ms=None)
    if invalid_gate is None:
        return False
    if is_still_cleared(active_run, step_id):
        why = invalid_gate.why_for(active_run.chain.run)
        record_step(active_run, RecordType.STEP_HELD, step_id, {"why": why})
    void_gate(active_run, invalid_gate)
    return True


async def fan_out(active_run: RunContext, step_id: str) -> None:
    """Record that a step may start its child runs, after checking the gates before it again.

    If a gate is no longer valid, it is voided. Then, or if the run may not send now, the step
    returns to `pending`. A failed read fails the step.
    """
    step, _ = active_run.step(step_id)
    with active_run.env.collect() as exchanges:
        try:
            invalid_gate = await drifted_gate(active_run, step, CachedReads(active_run.env.cloud))
        except DrError as error:
            record_failure(active_run, step_id, error, exchanges)
            return
    if not is_still_cleared(active_run, step_id):
        return
    if invalid_gate is not None:
        record_step(active_run, RecordType.STEP_HELD, step_id, {"why": invalid_gate.why}, exchanges)
        void_gate(active_run, invalid_gate)
    elif why := why_blocked(active_run, step):
        record_step(active_run, RecordType.STEP_HELD, step_id, {"why": why}, exchanges)
    else:
        record_step(active_run, RecordType.FANOUT_BEGUN, step_id, {}, exchanges)


async def poll(active_run: RunContext, step_id: str) -> None:
    """Read and record the state of a step's operation; a transient error counts as running."""
    step, step_state = active_run.step(step_id)
    action = active_run.env.registry.actions[step.action]
    if step_state.operation is None:
        raise TypeError(f"step {step_id} runs without an operation")
    with active_run.env.collect() as exchanges:
        try:
            status = await action.poll(active_run.step_context(step_id), step_state.operation)
        except DrError as error:
            if not _is_transient(error):
                record_failure(active_run, step_id, error, exchanges)
                return
            kind, body = _poll_record(active_run, step, step_state, status_after_failed_poll(error))
            timeout_ms = step.timeout_ms or action.spec.timeout_ms
            left_ms = timeout_ms - active_run.waited_ms(step_state.entered_ms)
            now_ms = active_run.env.clock.now_ms()
            body |= {"why": error.message, "unread_until": now_ms + left_ms}
            if step.optional:
                delay_ms = backoff_ms(step_state, active_run.waited_ms(step_state.entered_ms))
                body["not_before"] = max(body["not_before"], now_ms + delay_ms)
        else:
            kind, body = _poll_record(active_run, step, step_state, status)
    record_step(active_run, kind, step_id, body, exchanges)


def _is_transient(error: DrError) -> bool:
    return isinstance(error, AzureError) and error.transient


def _poll_record(
    active_run: RunContext, step: Step, step_state: StepState, status: OperationStatus
) -> tuple[RecordType, dict[str, Any]]:
    """Return the type and body of the record that an operation's status leads to."""
    action = active_run.env.registry.actions[step.action]
    match status.state:
        case OperationState.RUNNING:
            now_ms = active_run.env.clock.now_ms()
            began_ms = step_state.intent_at_ms
            if began_ms is None:  # a probe has found the operation
                began_ms = step_state.entered_ms
            age_ms = active_run.waited_ms(began_ms)
            delay_ms = poll_delay_ms(age_ms, action.spec.poll_ms, status.retry_after_ms)
            if not step_state.polls:
                delay_ms += _jitter_ms(active_run.chain.run, step.id, delay_ms)
            return RecordType.OPERATION_POLLED, {
                "detail": status.detail,
                "polls": step_state.polls + 1,
                "not_before": now_ms + delay_ms,
            }
        case OperationState.SUCCEEDED:
            outputs = dict(action.outputs_of(status))
            return RecordType.OPERATION_SUCCEEDED, {"detail": status.detail, "outputs": outputs}
        case OperationState.LOST:
            return RecordType.OPERATION_LOST, {
                "why": "the status URL is gone; reading the resource instead"
            }
        case OperationState.FAILED:
            error = _operation_error(active_run.chain.run, action.spec, status)
            if active_run.is_repeatable(step.id):
                error = with_sql_retry(error, action.spec)
                error = active_run.with_activation_retry(step.id, error)
            error = without_incident_advice(active_run, step.id, error)
            return RecordType.OPERATION_FAILED, {"error": error}


def _jitter_ms(run: RunId, step_id: str, delay_ms: int) -> int:
    """Return an extra delay that spreads the polls of many child runs.

    It comes from the run's id, so that it is reproducible.
    """
    percentile = int(digest([run, step_id])[:4], 16) % 100
    return delay_ms * _POLL_JITTER_PERCENT * percentile // 10_000


def _operation_error(run: RunId, spec: ActionSpec, status: OperationStatus) -> dict[str, Any]:
    """Return the error of a failed operation as the journal stores it."""
    code = status.error_code or "no error code"
    error = {
        "kind": "AzureError",
        "code": "DR-A030",
        "message": f"{spec.title}: the operation failed: {code}: {status.detail}",
        "hint": status.hint or code_hint(run, status.error_code),
        "exit_code": 4,
        "service_code": status.error_code,
        "transient": look_up_code(status.error_code).is_temporary,
        **patience_field(status.error_code),
        **trait_fields(status.traits, status.commands),
    }
    if status.patience_ms:
        error |= {"transient": True, "patience_ms": status.patience_ms}
    return error


async def verify(active_run: RunContext, step_id: str) -> None:
    """Read a step's result back, evaluate its `guards.after`, and record the outcome.

    This is the only way in which an action's step succeeds by itself. If the action has more
    requests to send, only this part is recorded as done, and the guards wait for the last part.

    A verification that doesn't pass, or meets a transient error, is repeated until `settle_ms` is
    over; then the step fails. Any other error fails it at once.
    """
    step, step_state = active_run.step(step_id)
    action = active_run.env.registry.actions.get(step.action)  # a fan-out has only guards
    verification = Verified(findings=())
    findings: Findings = ()
    evidence: JsonObject = {}
    settle_ms = action.spec.settle_ms if action else 0
    read_back = active_run.reads_for_verify(step_id)
    reads = read_back.reads
    with active_run.env.collect() as exchanges:
        try:
            if action:
                ctx = replace(active_run.step_context(step_id), cloud=reads)
                verification = await action.verify(ctx)
                findings = verification.findings
                evidence = verification.evidence
                if verification.settle_ms is not None:
                    settle_ms = verification.settle_ms
            if not verification.more:
                findings += await evaluate_rules(active_run, step_id, step.guards_after, reads)
        except DrError as error:
            has_time_left = active_run.waited_ms(step_state.entered_ms) < settle_ms
            if not _is_transient(error) or not has_time_left:
                record_failure(active_run, step_id, error, exchanges)
                return
            # A failed read says nothing about the result, so the step keeps checking.
            evidence = {"could_not_read": error.message}

    body: dict[str, Any] = {"findings": [finding.to_json() for finding in findings]}
    if evidence:
        body["evidence"] = with_excerpts(evidence, active_run.env.store.put_object)
    now_ms = active_run.env.clock.now_ms()
    if watches_databases(step):
        active_run.note_watch(step_id, is_watching=verification.watches)

    if all_hold(findings) and "could_not_read" not in evidence:
        body["outputs"] = dict(verification.outputs)
        if action:
            _keep_reads(active_run, step_id, action.spec, read_back)
        kind = RecordType.PART_DONE if verification.more else RecordType.STEP_SUCCEEDED
        record_step(active_run, kind, step_id, body, exchanges)
        return

    age_ms = active_run.waited_ms(step_state.entered_ms)
    if age_ms < settle_ms:
        if verification.watches:
            delay_ms = verification.again_ms  # an observation period is not shortened
        else:
            delay_ms = poll_delay_ms(age_ms, verification.again_ms)
        if step.optional and "could_not_read" in evidence:
            delay_ms = max(delay_ms, backoff_ms(step_state, age_ms))
        body["not_before"] = now_ms + delay_ms
        record_step(active_run, RecordType.VERIFY_MISSED, step_id, body, exchanges)
        return

    problems = _format_blocking(findings) or "it could not be read"
    failure = StepFailed(
        f"the result is not as expected: {problems}",
        hint=findings_hint(active_run.chain.run, findings),
        code="DR-S003",
    )
    body["error"] = findings_error(failure, findings)
    record_step(active_run, RecordType.STEP_FAILED, step_id, body, exchanges)


def _keep_reads(
    active_run: RunContext, step_id: str, spec: ActionSpec, read_back: ReadBack
) -> None:
    """Cache the responses of a successful verification for the steps that follow.

    In a child run, a step that changes something also discards the parents' cached responses. A
    read-only step passes its responses on to the parent.
    """
    changes_something = spec.changes or spec.alters is not None
    if changes_something:
        active_run.read_backs[step_id] = read_back
    if spec.leaves_listing:
        active_run.keep_listing(step_id, read_back)
    if active_run.parent is None:
        return
    if changes_something:
        active_run.parent.discard_reads()
    else:
        active_run.parent.reuse_reads(active_run, read_back)


async def end_child_if_needless(active_run: RunContext, step_id: str) -> None:
    """Skip a child run's failed or refused step and all later ones, if the run isn't needed.

    Every action of the run is asked for a reason (`Action.why_run_ends`), such as a stopped
    instance. Nothing happens in a root run, during a rollback, or while the step's request may
    still take effect.
    """
    if active_run.parent is None or not _may_skip(active_run, step_id):
        return
    actions = active_run.env.registry.actions
    try:
        ctx = active_run.step_context(step_id)
    except InputError:
        return  # invalid values stay a failure
    with active_run.env.collect() as exchanges:
        action_names = sorted({step.action for step in active_run.runbook.steps} & actions.keys())
        reasons = [await actions[name].why_run_ends(ctx) for name in action_names]
    reason = next(filter(None, reasons), "")
    if reason and _may_skip(active_run, step_id):  # a person may have decided during the reads
        body = {"reason": reason, "outputs": {ENDS_RUN: reason}}
        record_step(active_run, RecordType.STEP_SKIPPED, step_id, body, exchanges)


def _may_skip(active_run: RunContext, step_id: str) -> bool:
    """Whether the run goes on, and a step is stuck without a request that may still take effect."""
    state = active_run.chain.state
    if state.rolling_back or state.status.is_over:
        return False
    return state.steps[step_id].is_stuck_safely


# Undoing a step in a rollback


async def undo(active_run: RunContext, step_id: str) -> None:
    """Check that the step can be undone, record the intent, send once and record the response.

    Nothing is sent if the action says that its effect must stay, or refuses the undo; both are
    recorded. Nor is anything sent if the run was paused or has ended, the process is asked to stop,
    or the intent doesn't reach the journal copy in time.

    Raises:
        JournalError: the journal or its copy cannot be written.
    """
    step, _ = active_run.step(step_id)
    action = active_run.env.registry.actions[step.action]
    await wait_for_copy(active_run, step_id)
    ctx = active_run.step_context(step_id)
    with active_run.env.collect() as exchanges:
        try:
            kept = await action.may_undo(ctx)
        except DrError as error:
            _record_undo_refused(active_run, step_id, error, exchanges)
            return
    if isinstance(kept, Kept):
        record_step(active_run, RecordType.UNDO_KEPT, step_id, {"why": kept.why}, exchanges)
        return

    # Apply the signals that arrived during those reads.
    read_inboxes(active_run)
    if active_run.stop.is_set() or is_paused_or_over(active_run):
        return

    record_step(active_run, RecordType.UNDO_INTENT, step_id, {"action": step.action})
    if not await copy_intent(active_run, step_id, RecordType.UNDO_REFUSED):
        return
    body: dict[str, Any]
    with active_run.env.collect() as exchanges:
        try:
            response = await action.undo(ctx)
        except UnknownOutcome as error:
            body = {"why": error.message}  # `check_undo` reads back whether it took effect
        except DrError as error:
            _record_undo_refused(active_run, step_id, error, exchanges)
            return
        else:
            body = {"operation": response.to_json() if isinstance(response, Operation) else None}
    record_step(active_run, RecordType.UNDO_ANSWERED, step_id, body, exchanges)


async def poll_undo(active_run: RunContext, step_id: str) -> None:
    """Poll the operation that undoes a step. However it ends, the effect is then read back.

    A transient error, or a 403 while a new role propagates, counts as still running. Any other
    error is recorded as a refusal of the undo.
    """
    step, step_state = active_run.step(step_id)
    action = active_run.env.registry.actions[step.action]
    if step_state.undo_operation is None:
        raise TypeError(f"step {step_id} is undone without an operation")
    with active_run.env.collect() as exchanges:
        try:
            status = await active_run.env.cloud.operations.poll(step_state.undo_operation)
        except DrError as error:
            if not _is_transient(error) and not new_role_retry(active_run, step_id, error):
                _record_undo_refused(active_run, step_id, error, exchanges, was_sent=True)
                return
            status = status_after_failed_poll(error)
    body: dict[str, Any] = {"why": status.detail}
    if status.state is OperationState.RUNNING:
        now_ms = active_run.env.clock.now_ms()
        age_ms = active_run.waited_ms(step_state.entered_ms)
        delay_ms = poll_delay_ms(age_ms, action.spec.poll_ms, status.retry_after_ms)
        body |= {"running": True, "not_before": now_ms + delay_ms}
    record_step(active_run, RecordType.UNDO_POLLED, step_id, body, exchanges)


async def check_undo(active_run: RunContext, step_id: str) -> None:
    """Read back whether a step's effect is gone after its undo, and record the result.

    While the effect remains, another check is scheduled. After too many checks or undo requests, or
    a read error that is not retried, the undo is recorded as refused.
    """
    step, step_state = active_run.step(step_id)
    action = active_run.env.registry.actions[step.action]
    body: dict[str, Any]
    with active_run.env.collect() as exchanges:
        try:
            findings = await action.verify_undone(active_run.step_context(step_id))
        except DrError as error:
            if not _may_check_undo_again(active_run, step_id, error):
                _record_undo_refused(active_run, step_id, error, exchanges, was_sent=True)
                return
            # A failed read says nothing about the effect, so it must not cause another request.
            next_check_ms = active_run.env.clock.now_ms() + _UNDO_CHECK_MS
            body = {"why": error.message, "unread": True, "not_before": next_check_ms}
            record_step(active_run, RecordType.UNDO_POLLED, step_id, body, exchanges)
            return
    now_ms = active_run.env.clock.now_ms()
    body = {"findings": [finding.to_json() for finding in findings]}
    remaining_effects = "; ".join(finding.message for finding in findings if not finding.holds)
    if all_hold(findings):
        record_step(active_run, RecordType.UNDO_DONE, step_id, body, exchanges)
    elif step_state.undo_checks < _MAX_UNDO_CHECKS and step_state.undo_sends <= _MAX_UNDO_SENDS:
        body["not_before"] = now_ms + max(_UNDO_CHECK_MS, action.spec.look_gap_ms)
        body["why"] = remaining_effects
        record_step(active_run, RecordType.UNDO_POLLED, step_id, body, exchanges)
    else:
        body["error"] = StepFailed(
            f"it still exists after the request to remove it: {remaining_effects}",
            hint=resume_hint(active_run.chain.run),
            code="DR-S005",
        ).to_json()
        record_step(active_run, RecordType.UNDO_REFUSED, step_id, body, exchanges)


def _may_check_undo_again(active_run: RunContext, step_id: str, error: DrError) -> bool:
    """Whether a failed check is repeated: while a role propagates, or for a limited outage."""
    if new_role_retry(active_run, step_id, error):
        return True
    if not _is_transient(error):
        return False
    _, step_state = active_run.step(step_id)
    if step_state.outage_since_ms is None:
        return True  # the outage has just begun
    return active_run.waited_ms(step_state.outage_since_ms) < UNREACHABLE_MS


def _record_undo_refused(
    active_run: RunContext,
    step_id: str,
    error: DrError,
    exchanges: list[Exchange],
    *,
    was_sent: bool = False,
) -> None:
    """Record why a step could not be undone.

    Parameters:
        was_sent: whether the undo was already sent; then only a person can have it sent again.

    Raises:
        JournalError: `error` is an error of the journal itself, which is raised and not recorded.
    """
    if isinstance(error, JournalError):
        raise error
    if was_sent:
        failure = error_body(error, active_run.chain.run)
        failure.pop("patience_ms", None)
        failure["transient"] = False
    else:
        failure = failure_body(active_run, step_id, error)
    record_step(active_run, RecordType.UNDO_REFUSED, step_id, {"error": failure}, exchanges)
