"""Read the state of a run from a store."""

from __future__ import annotations

from drengine.engine.core.fold import fold
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.model.run import RunState


def read_state(store: JournalStore, run: RunId) -> RunState:
    """Return the state of a run after all its records, each of which is checked.

    Raises:
        JournalError: there is no such run.
        JournalDamaged: a record doesn't follow from the one before, or can't be applied.
    """
    return fold(store.read(run))
