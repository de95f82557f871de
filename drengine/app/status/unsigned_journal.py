"""Remember that an operator has signed the journal of a run that an unverified person started."""

from __future__ import annotations

from typing import Final

from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.model.unverified import UnverifiedOperator, unverified_operator

_SIGNED: Final = "signed-in-kit"


def unsigned_starter(store: JournalStore, run: RunId) -> UnverifiedOperator | None:
    """Return who started a root run without an operator's key, until an operator has signed it."""
    if not store.exists(run):
        return None
    operator = unverified_operator(next(store.read(run)).body)
    return operator if operator and _SIGNED not in store.documents(run) else None


def note_signature(store: JournalStore, run: RunId) -> None:
    """Store that the kit has a copy of a run which an operator has signed."""
    if unsigned_starter(store, run):
        store.put_document(run, _SIGNED, {})
