"""Store who counts as having started a run, besides its initiator.

In a fleet, these are its planner, submitters and workers. With a kit, it is everyone who has driven
the run, or signed its requests or its copy.

A submitter can't append to a journal that a worker holds, so the names are stored as documents.
The engine copies them into each chain before it checks an approval, and verifiers read them there.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from drengine.journal.store import JournalStore
from drengine.model.canonical import digest
from drengine.model.ids import RunId, root_of

_PREFIX: Final = "starters-"


def stored_starters(store: JournalStore, run: RunId) -> frozenset[str]:
    """Return the names that are stored for a run or its root."""
    root = root_of(run)
    documents = (name for name in store.documents(root) if name.startswith(_PREFIX))
    return frozenset(one for name in documents for one in store.get_document(root, name)["names"])


def add_starters(store: JournalStore, run: RunId, names: Iterable[str]) -> None:
    """Store more names for a root run. Names are never removed."""
    if new := sorted({*names} - {""} - stored_starters(store, run)):
        store.put_document(run, f"{_PREFIX}{digest(new)[:16]}", {"names": new})
