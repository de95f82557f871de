"""Name what a run has written off, and describe its return. Pure.

A *subject* is the name of an HSM, or the resource id of a primary instance. Only one that was
silent when its loss was declared can return.
"""

from collections.abc import Collection, Iterable
from typing import Any, Final

from drengine.common.text import format_names
from drengine.engine.state.records import Record, RecordType
from drengine.engine.state.run import RunState
from drengine.runbook.types.findings import Finding, warn
from drengine.runbook.types.runbook import Step

_RULE: Final = "returned"
_FACTS_OF_A_LOSS: Final = frozenset({"source-hsm", "lost-region"})


def declares_loss(step: Step) -> bool:
    """Whether a step is a *declaring gate*: one at which people decide that something is lost."""
    return step.gate is not None and not _FACTS_OF_A_LOSS.isdisjoint(step.gate.facts)


def approves_data_loss(step: Step) -> bool:
    """Whether a step is the gate of a forced failover."""
    return step.gate is not None and "data-loss" in step.gate.rules


def is_instance(subject: str) -> bool:
    """Whether a subject is a primary instance, and not an HSM."""
    return subject.startswith("/")


def _name_subjects(subjects: Collection[str], role: str = "primary instance") -> str:
    """Return the subjects' names, followed by "responds" or "respond"."""
    names = [
        f"the {role} {subject.rpartition('/')[2]}" if is_instance(subject) else subject
        for subject in sorted(subjects, key=lambda subject: (is_instance(subject), subject))
    ]
    if len(names) == 1:
        return f"{names[0]} responds"
    return f"{names[0]} and {format_names(names[1:])} respond"


def describe_return(subjects: Collection[str]) -> str:
    """Return the clause that says what has returned."""
    return f"{_name_subjects(subjects)} again"


def describe_late_return(subjects: Collection[str]) -> str:
    """Return that clause for a recovery that has ended, so that its groups have new primaries."""
    return f"{_name_subjects(subjects, 'former primary')} again"


def warn_of_return(subjects: Collection[str]) -> Finding:
    """Return the warning that every gate shows after a return."""
    advice = "Approve only if the recovery should continue. To go back, run: drengine recover"
    if any(map(is_instance, subjects)):
        advice = (
            "This run doesn't switch that primary, so its failover group may end up on two HSMs, or"
            f" with two primaries. {advice}"
        )
    return warn(_RULE, f"written off by this run, but {describe_return(subjects)}", advice)


def warn_of_response(subjects: Collection[str]) -> Finding:
    """Return the warning about subjects that already respond when their loss is declared."""
    text = f"written off by this plan, but {_name_subjects(subjects)} now"
    return warn(_RULE, text, "Approve only if that is expected.")


def shows_return(record: Record) -> bool:
    """Whether a record voids a declaring gate for a return, or asks it again with one."""
    body: Any = record.body
    if record.type is RecordType.GATE_REQUESTED:
        return "returned" in body.get("context", {}).get("written_off", {})
    return record.type is RecordType.GATE_VOIDED and "returned" in body


def list_silent(states: Iterable[RunState]) -> set[str]:
    """Return the subjects that were silent when these runs declared them lost."""
    return {
        subject
        for state in states
        for step in state.steps.values()
        for subject in step.silent or ()
    }


def list_returned(states: Iterable[RunState]) -> set[str]:
    """Return the subjects whose return these runs have noticed."""
    return {
        subject for state in states for step in state.steps.values() for subject in step.returned
    }


def list_noted_returns(states: Iterable[RunState]) -> set[str]:
    """Return the subjects that have responded, although no gate has been voided for that yet."""
    gates = (step for state in states for step in state.steps.values())
    return {subject for gate in gates for subject in {*gate.noted_returns} - {*gate.returned}}


def has_hsm_returned(states: Iterable[RunState]) -> bool:
    """Whether these runs have noticed the return of their written-off HSM."""
    return not all(map(is_instance, list_returned(states)))
