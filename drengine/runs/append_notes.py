"""Append notes to the journal of a run that no process is driving."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import Locked
from drengine.common.ids import RunId
from drengine.driver.chain import note_ignored, refuse_if_handed_over
from drengine.driver.inbox import judge_note
from drengine.engine.core.signals import NOTES, IgnoredSignal
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.records import Draft, Lease, RecordType, Signal
from drengine.engine.state.run import RunState
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.runs.approvers import judge_of
from drengine.runs.copy_folder import refuse_if_copy_is_ahead, update_copy


def record_pending_notes(home: Home, store: JournalStore, run: RunId, reporter: Reporter) -> None:
    """Record the notes that are still in the inbox, before the run is sealed or handed over.

    Nothing is done if another process has locked the run, because that process reads the inbox.
    """
    if any(signal.kind in NOTES for signal in store.peek_signals(run)):
        with suppress(Locked):  # the process that has the lock records them
            append_notes(home, store, run, reporter=reporter)


def append_notes(
    home: Home, store: JournalStore, run: RunId, *new_notes: Signal, reporter: Reporter
) -> None:
    """Append the notes in the run's inbox to its journal, followed by `new_notes`.

    A note that isn't accepted is recorded as ignored, with the reason. The notes are then removed
    from the inbox.

    Raises:
        Locked: another process has locked the run.
        HandedOver: the run was handed over to another host.
        JournalError: the journal copy has more records than this state directory.
    """
    with locked_run(home, store, run, reporter) as (lease, state):
        refuse_if_handed_over(state)
        refuse_if_copy_is_ahead(store, run, state.copies_to, reporter)

        def record(body: JsonObject, actor: str) -> None:
            append_note(home, store, lease, actor, body)

        notes = [signal for signal in store.peek_signals(run) if signal.kind in NOTES]
        submitted_ids = {note.id for note in notes}
        notes += [note for note in new_notes if note.id not in submitted_ids]
        for note in notes:
            if note.id in state.signals:
                continue  # the journal already has it
            approvers = judge_of(store, state) if "envelope" in note.body else None
            verdict = judge_note(note, state, store, approvers, home.clock().now_ms())
            if isinstance(verdict, IgnoredSignal):
                note_ignored(record, note, verdict)
            else:
                record({**verdict.body, "signal": note.id}, note.actor)
        store.delete_signals(lease, [note.id for note in notes])


@contextmanager
def locked_run(
    home: Home, store: JournalStore, run: RunId, reporter: Reporter
) -> Iterator[tuple[Lease, RunState]]:
    """Lock a run, and yield the lease and the run's state; update the journal copy on success.

    Raises:
        Locked: a process drives the run.
    """
    lease = store.acquire(run, home.process_name())
    try:
        state = read_state(store, run)
        yield lease, state
        update_copy(store, run, state.copies_to, reporter)
    finally:
        store.release(lease)


def append_note(
    home: Home, store: JournalStore, lease: Lease, actor: str, body: JsonObject
) -> None:
    """Append a note to the run that `lease` has locked."""
    clock = home.clock()
    times = (clock.now_ms(), clock.mono_ms(), clock.wall_ms())
    store.append(lease, store.head(lease.run), [Draft(RecordType.NOTE, actor, body, *times)])
