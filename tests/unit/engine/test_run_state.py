"""A process folds each record once, and still gets the state of the journal that it reads."""

import pytest
from support.memory_store import MemoryStore

from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId
from drengine.engine import run_state
from drengine.engine.core import fold as folding
from drengine.engine.core.fold import fold
from drengine.engine.journal.cache import BoundedCache
from drengine.engine.run_state import MAX_CACHED_STATES, MAX_CACHED_STEPS, read_history, read_state
from drengine.engine.state.records import Draft
from drengine.engine.state.records import RecordType as R

RUN = RunId("r-0123456789ab")
OPENED = Draft(R.RUN_OPENED, "engine", {}, 1, 1)
BEGUN = Draft(R.STEP_BEGUN, "engine", {"step": "a", "attempt": 1}, 2, 2)
PAUSED = Draft(R.RUN_PAUSED, "engine", {}, 3, 3)


@pytest.fixture(autouse=True)
def folded(monkeypatch):
    """The numbers of the records after record 0 that were folded, starting with an empty cache."""
    numbers = []
    apply = folding.apply

    def apply_and_note(state, record):
        numbers.append(record.seq)
        return apply(state, record)

    monkeypatch.setattr(run_state, "_STATES", BoundedCache(MAX_CACHED_STATES))
    monkeypatch.setattr(run_state, "_STATES_BY_HASH", BoundedCache(MAX_CACHED_STEPS))
    monkeypatch.setattr(folding, "apply", apply_and_note)
    return numbers


def journal_with(*drafts):
    store = MemoryStore()
    created = Draft(R.RUN_CREATED, "engine", {"class": "drill", "steps": ["a"]}, 0, 0)
    store.create(RUN, "a title", "drill", created)
    append(store, *drafts)
    return store


def append(store, *drafts):
    lease = store.acquire(RUN, "the test")
    store.append(lease, store.head(RUN), drafts)
    store.release(lease)


def test_only_new_records_are_folded(folded):
    store = journal_with(OPENED)
    assert read_state(store, RUN) is read_state(store, RUN)

    append(store, BEGUN, PAUSED)
    state = read_state(store, RUN)

    assert folded == [1, 2, 3]
    assert state == fold(store.read(RUN))


def test_the_states_after_each_record_are_folded_once(folded):
    store = journal_with(OPENED)
    *_, (opened, _) = read_history(store, RUN)
    append(store, BEGUN, PAUSED)

    new_history = list(read_history(store, RUN, opened))
    history = list(read_history(store, RUN))

    assert folded == [1, 2, 3]
    assert history[2:] == new_history
    records = list(store.read(RUN))
    assert history == [(fold(records[: record.seq + 1]), record) for record in records]


def test_a_history_does_not_continue_from_the_state_of_another_journal():
    state = read_state(journal_with(OPENED, BEGUN), RUN)
    other = journal_with(OPENED, PAUSED, OPENED)

    with pytest.raises(JournalDamaged, match="record 2: has changed"):
        list(read_history(other, RUN, state))


def test_a_state_stays_as_it_was_when_the_journal_grows():
    store = journal_with(OPENED)
    state = read_state(store, RUN)
    status, head, step = state.status, state.head, state.steps["a"].status

    append(store, BEGUN, PAUSED)
    read_state(store, RUN)

    assert (state.status, state.head, state.steps["a"].status) == (status, head, step)


@pytest.mark.parametrize("drafts", [[OPENED], [OPENED, PAUSED], [OPENED, PAUSED, OPENED]])
def test_another_journal_of_the_same_run_has_its_own_state(drafts):
    read_state(journal_with(OPENED, BEGUN), RUN)
    other = journal_with(*drafts)

    assert read_state(other, RUN) == fold(other.read(RUN))


@pytest.mark.parametrize("read", [read_state, lambda store, run: list(read_history(store, run))])
@pytest.mark.parametrize("seq", [0, 1, 2])
def test_a_byte_that_changes_after_the_first_read_is_found(read, seq):
    store = journal_with(OPENED, BEGUN)
    read(store, RUN)
    lines = store.disk.runs[RUN].lines
    lines[seq] = lines[seq].replace(b'"engine"', b'"Engine"')

    with pytest.raises(JournalDamaged):
        read(store, RUN)
