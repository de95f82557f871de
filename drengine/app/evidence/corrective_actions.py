"""Open, list and change the corrective actions of a home, and its recoveries' manual tasks."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from typing import Any, Final

from drengine.app.home import Home
from drengine.app.status.checklist import CLOSED, PREFIX, Task
from drengine.app.status.closures import RECORD, kit_of_run
from drengine.app.status.view import read_run
from drengine.errors import InputError, JournalDamaged
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.corrective_actions_store import (
    change_action,
    change_task,
    find_action,
    is_overdue,
    open_action,
    read_actions,
    review_run,
)
from drengine.evidence.facts.corrective_actions import real_deviations
from drengine.evidence.facts.purpose import RECOVERY_MARKS
from drengine.evidence.text import split_task
from drengine.model.findings import counted
from drengine.model.ids import RunId
from drengine.model.known import SignedEstate
from drengine.model.times import utc_text
from drengine.shell import command

_LONGEST_ROLE: Final = 60
"""A task begins with who does it and a colon; a longer beginning is a sentence."""

SignClosure = Callable[[SignedEstate, Mapping[str, Any], str], str]
"""Takes a run's kit, a task and the note; has an operator sign, and returns the record's name."""


@dataclass(frozen=True, slots=True)
class NewAction:
    """A corrective action to open; `due` is a date such as 2027-01-31, or empty.

    Raises:
        InputError: the title or owner is blank, or `due` is not a date.
    """

    title: str
    owner: str
    due: str = ""
    lesson: str = ""

    def __post_init__(self) -> None:
        if not (self.title.strip() and self.owner.strip()):
            raise InputError("a corrective action needs a title and an owner; nothing was opened")
        if self.due and not _is_date(self.due):
            raise InputError(
                f"--due {self.due!r} is not a date such as 2027-01-31; nothing was opened"
            )


def list_actions(home: Home, *, include_closed: bool = False) -> list[dict[str, Any]]:
    """Return the corrective actions and the recoveries' manual tasks, each with `overdue`."""
    today = _now(home)[:10]
    return [
        {**row, "overdue": is_overdue(row, today)}
        for row in (*read_actions(home.folder), *_manual_tasks(home))
        if include_closed or row["status"] != "closed"
    ]


def get_action(home: Home, name: str) -> dict[str, Any]:
    """Return one corrective action or manual task with its history."""
    if name.upper().startswith(PREFIX):
        return find_action(_manual_tasks(home), name, "manual task")
    return find_action(read_actions(home.folder), name)


def _manual_tasks(home: Home) -> list[dict[str, Any]]:
    """Return the checklists of all recoveries, with the members of a corrective action."""
    if not home.has_runs():
        return []
    rows: dict[str, dict[str, Any]] = {}
    with home.open(only_reads=True) as store:
        seen: set[str] = set()
        for run in store.runs_beginning_with(*RECOVERY_MARKS, with_routine=False):
            with suppress(JournalDamaged):  # `status` reports it; it must not hide other tasks
                tasks = () if run in seen else read_run(store, run).checklist
                seen.update(each for task in tasks for each in task.runs)
                rows |= {task.id: _task_row(task) for task in tasks}
    return list(rows.values())


def _task_row(task: Task) -> dict[str, Any]:
    words, how = split_task(task.text)
    who, _, what = words.partition(": ")
    if not what or len(who) > _LONGEST_ROLE:
        who, what = "operator", words
    return {
        "id": task.id,
        "title": what.removesuffix(":"),
        "owner": who,
        "due": "",
        "run": task.runs[-1],
        "lesson": "",
        "command": how,
        "status": task.status,
        "note": task.note,
        "history": list(task.history),
    }


def add_action(home: Home, action: NewAction, run: RunId | None = None) -> dict[str, Any]:
    """Open a corrective action for a problem, which may have been found in `run`."""
    fields = {
        "title": action.title,
        "owner": action.owner,
        "due": action.due,
        "run": run or "",
        "lesson": action.lesson,
    }
    return open_action(home.folder, fields, _now(home))


def set_statuses(
    home: Home, names: Sequence[str], status: str, note: str, sign: SignClosure
) -> list[dict[str, Any]]:
    """Change the status of several actions or tasks; if one is refused, none is changed."""
    rows = {row["id"]: row for row in (get_action(home, name) for name in names)}
    for name, row in rows.items():
        if row["status"] == status and len(rows) > 1:
            raise InputError(f"{name} is {status} already; nothing was changed")
    return [set_status(home, name, status, note, sign) for name in rows]


def set_status(home: Home, name: str, status: str, note: str, sign: SignClosure) -> dict[str, Any]:
    """Change the status of a corrective action; `note` gives the reason for its history."""
    if not note.strip():
        raise InputError("--note must say why; nothing was changed")
    if not name.startswith(PREFIX):
        return change_action(home.folder, name, status, note, _now(home))
    row = get_action(home, name)
    if row["status"] == status:
        raise InputError(f"{name} is {status} already; nothing was changed")
    change = {"at": _now(home), "status": status, "note": note}
    with home.open(only_reads=True) as store:
        kit = kit_of_run(store, row["run"])
    if kit.id and status == CLOSED:
        change[RECORD] = sign(kit, row, note)
    change_task(home.folder, {member: row[member] for member in ("id", "title", "run")}, change)
    return get_action(home, name)


def record_no_action(home: Home, run: RunId, by: str, note: str) -> dict[str, Any]:
    """Record that a run was reviewed and needs no corrective action.

    Raises:
        InputError: `by` or `note` is blank, the run has not ended, or it has deviations.
    """
    if not (by.strip() and note.strip()):
        raise InputError(
            "--by and --note must say who reviewed the run, and what; nothing was recorded"
        )
    with home.open() as store:
        facts = read_sources(store, run).facts()
    if not facts.runs[0].finished:
        raise InputError(f"run {run} is {facts.status}: review it after it has ended")
    if count := real_deviations(facts):
        raise InputError(
            f"run {run} has {counted(count, 'deviation')}; nothing was recorded",
            hint=command('drengine actions add "…" --owner NAME --run {}', run),
        )
    return review_run(home.folder, run, by, note, _now(home))


def _is_date(text: str) -> bool:
    try:
        return date.fromisoformat(text).isoformat() == text
    except ValueError:
        return False


def _now(home: Home) -> str:
    return utc_text(home.clock().now_ms())
