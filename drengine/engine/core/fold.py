"""Compute the state of a run by folding its records: applying them one after another.

Nothing else is used, so every process that reads the records gets the same state.

Compute the state of a step after a record that names it; `fold` does so for the run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final, Protocol, TypeVar

from drengine.engine.core.lifecycle import (
    AFTER_OPENING,
    FOREIGN_JOURNAL_HINT,
    STEP_RECORD,
    TRIGGERS,
    next_run_status,
    next_step_status,
)
from drengine.engine.core.rollback import UNDO_ROWS, undone
from drengine.errors import JournalDamaged
from drengine.model.canonical import JsonObject
from drengine.model.cloud import Operation
from drengine.model.fast_replace import changed, overwritten
from drengine.model.findings import warnings_of
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId
from drengine.model.kit_version import KIT_VERSION
from drengine.model.records import Draft, Head, Record
from drengine.model.records import RecordType as R
from drengine.model.run import (
    AbsentBy,
    ChildState,
    Effect,
    GateState,
    RunState,
    RunStatus,
    StepState,
    StepStatus,
    UndoStatus,
)
from drengine.model.runbook import RunClass
from drengine.model.unverified import SECOND_PERSON, UnverifiedMark, unverified_operator

Changes = dict[str, Any]
StepChange = Callable[[StepState, Mapping[str, Any], Record], Changes]
T = TypeVar("T")

NO_FAILURE: Final[Changes] = {
    "failures": 0,
    "outage_since_ms": None,
    "outages": StepState("").outages,
    "lost_sends": 0,
}

_OUTAGE_ENDED: Final[Changes] = {"outage_since_ms": None}
"""The service responds again, and the step waits for something else: that time is no outage."""


class Renew(Protocol):
    """Applies changes to a frozen value: to a copy, or in place if no one else holds the value."""

    def __call__(self, value: T, changes: Mapping[str, Any], /) -> T:
        """Return the changed value."""


def apply_to_step(step: StepState, record: Record, renew: Renew) -> StepState:
    """Return a step after one record that moves it through its lifecycle."""
    body: Mapping[str, Any] = record.body
    status = next_step_status(record.type, step.status, step=step.id, seq=record.seq)
    changes: dict[str, Any] = {
        "status": status,
        "not_before_ms": body.get("not_before", 0),
        "recorded_ms": record.at_ms,
    }
    if status is not step.status:
        changes["entered_ms"] = record.at_ms
    if (effect := _EFFECTS.get(record.type)) is not None:
        changes["effect"] = effect
    if change := _STEP_CHANGES.get(record.type):
        changes.update(change(step, body, record))
    return renew(step, changes)


def _first_began(step: StepState, record: Record) -> int:
    return record.at_ms if step.began_ms is None else step.began_ms


def _begun(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        "attempt": body["attempt"],
        "reopened": False,
        "error": None,
        "detail": "",
        "began_ms": _first_began(step, record),
    }


def _intent(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        "sends": step.sends + 1,
        "intent_at_ms": record.at_ms,
        "before": body.get("before", {}),
        "quiet_from_ms": record.at_ms,
        "in_doubt_since_ms": None,
        "looks": 0,
        "absent_by": AbsentBy.NO_ONE,
    }


def _operation(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del step, record
    operation = Operation.from_json(body["operation"])
    return {"operation": operation, "in_doubt_since_ms": None, "polls": 0}


def _lost(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        "in_doubt_since_ms": record.at_ms,
        "quiet_from_ms": step.quiet_from_ms or record.at_ms,
        "looks": 0,
        "detail": str(body.get("why", "")),
        "reopened": False,
    }


def _answer_lost(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    changes = _lost(step, body, record)
    return {**changes, **_outputs(step, body, record), "lost_why": changes["detail"]}


def _doubt_cleared(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del body, record
    return {"lost_sends": step.lost_sends + 1}


def _absent(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del record
    return {"looks": step.looks + 1, "detail": str(body.get("why", ""))}


def _outputs(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    # An outage before a successful operation is over; a later one gets its own time limit.
    over = step.outages_after({}, 0) if record.type is R.OPERATION_SUCCEEDED else {}
    return {"outputs": {**step.outputs, **body.get("outputs", {})}, **over}


def _part_done(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        **_outputs(step, body, record),
        "operation": None,
        "in_doubt_since_ms": None,
        "last_code": "",
        **NO_FAILURE,
    }


def _polled(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del record
    return {
        "polls": body.get("polls", step.polls),
        "detail": body.get("detail", ""),
        "unread_until_ms": body.get("unread_until", 0),
    }


def _failed(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    error = body.get("error") or {}
    timed = "patience_ms" in error
    # A step that a resume reopened has used that chance, even if it failed before it started.
    return {
        **_outputs(step, body, record),
        "error": error,
        # A failed gate can fail again without changing status; the next attempt counts from now.
        "entered_ms": record.at_ms,
        "failures": step.failures + (not timed),
        **step.outages_after(error, record.at_ms),
        "lost_sends": 0 if timed else step.lost_sends,
        "last_code": str(error.get("service_code", "")),
        "reopened": False,
    }


def _unknown(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {**_failed(step, body, record), "unknown_seq": record.seq}


def _reported_absent(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del step, body, record
    return {"absent_by": AbsentBy.PERSON}


def _reported_found(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {**_outputs(step, body, record), "effect": _effect_after_report(step)}


def _effect_after_report(step: StepState) -> Effect:
    """Return the effect after a person's report; only reading it back ends a request in flight."""
    return Effect.IN_FLIGHT if step.effect is Effect.IN_FLIGHT else Effect.TOOK_EFFECT


