"""Read who has closed or reopened manual tasks. With a kit, an operator must sign a closure.

This module reads only the state directory and its copies of kits. A closure takes a task off the
list. No verdict, finding or step depends on a closure.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId
from drengine.common.json_values import objects, text
from drengine.common.times import utc_text
from drengine.common.unexpected import tolerate_unreadable
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.records import Record
from drengine.engine.state.tasks import CLOSURES
from drengine.engine.trust.approval import read_approval
from drengine.estate.signed_estate import SignedEstate
from drengine.evidence.corrective_actions_store import changed_tasks
from drengine.host.home import kit_copy_folder
from drengine.kit.format.chain import Chain
from drengine.kit.format.records import verify_record
from drengine.kit.format.signed import untrusted
from drengine.kit.format.version import OPERATOR
from drengine.kit.local_versions import read_files, read_local_chain
from drengine.runs.history.task_checklist import CLOSED, KEPT_CLOSURES, TaskChange

_ANY_TIME_MS: Final = 10**14
"""A record's date was compared with the clock when the record was copied from the kit."""


def kit_of_run(store: JournalStore, run: RunId) -> SignedEstate:
    """Return the kit with which a run was planned; its id is empty if there was none.

    Raises:
        JournalDamaged: the plan can't be read, so it is unknown who may close the run's tasks.
    """
    plan: Any = store.get_document(run, "plan")
    try:
        return SignedEstate.of_plan(plan["summary"])
    except (KeyError, TypeError, AttributeError) as error:
        raise JournalDamaged(
            f"the plan of {run} doesn't say in a known form which kit it belongs to",
            hint="Use the version of drengine that started the run.",
        ) from error


def _kit_id_of(store: JournalStore, run: RunId) -> str | None:
    """Return the id of a run's kit: empty if it has none, and None if that is unknown."""
    with tolerate_unreadable():
        return kit_of_run(store, run).id
    return None


def needs_signature(store: JournalStore, run: RunId) -> bool:
    """Return whether closing a run's task needs a signature; it does if the plan can't be read."""
    return _kit_id_of(store, run) != ""


def unsigned_ticks(store: JournalStore, run: RunId, ticks: Iterable[Record]) -> frozenset[str]:
    """Return the digests of the notes that mark a task as done without an operator's signature.

    Such a note doesn't close its task. The result is empty for a run without a kit, where no
    signature is required.

    Parameters:
        ticks: the run's notes that mark a manual task as done.
    """
    kit_id = _kit_id_of(store, run)
    if kit_id is None:  # no one is known to be an operator
        return frozenset(note.sha256 for note in ticks)
    if not kit_id:
        return frozenset()
    chain = read_local_chain(kit_copy_folder(store.home, kit_id))
    return frozenset(note.sha256 for note in ticks if not _is_by_operator(note, chain))


def _is_by_operator(note: Record, chain: Chain) -> bool:
    """Return whether a current operator has signed a note. The run has checked the signature."""
    if "envelope" not in note.body or not chain:
        return False
    _, statement = read_approval(note.body["envelope"])
    return _is_operator(statement.by, chain)


def _is_operator(name: str, chain: Chain) -> bool:
    """Return whether the newest version of the kit gives this person the role of operator."""
    return any(person.name == name for person in chain[-1].content.people.with_role(OPERATOR))


def read_changes(store: JournalStore) -> list[TaskChange]:
    """Return the status changes of manual tasks, the oldest first.

    They come from this machine's copies of kits, which have the signed ones, and from its own list.
    A change that is in both is returned once, as signed.
    """
    signed: dict[str, TaskChange] = {}
    for folder in store.home.glob(KEPT_CLOSURES):
        signed |= {change.record: change for change in _signed_changes(store, folder.parents[1])}
    unsigned = [change for change in _local_changes(store) if change.record not in signed]
    return sorted([*signed.values(), *unsigned], key=lambda change: (change.at, change.record))


def _signed_changes(store: JournalStore, kit_copy: Path) -> Iterator[TaskChange]:
    """Yield the signed task changes in this machine's copy of a kit.

    Invalid records and those about another kit's runs are omitted. A change has a `flaw` if its key
    was revoked, or if it is a closure by someone who is no longer an operator.
    """
    chain = read_local_chain(kit_copy)
    for name, data in read_files(kit_copy / "files", f"{CLOSURES}/*") if chain else ():
        with suppress(ValueError), untrusted():
            record = verify_record(name, data, chain, _ANY_TIME_MS, by_job=False, with_revoked=True)
            task, run, note = (text(record.body[key]) for key in ("task", "run", "note"))
            status = text(record.body.get("status", CLOSED))
            change = TaskChange(task, run, utc_text(record.at_ms), status, note, record.by, name)
            kit_id = _kit_id_of(store, RunId(run))
            if kit_id not in (None, "", chain[-1].kit_id):
                continue  # the operators of one kit have no say in the incidents of another
            if record.is_revoked:
                yield replace(change, note="", flaw=f"signed with a revoked key of {record.by}")
            elif status == CLOSED and not _is_operator(record.by, chain):
                yield replace(change, flaw=f"signed by {record.by}, who is no longer an operator")
            elif status == CLOSED and kit_id is None and store.exists(RunId(run)):
                yield replace(change, flaw="not verified, because the run's plan can't be read")
            else:
                yield change


def _local_changes(store: JournalStore) -> Iterator[TaskChange]:
    """Yield the changes that `drengine actions` has stored locally, treating all as unsigned.

    If the run has a kit, a closure needs a signature, so it is yielded with a `flaw`.
    """
    rows = []
    with suppress(JournalDamaged):  # the tasks show as open; `drengine actions` reports the damage
        rows = changed_tasks(store.home)
    for row in rows:
        task = text(row.get("id"))
        run = text(row.get("run"))
        must_be_signed = needs_signature(store, RunId(run))
        for change in objects(row.get("history")):
            at, status, note = (text(change.get(key)) for key in ("at", "status", "note"))
            is_flawed = must_be_signed and status == CLOSED
            flaw = "not signed by a current operator" if is_flawed else ""
            yield TaskChange(
                task, run, at, status, note, record=text(change.get("record")), flaw=flaw
            )
