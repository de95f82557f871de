"""Read the state of a run from a store."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.engine.core.fold import fold, fold_one
from drengine.journal.cache import BoundedCache
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.model.records import Head, Record
from drengine.model.run import RunState

MAX_CACHED_STATES: Final = 64

_STATES: Final[BoundedCache[RunId, RunState]] = BoundedCache(MAX_CACHED_STATES)


def read_state(store: JournalStore, run: RunId) -> RunState:
    """Return the state of a run after all its records, each of which is checked.

    Only the records that are new since the last call are folded. Callers share the state, and must
    not change the mappings in it.

    Raises:
        JournalError: there is no such run.
        JournalDamaged: a record doesn't follow from the one before, or can't be applied.
    """
    records = store.read(run)
    state = _STATES.get(run)
    if state is None:
        state = fold(records)
    elif _skip_through(records, state.head):
        for record in records:
            state = fold_one(state, record)
    else:  # the remembered state is that of another journal of this run, such as a longer copy
        state = fold(store.read(run))
    _STATES.put(run, state)
    return state


def _skip_through(records: Iterator[Record], head: Head) -> bool:
    """Take the records up to `head`; return whether the chain has it.

    Its hash covers all earlier lines, so those are then the same as well.
    """
    for record in records:
        if record.seq == head.seq:
            return record.sha256 == head.sha256
    return False