def _answer_refused(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    changes = _failed(step, body, record)
    return {**changes, "absent_by": AbsentBy.SERVICE, "refused": step.refused + 1}


def _succeeded(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        **_outputs(step, body, record),
        "effect": Effect.TOOK_EFFECT if step.effect is Effect.IN_FLIGHT else step.effect,
        "ended_ms": record.at_ms,
        "began_ms": _first_began(step, record),
        "error": None,
        "reopened": False,
        **NO_FAILURE,
    }


def _gate_requested(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    gate = GateState(record.seq, body["digest"], body["facts"], sha256=record.sha256)
    roles = tuple(str(role) for role in body.get("roles", ()))
    if operator := unverified_operator(body):
        needs_second = body.get(SECOND_PERSON) is True
        gate = replace(gate, unverified_keyid=operator.keyid, needs_second_person=needs_second)
    return {
        "gate": replace(gate, roles=roles, warnings=warnings_of(body)),
        "began_ms": _first_began(step, record),
        "reopened": False,
        "error": None,
    }


def _gate_approved(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    gate = step.gate
    if gate is None or body["request_seq"] != gate.seq or record.actor in gate.approvers:
        return {}
    ends = [ms for ms in (gate.expires_ms, body.get("expires")) if ms is not None]
    approved = replace(
        gate,
        approvers=(*gate.approvers, record.actor),
        signers=gate.signers | {str(body.get("signer", ""))},
        expires_ms=min(ends, default=None),
        break_glass=gate.break_glass or body.get("break_glass") is True,
    )
    if gate.needs_second_person and gate.roles and body.get("role") not in gate.roles:
        approved = replace(approved, has_second_person=True)
    return {"gate": approved}


def _marked(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        "effect": _effect_after_report(step),
        "marked_by": record.actor,
        "marked_evidence": str(body["evidence"]),
        "began_ms": _first_began(step, record),
        "reopened": False,
    }


def _why(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del step, record
    return {"detail": str(body.get("why", ""))}


def _probe_busy(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    # In doubt, this record also stands for a probe that failed.
    if step.status is StepStatus.IN_DOUBT:
        return _why(step, body, record)
    return {**_why(step, body, record), **_OUTAGE_ENDED}


def _verify_missed(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del step, record
    could_read = "could_not_read" not in body.get("evidence", {})
    return _OUTAGE_ENDED if could_read else {}


def _gate_voided(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {**_why(step, body, record), "gate": None, "outputs": {}}


def _delivery_requested(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    return {
        "ask": str(body.get("ask", "")),
        "expects": body["expects"],
        "request_seq": record.seq,
        "began_ms": _first_began(step, record),
        "reopened": False,
    }


def _child_started(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    child = ChildState(RunId(body["run"]), body["item"], record.at_ms)
    return {"children": {**step.children, body["name"]: child}}


def _child_finished(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    del record
    child = replace(
        step.children[body["name"]],
        status=RunStatus(body["status"]),
        head=Head(body["seq"], body["sha256"]),
    )
    return {"children": {**step.children, body["name"]: child}}


_BLANK: Final = StepState("")


def _generation_ended(step: StepState, body: Mapping[str, Any], record: Record) -> Changes:
    """Reset a step, except for what may have had an effect and when the step first began."""
    return {
        **_why(step, body, record),
        "generation": step.generation + 1,
        "attempt": 0,
        **NO_FAILURE,
        "reopened": False,
        "intent_at_ms": None,
        "before": _BLANK.before,
        "quiet_from_ms": 0,
        "unknown_seq": -1,
        "absent_by": AbsentBy.NO_ONE,
        "in_doubt_since_ms": None,
        "looks": 0,
        "ended_ms": None,
        "outputs": _BLANK.outputs,
        "operation": None,
        "polls": 0,
        "error": None,
        "last_code": "",
        "gate": None,
        "request_seq": -1,
        "marked_by": "",
        "marked_evidence": "",
        "expects": _BLANK.expects,
        "attested": (),
        "attested_of": 0,
        "transcripts": _BLANK.transcripts,
        "children": _BLANK.children,
    }


_STEP_CHANGES: Final[Mapping[R, StepChange]] = {
    R.STEP_BEGUN: _begun,
    R.STEP_SKIPPED: _outputs,
    R.INTENT: _intent,
    R.ANSWER_OPERATION: _operation,
    R.PROBE_IN_PROGRESS: _operation,
    R.ANSWER_DONE: _outputs,
    R.PROBE_PRESENT: _outputs,
    R.OPERATION_SUCCEEDED: _outputs,
    R.OUTCOME_FOUND: _reported_found,
    R.PART_DONE: _part_done,
    R.ANSWER_LOST: _answer_lost,
    R.DOUBT_CLEARED: _doubt_cleared,
    R.OPERATION_LOST: _lost,
    R.DOUBT_RAISED: _lost,
    R.PROBE_ABSENT: _absent,
    R.OPERATION_POLLED: _polled,
    R.ANSWER_REFUSED: _answer_refused,
    R.OPERATION_FAILED: _failed,
    R.STEP_FAILED: _failed,
    R.GUARDS_REFUSED: _failed,
    R.PROBE_UNDECIDABLE: _failed,
    R.OUTCOME_UNKNOWN: _unknown,
    R.OUTCOME_ABSENT: _reported_absent,
    R.GATE_REJECTED: _failed,
    R.STEP_SUCCEEDED: _succeeded,
    R.DELIVERY_ACCEPTED: _succeeded,
    R.GATE_REQUESTED: _gate_requested,
    R.GATE_APPROVED: _gate_approved,
    R.GATE_VOIDED: _gate_voided,
    R.STEP_HELD: _why,
    R.STEP_MARKED: _marked,
    R.STEP_ATTESTED: _succeeded,
    R.PROBE_BUSY: _probe_busy,
    R.VERIFY_MISSED: _verify_missed,
    R.DELIVERY_REQUESTED: _delivery_requested,
    R.CHILD_STARTED: _child_started,
    R.CHILD_FINISHED: _child_finished,
    R.GENERATION_ENDED: _generation_ended,
}


_EFFECTS: Final[Mapping[R, Effect]] = {
    R.INTENT: Effect.IN_FLIGHT,
    R.PROBE_IN_PROGRESS: Effect.IN_FLIGHT,
    R.ANSWER_DONE: Effect.TOOK_EFFECT,
    R.OPERATION_SUCCEEDED: Effect.TOOK_EFFECT,
    R.PROBE_PRESENT: Effect.TOOK_EFFECT,
    R.ANSWER_REFUSED: Effect.NONE,
    R.OPERATION_FAILED: Effect.NONE,
    R.OUTCOME_ABSENT: Effect.NONE,
    R.DOUBT_CLEARED: Effect.NONE,
    R.PART_DONE: Effect.NONE,
    R.GENERATION_ENDED: Effect.NONE,
}


_DEVIATIONS: Final = 10
_QUOTED: Final = 200
RunChange = Callable[[RunState, Mapping[str, Any], Record], Changes]


def _attached(step: StepState, body: Mapping[str, Any]) -> Changes:
    facts = body.get("facts", {})
    if body["attached"] == "ceremony_attestation":
        pair = (str(facts["request"]), str(facts["custodian"]))
        # The newest ceremony must stay last, so a repeated attestation keeps its old position.
        attested = step.attested if pair in step.attested else (*step.attested, pair)
        return {"attested": attested, "attested_of": int(facts["required"])}
    if body["attached"] == "ceremony_transcript" and facts.get("blob"):
        return {
            "transcripts": {
                **step.transcripts,
                str(facts["blob"]): _transcript_summary(facts, body),
            }
        }
    return {}


def _transcript_summary(facts: Mapping[str, Any], body: Mapping[str, Any]) -> JsonObject:
    """Return the summary of a ceremony's transcript that an approver of the file is shown."""
    deviations = [str(text) for text in facts.get("deviations", ())]
    return {
        "form": str(facts["form"]),
        "transcript": str(body.get("sha256", "")),
        "required": facts.get("required", 0),
        "custodians": list(facts.get("custodians", ())),
        "signed": list(facts.get("signed", ())),
        "deviations": [text[:_QUOTED] for text in deviations[:_DEVIATIONS]],
        "deviation_count": len(deviations),
    }


def _handed_over(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    del state, record
    return {"handed_to": str(body["to"])}


def _imported(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    del body
    moves = int(state.holder.partition(".")[0]) + 1
    return {"handed_to": "", "holder": f"{moves}.{record.sha256[:12]}", "marked_ms": None}


def _noted(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    if "begun_by" in body:
        return {"begun_by": state.begun_by.union(body["begun_by"])}
    if KIT_VERSION in body:
        number = int(body[KIT_VERSION]["number"])
        return {"kit_version": number, "revoked_keys": frozenset(body["revoked_keys"])}
    if "holder" in body:
        return {"marked_ms": record.at_ms}
    step = state.steps.get(str(body.get("step")))
    if step is None or "attached" not in body:
        return {}
    return {"steps": {**state.steps, step.id: replace(step, **_attached(step, body))}}


def _opened(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    new = not state.is_left
    steps = {name: _reopened(step, record.at_ms, new) for name, step in state.steps.items()}
    return {
        "steps": steps,
        "status": next_run_status(record.type, state),
        "openings": state.openings + 1,
        "opened_ms": record.at_ms if new else state.opened_ms,
        "is_left": False,
        "acts_as": state.acts_as if state.openings else str(body.get("acts_as", "")),
        "begun_by": state.begun_by.union(body.get("begun_by", ())),
        "copies_to": str(body.get("copies_to", "")),
        "cut_off": state.openings > 0 and state.status is RunStatus.RUNNING,
        "unverified_marks": state.unverified_marks + _marks_in(record, state.holder),
    }


def _marks_in(record: Record, holder: str) -> tuple[UnverifiedMark, ...]:
    operator = unverified_operator(record.body)
    return (UnverifiedMark(operator, record.seq, holder),) if operator else ()


def _reopened(step: StepState, at_ms: int, is_new: bool) -> StepState:
    """Return a step after a process has opened the run.

    Failed and refused steps may start again, unless the process only continues for a worker that
    left the run.
    """
    quiet = {"quiet_from_ms": at_ms} if step.effect is not Effect.NONE else {}
    stuck = step.status in (StepStatus.FAILED, StepStatus.REFUSED)
    if stuck or step.undo is UndoStatus.REFUSED:
        reset = {**quiet, "reopened": True, **NO_FAILURE}
        return changed(step, reset) if is_new else step
    status = AFTER_OPENING.get(step.status, step.status)
    if status is step.status and not (step.not_before_ms or quiet or step.looks):
        return step
    # The checks of another process were timed by another clock, so they don't count.
    looks = {"looks": 0} if step.status is StepStatus.IN_DOUBT else {}
    return changed(step, {**quiet, **looks, "status": status, "not_before_ms": 0})


def _status_changed(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    status = next_run_status(record.type, state)
    finished = record.at_ms if status.is_over else state.finished_ms
    reasons = tuple(str(reason) for reason in body.get("for", ()))
    changes = {"status": status, "waiting_for": reasons, "finished_ms": finished}
    if "until" in body:
        changes["is_left"] = True
    return changes


def _paused(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    return {**_status_changed(state, body, record), "paused": True}


def _rolls_back(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    """Start a rollback, and reopen stuck steps: nothing is undone while it may be in progress."""
    steps = {
        name: changed(step, {"reopened": True})
        if step.status in (StepStatus.FAILED, StepStatus.REFUSED)
        else step
        for name, step in state.steps.items()
    }
    changes = _status_changed(state, body, record)
    return {**changes, "steps": steps, "rolling_back": True, "paused": False}


def _continued(state: RunState, body: Mapping[str, Any], record: Record) -> Changes:
    return {**_status_changed(state, body, record), "paused": False}


RUN_CHANGES: Final[Mapping[R, RunChange]] = {
    R.NOTE: _noted,
    R.RUN_OPENED: _opened,
    R.RUN_HANDED_OVER: _handed_over,
    R.RUN_IMPORTED: _imported,
    R.RUN_WAITING: _status_changed,
    R.RUN_STOPPED: _status_changed,
    R.RUN_PAUSED: _paused,
    R.RUN_CONTINUED: _continued,
    R.RUN_CANCELLED: _status_changed,
    R.RUN_FINISHED: _status_changed,
    R.RUN_ROLLBACK: _rolls_back,
    R.RUN_ROLLED_BACK: _status_changed,
}


def fold(records: Iterable[Record]) -> RunState:
    """Return the state after `records`, which start with record 0.

    Raises:
        JournalDamaged: the first record is not `run.created`, the lifecycle does not allow a
            record, or a record lacks a field that its type requires.
    """
    state: RunState | None = None
    for record in records:
        # Only this loop sees the intermediate states, so they are changed in place.
        state = fold_one(state, record, overwritten)
    if state is None:
        raise JournalDamaged("the journal has no record 0", hint=FOREIGN_JOURNAL_HINT)
    return state


def fold_one(state: RunState | None, record: Record, renew: Renew = changed) -> RunState:
    """Return the state after one more record; `state` is None before record 0."""
    try:
        return begin(record) if state is None else apply(state, record, renew)
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        # The hashes are valid, so the record was written like this: anyone can recompute hashes.
        raise JournalDamaged(
            f"record {record.seq} of {record.run} does not hold what a `{record.type}` holds: "
            f"{type(error).__name__} {str(error)[:80]}",
            hint=FOREIGN_JOURNAL_HINT,
        ) from error


def begin(record: Record) -> RunState:
    """Return the state after record 0."""
    if record.type is not R.RUN_CREATED or record.seq != 0:
        found = f"record {record.seq} is `{record.type}`, expected `run.created`"
        raise JournalDamaged(found, hint=FOREIGN_JOURNAL_HINT)
    body = as_first_record(record)
    # Record 0 is unique to this home, so the same plan started elsewhere has another holder.
    holder = f"0.{record.sha256[:12]}"
    return RunState(
        run=record.run,
        run_class=RunClass(body["class"]),
        first_record=body,
        head=Head(record.seq, record.sha256),
        status=RunStatus.RUNNING,
        steps={step: StepState(step, entered_ms=record.at_ms) for step in body["steps"]},
        created_ms=record.at_ms,
        holder=holder,
        unverified_marks=_marks_in(record, holder),
    )


def apply(state: RunState, record: Record, renew: Renew = changed) -> RunState:
    """Return the state after one more record.

    A step record changes only the step that it names, or the steps of one group. The id of a
    recorded signal is remembered, so that the same signal is not applied again.
    """
    body: Mapping[str, Any] = record.body
    changes: dict[str, Any] = {"head": Head(record.seq, record.sha256)}
    if signal := body.get("signal"):
        changes["signals"] = state.signals | {signal}
    if record.type in TRIGGERS:
        names = body["steps"] if record.type is R.GENERATION_ENDED else [body["step"]]
        changes["steps"] = dict(state.steps)
        for name in names:
            changes["steps"][name] = apply_to_step(_step(state, name, record), record, renew)
        if (status := next_run_status(STEP_RECORD, state)) is not state.status:
            changes["status"] = status
    elif record.type in UNDO_ROWS:
        step = _step(state, body["step"], record)
        changes["steps"] = {**state.steps, step.id: undone(step, record)}
    elif change := RUN_CHANGES.get(record.type):
        changes.update(change(state, body, record))
    return renew(state, changes)


def preview(state: RunState, written: Draft) -> RunState:
    """Return the state after a record that is not in the journal yet."""
    record = Record(
        seq=state.head.seq + 1,
        run=state.run,
        type=written.type,
        actor=written.actor,
        body=written.body,
        at_ms=written.at_ms,
        mono_ms=written.mono_ms,
        wall_ms=written.wall_ms,
        prev=state.head.sha256,
        sha256="",
    )
    return apply(state, record)


def _step(state: RunState, name: str, record: Record) -> StepState:
    if name not in state.steps:
        found = f"record {record.seq} names step {name!r}, which the run has not"
        raise JournalDamaged(found, hint=FOREIGN_JOURNAL_HINT)
    return state.steps[name]
