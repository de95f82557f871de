"""Reading a large run's journal holds only a small part of it in memory."""

import tracemalloc

from support.recovery_journals import RECOVERY, RecoveryJournals

from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import RecordType


def test_hundreds_of_large_records_in_a_row_are_not_read_at_once(tmp_path):
    with SqliteStore(tmp_path) as store:
        story = RecoveryJournals(store).begin(RECOVERY)
        for _ in range(250):
            story.say(RecordType.NOTE, why="x" * 90_000)
        tracemalloc.start()
        try:
            size = sum(map(len, store.lines(story.run)))
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

    assert size > 22_000_000
    assert peak < size / 3
