"""Decide whether the closure of a manual task counts: with a kit, a current operator must sign it.

This reads only this machine's copy of the kit, whose versions were verified when they were stored.
A closure takes a task off the list. No verdict, finding or step depends on it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from drengine.app.home import kit_copy_folder
from drengine.app.status.checklist import CLOSED, IN_PROGRESS
from drengine.app.status.planned import UNREADABLE
from drengine.evidence.facts.json_fields import objects
from drengine.journal.store import JournalStore
from drengine.kit.chain import Chain
from drengine.kit.records import verify_record
from drengine.kit.version import OPERATOR, read_version
from drengine.model.canonical import JsonObject
from drengine.model.ids import RunId
from drengine.model.known import SignedEstate
from drengine.model.records import Record
from drengine.shell import command
from drengine.trust.approval import read_approval

CLOSURES: Final = "closures"
"""The kit's folder of signed closures."""

RECORD: Final = "record"
"""The member of a change in a task's history that names its signed record."""

_ANY_TIME_MS: Final = 10**14


def closure_body(task: Mapping[str, Any], note: str) -> JsonObject:
    """Return what an operator signs to close a task."""
    return {"task": task["id"], "run": task["run"], "note": note}


def kit_of_run(store: JournalStore, run: RunId) -> SignedEstate:
    """Return the kit with which a run was planned; its id is empty if there was none."""
    with suppress(*UNREADABLE):
        plan: Any = store.get_document(run, "plan")
        return SignedEstate.of_plan(plan["summary"])
    return SignedEstate()


def unsigned_ticks(store: JournalStore, run: RunId, ticks: Iterable[Record]) -> frozenset[str]:
    """Return the digests of the notes that mark a task as done, but don't close it."""
    if not (kit_id := kit_of_run(store, run).id):
        return frozenset()
    chain = _seen_versions(_files(store, kit_id))
    return frozenset(note.sha256 for note in ticks if not _is_by_operator(note, chain))


def _is_by_operator(note: Record, chain: Chain) -> bool:
    """Return whether a current operator has signed a note. The run has checked the signature."""
    if "envelope" not in note.body or not chain:
        return False
    _, statement = read_approval(note.body["envelope"])
    return _is_operator(statement.by, chain)


def _is_operator(name: str, chain: Chain) -> bool:
    return any(person.name == name for person in chain[-1].content.people.with_role(OPERATOR))


def valid_changes(store: JournalStore, rows: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the tasks that people have changed. Without its signature, none is closed."""
    chains: dict[str, Chain] = {}
    for row in rows:
        history = objects(row.get("history"))
        is_closed = history and row.get("status") == CLOSED
        kit_id = kit_of_run(store, RunId(str(row.get("run")))).id if is_closed else ""
        if kit_id and kit_id not in chains:
            chains[kit_id] = _seen_versions(_files(store, kit_id))
        if not kit_id or _is_signed(row, history[-1], _files(store, kit_id), chains[kit_id]):
            yield row
            continue
        close = command("drengine actions close {} --note TEXT", row.get("id"))
        note = f"closed, but not signed by a current operator, who runs: {close}"
        unsigned = {"at": history[-1].get("at"), "status": IN_PROGRESS, "note": note}
        yield {**row, "status": IN_PROGRESS, "history": [*history, unsigned]}


def _files(store: JournalStore, kit_id: str) -> Path:
    return kit_copy_folder(store.home, kit_id) / "files"


def _seen_versions(files: Path) -> Chain:
    try:
        paths = sorted(files.glob("versions/*.json"))
        return tuple(read_version(path.read_bytes()) for path in paths)
    except (OSError, ValueError):  # the next command that opens the kit repairs the copy
        return ()


def _is_signed(
    task: Mapping[str, Any], change: Mapping[str, Any], files: Path, chain: Chain
) -> bool:
    name = str(change.get(RECORD))
    if not chain or not name.startswith(f"{CLOSURES}/"):
        return False
    try:
        record = verify_record(name, (files / name).read_bytes(), chain, _ANY_TIME_MS, by_job=False)
    except (OSError, ValueError):
        return False
    is_of_task = record.body == closure_body(task, str(change.get("note")))
    return is_of_task and _is_operator(record.by, chain)
