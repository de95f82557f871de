"""Compute the state of a run by folding its records: applying them one after another.

Nothing else is used, so every process that reads the records gets the same state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.engine.core.fold_step import NO_FAILURE, Changes, Renew, apply_to_step
from drengine.engine.core.lifecycle import (
    AFTER_OPENING,
    FOREIGN_JOURNAL_HINT,
    STEP_RECORD,
    TRIGGERS,
    next_run_status,
)
from drengine.engine.core.rollback import UNDO_ROWS, undone
from drengine.errors import JournalDamaged
from drengine.model.canonical import JsonObject
from drengine.model.fast_replace import changed, overwritten
from drengine.model.first_record import as_first_record
from drengine.model.kit_version import KIT_VERSION
from drengine.model.records import Draft, Head, Record
from drengine.model.records import RecordType as R
from drengine.model.run import (
    Effect,
    RunState,
    RunStatus,
    StepState,
    StepStatus,
    UndoStatus,
)
from drengine.model.runbook import RunClass
from drengine.model.unverified import UnverifiedMark, unverified_operator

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
