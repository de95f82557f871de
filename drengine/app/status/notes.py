"""Describe the notes that people wrote during a run, and the manual tasks that it leaves."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from drengine.app.status.checklist import DONE
from drengine.app.status.view import RunView
from drengine.journal.store import JournalStore
from drengine.model.incident import NOTED
from drengine.model.records import Record
from drengine.model.run import NEW_INVENTORY
from drengine.model.times import utc_seconds
from drengine.text import one_line, shorten

_MOST_NOTES: Final = 5
"""How many of the newest notes are shown; the report has all of them."""


def note_lines(view: RunView) -> list[str]:
    """Return the newest notes, a line each."""
    lines = [
        f"✎ {utc_seconds(note.body[NOTED])} {note_text(note)}" for note in view.notes[-_MOST_NOTES:]
    ]
    omitted = len(view.notes) - _MOST_NOTES
    if omitted <= 0:
        return lines
    plural = "s" if omitted > 1 else ""
    return [f"✎ {omitted} earlier note{plural}: see the report", *lines]


def note_text(note: Record) -> str:
    """Return the author and text of a note on one line, so that it can't imitate drengine."""
    file = " (with a file)" if "attached" in note.body else ""
    return f"{_note_author(note)}: {shorten(str(note.body['why']), 400)}{file}"


def _note_author(note: Record) -> str:
    """Return who wrote a note; without a signature, anyone may have given that name."""
    who = shorten(note.actor.rpartition(":")[2], 80)
    return who if "envelope" in note.body else f"{who} (not signed)"


def new_inventories(store: JournalStore, view: RunView) -> dict[str, str]:
    """Return the file of each inventory that a run took for the next recovery, by HSM."""
    paths = {}
    for step in view.steps:
        outputs = step.outputs
        if outputs.get(NEW_INVENTORY) and store.has_object(str(outputs["sha256"])):
            paths[str(outputs[NEW_INVENTORY])] = str(store.object_path(str(outputs["sha256"])))
    return paths


def inventory_lines(store: JournalStore, view: RunView) -> Iterator[str]:
    """Yield where the new inventories are stored."""
    for hsm, path in new_inventories(store, view).items():
        yield f"The new inventory of {hsm} is {path}"
        yield "drengine recover finds it there. Store a copy outside this machine and this region."


def lost_listener_lines(view: RunView) -> list[str]:
    """Return the lines that name the listeners that don't work now, also for an open run."""
    listeners = view.lost_listeners
    if not listeners:
        return []
    from drengine.evidence.report.outcome import listener_lines  # noqa: PLC0415 - slow, and rarely needed

    return [one_line(line) for line in listener_lines(listeners)]


def work_left_lines(view: RunView) -> list[str]:
    """Return a line for each manual task of the run, and one for the incident's other tasks."""
    done_notes = view.done_notes
    closing_reasons = closed_tasks(view)
    tasks = view.own_tasks
    lines = []
    for text in view.work_left:
        task = tasks.get(text)
        line = f"{task.id} {text}" if task else text
        if text not in closing_reasons:
            lines.append(f"○ {line}")
        elif task and task.closed_as != DONE:
            lines.append(f"→ {line} ({task.closed_as}: {closing_reasons[text]})")
        elif text in done_notes:
            lines.append(f"✓ {line} (done, {_note_author(done_notes[text])} says)")
        else:
            lines.append(f"✓ {line} (closed: {closing_reasons[text]})")
    if others := [task.id for task in view.open_tasks if view.root_run not in task.runs]:
        lines.append(f"Open tasks of the incident's other runs: {', '.join(others)}")
    return lines


def open_task_lines(view: RunView) -> list[str]:
    """Return the open tasks of the run's incident or, if there is none, of the run itself."""
    if view.checklist:
        return [f"○ {task.id} {task.text}" for task in view.open_tasks]
    done = view.done_notes
    return [f"○ {text}" for text in view.work_left if text not in done]


def closed_tasks(view: RunView) -> dict[str, str]:
    """Return the run's manual tasks that have left the checklist, each with the reason."""
    if not view.checklist:  # the run is no part of an incident
        return dict.fromkeys(view.done_notes, "")
    return {text: shorten(task.note, 200) for text, task in view.own_tasks.items() if task.is_done}


def notes_json(view: RunView) -> list[dict[str, Any]]:
    """Return all notes as JSON."""
    return [
        {
            "at_ms": note.body[NOTED],
            "actor": note.actor,
            "text": note.body["why"],
            "sha256": note.body.get("sha256"),
            "signed": "envelope" in note.body,
        }
        for note in view.notes
    ]
