"""Read the state of a run from a store, without folding what this process has folded before.

A record's hash covers all earlier lines, so it identifies the state after that record. Callers
share the remembered states, and must not change the mappings in them.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain
from typing import Final

from drengine.common.ids import RunId
from drengine.engine.core.fold import fold, fold_one
from drengine.engine.journal.cache import BoundedCache
from drengine.engine.journal.codec import raise_damaged
from drengine.engine.journal.store import JournalStore, complete_first_record
from drengine.engine.state.records import Head, Record
from drengine.engine.state.run import RunState

MAX_CACHED_STATES: Final = 64
"""For how many runs `read_state` remembers the last state."""

MAX_CACHED_STEPS: Final = 200_000
"""The total number of steps in the states that `read_history` remembers; about 10 MB."""

_OTHER_FIELDS: Final = 20  # the rest of a state takes about as much memory as this many steps

_STATES: Final[BoundedCache[RunId, RunState]] = BoundedCache(MAX_CACHED_STATES)
_STATES_BY_HASH: Final[BoundedCache[str, RunState]] = BoundedCache(MAX_CACHED_STEPS)


def read_state(store: JournalStore, run: RunId) -> RunState:
    """Return the state of a run after all its records, each of which is checked.

    Only the records that are new since the last call are folded.

    Raises:
        JournalError: there is no such run.
        JournalDamaged: a record doesn't follow from the one before, or can't be applied.
    """
    records = store.read(run)
    state = _STATES.get(run)
    if state is None:
        state = _fold_all(store, records)
    elif _skip_through(records, state.head):
        for record in records:
            state = fold_one(state, record)
    else:  # the remembered state is that of another journal of this run, such as a longer copy
        state = _fold_all(store, store.read(run))
    _STATES.put(run, state)
    return state


def read_history(
    store: JournalStore, run: RunId, state: RunState | None = None
) -> Iterator[tuple[RunState, Record]]:
    """Yield each record after `state`, or from record 0 on, with the run's state after it.

    This copies the state for each record. `read_state` is faster if only the last one is needed.

    Raises:
        JournalError, JournalDamaged: as for `read_state`.
    """
    for record in store.read(run, state.head.seq if state else -1):
        # A state that mixes two different chains must not be remembered.
        if state is not None and record.prev != state.head.sha256:
            raise_damaged(run, record.seq - 1, "has changed since it was read")
        next_state = _STATES_BY_HASH.get(record.sha256)
        if next_state is None:
            next_state = fold_one(state, record)
            if state is None:
                next_state = _with_complete_first_record(store, next_state, record)
            _STATES_BY_HASH.put(record.sha256, next_state, len(next_state.steps) + _OTHER_FIELDS)
        state = next_state
        yield state, record


def _fold_all(store: JournalStore, records: Iterator[Record]) -> RunState:
    first = next(records)
    return _with_complete_first_record(store, fold(chain([first], records)), first)


def _with_complete_first_record(store: JournalStore, state: RunState, first: Record) -> RunState:
    return replace(state, first_record=complete_first_record(store, first))


def _skip_through(records: Iterator[Record], head: Head) -> bool:
    """Take the records up to the number of `head`; return whether that record is `head`."""
    for record in records:
        if record.seq == head.seq:
            return record.sha256 == head.sha256
    return False
