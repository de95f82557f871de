"""Say what a run was about and what its steps read back, whatever its runbook is for."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from drengine.evidence.facts.json_fields import mapping, objects, text
from drengine.evidence.facts.proofs import CONSUMERS
from drengine.evidence.facts.verdict import NOTHING_RECOVERED
from drengine.model.catalogue import WORK_ACTION
from drengine.model.facts import EvidenceFacts, StepFacts
from drengine.model.incident import NoteFacts, done_text
from drengine.model.known_inputs import as_names
from drengine.model.listeners import listeners_first

_NAME: Final = re.compile(r"(?!.{8}-.{4}-.{4}-)[A-Za-z][\w-]{0,126}")
"""The inputs that name something in Azure: no number, no time, no id of an application."""


@dataclass(frozen=True, slots=True)
class Result:
    """What one step read back at its end; `item` is the instance or group of a child run."""

    title: str
    item: str
    text: str


def recovers(facts: EvidenceFacts) -> bool:
    """Whether the runbook recovers something, as far as the criteria say."""
    return all(each.detail != NOTHING_RECOVERED for each in facts.criteria)


def subject_of(facts: EvidenceFacts) -> str:
    """Return what the plan's inputs name, such as `HSM contoso-hsm, key sqlmi-tde`."""
    named: dict[str, str] = {}
    for name, value in sorted(facts.inputs.items()):
        if isinstance(value, str) and _NAME.fullmatch(value):
            named.setdefault(value, name.replace("_", " ").replace("hsm", "HSM"))
    return ", ".join(f"{name} {value}" for value, name in named.items())


def results_of(facts: EvidenceFacts) -> tuple[Result, ...]:
    """Return what each action read back, those of the run itself before those of its children."""
    runs = sorted(facts.runs, key=lambda run: run.run != facts.run)
    found = ((run, step, _read_back(step)) for run in runs for step in run.steps)
    return tuple(Result(step.title, run.item, read) for run, step, read in found if read)


def shown_of(facts: EvidenceFacts) -> dict[str, object]:
    """Return what was shown to those who approved, by the name of the observation."""
    return {name: value for gate in facts.gates for name, value in gate.facts.items()}


@dataclass(frozen=True, slots=True)
class ConsumerRow:
    """What happened to a user of a key that is not a SQL Managed Instance."""

    name: str
    kind: str
    is_switched: bool
    text: str


def consumers_of(facts: EvidenceFacts) -> tuple[ConsumerRow, ...]:
    """Return every consumer that the approvers were shown, those that are not switched first."""
    planned = mapping(shown_of(facts).get("planned-consumers"))
    proved = {
        run.item: (found.severity == "ok", found.message)
        for run in facts.runs
        for step in run.steps
        if step.action == CONSUMERS and step.status == "succeeded"
        for found in step.findings
        if found.rule == "consumer"
    }
    rows = [
        ConsumerRow(name, text(one.get("kind")), *proved.get(name, (False, "it was not proved")))
        for one in objects(planned.get("switched"))
        for name in (text(one.get("name")),)
    ]
    rows += [
        ConsumerRow(
            text(one.get("name")),
            text(one.get("kind")),
            is_switched=False,
            text=f"left for people; {text(one.get('why'))}",
        )
        for one in objects(planned.get("people"))
    ]
    return tuple(sorted(rows, key=lambda row: row.is_switched))


def work_of(facts: EvidenceFacts) -> tuple[tuple[str, NoteFacts | None], ...]:
    """Return the work for people, what is open first, each with the note that ticks it off."""
    last = {note.words.partition("\n")[0]: note for note in facts.notes}
    tasks = listeners_first(facts.work_left, facts.lost_listeners)
    found = ((work, last.get(done_text(work))) for work in tasks)
    return tuple(sorted(found, key=lambda each: each[1] is not None))


def left_out(facts: EvidenceFacts) -> tuple[str, ...]:
    """Return what people gave up in a run that continued: instances, and groups of them."""
    cancelled = [each.item for each in facts.runs if each.item and each.status == "cancelled"]
    lost = as_names(facts.inputs.get("written_off_instances"))
    return (*cancelled, *(name.rpartition("/")[2] for name in lost), *facts.without_partner)


def forced_failovers(facts: EvidenceFacts) -> list[str]:
    """Name the groups that were to fail over without their old primary, and so lose data."""
    failovers = objects(shown_of(facts).get("failovers"))
    return [text(failover["group"]) for failover in failovers if failover.get("data_loss")]


def inaccessible_databases(facts: EvidenceFacts) -> list[str]:
    """Name the databases that were inaccessible when they were last seen."""
    return sorted(name for name, status in last_statuses(facts).items() if status == "Inaccessible")


def last_statuses(facts: EvidenceFacts) -> dict[str, str]:
    """Return `instance/database` -> the status in which it was last seen."""
    return {f"{look.instance}/{look.name}": look.status for look in facts.database_looks}


def found_by(facts: EvidenceFacts, action: str) -> str:
    """Return what a step of this action read; empty if the run has none that succeeded."""
    steps = (step for step in facts.steps if step.action == action)
    return next(filter(None, map(_read_back, steps)), "")


def _read_back(step: StepFacts) -> str:
    """Return what the action itself found; the findings of its guards come after."""
    if step.status != "succeeded" or step.undone or step.not_needed or step.action == WORK_ACTION:
        return ""
    after = (each.message for each in step.findings if each.stage == "after")
    return next(after, "") if step.kind == "action" else ""
