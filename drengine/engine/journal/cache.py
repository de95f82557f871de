"""Remember the records that this process has decoded, so that it decodes each line only once.

A record is remembered by the bytes of its line. Every read still takes the lines from the store or
file and checks their order, so a line that has changed since is decoded again, and damage is found.

All readers in a process share the same records, and must not change their bodies.
"""

import itertools
import threading
from collections import OrderedDict
from collections.abc import Hashable, Iterable, Iterator
from typing import Final

from drengine.common.ids import RunId
from drengine.engine.journal import codec
from drengine.engine.journal.chain import BEFORE_FIRST_RECORD
from drengine.engine.state.records import Head, Record

MAX_CACHED_BYTES: Final = 4 << 20
"""The total length of the remembered lines. With their records, they take about four times that."""


class BoundedCache[K: Hashable, V]:
    """Values whose sizes add up to at most `max_size`; the oldest go first. Thread-safe."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._size = 0
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self._writing = threading.Lock()

    def get(self, key: K) -> V | None:
        """Return the value of a key; None if it isn't remembered."""
        entry = self._entries.get(key)
        return None if entry is None else entry[0]

    def put(self, key: K, value: V, size: int = 1) -> None:
        """Remember a value, unless another thread is adding one right now."""
        # Never wait: a forked process may have inherited the lock from a thread that it lacks.
        if not self._writing.acquire(blocking=False):
            return
        try:
            _, replaced_size = self._entries.pop(key, (None, 0))
            self._entries[key] = (value, size)
            self._size += size - replaced_size
            while self._size > self._max_size:
                _, (_, oldest_size) = self._entries.popitem(last=False)
                self._size -= oldest_size
        finally:
            self._writing.release()


_RECORDS: Final[BoundedCache[bytes, Record]] = BoundedCache(MAX_CACHED_BYTES)


def cached_records(
    lines: Iterable[bytes], run: RunId, after: Head = BEFORE_FIRST_RECORD
) -> Iterator[Record]:
    """Yield the same as `codec.records_of`, without decoding the leading lines that are known.

    Raises:
        JournalDamaged: names the first record that does not follow.
    """
    remaining_lines = iter(lines)
    for line in remaining_lines:
        record = _RECORDS.get(line)
        if record is None or not _follows(record, run, after):
            yield from _decode_and_remember(itertools.chain([line], remaining_lines), run, after)
            return
        after = Head(record.seq, record.sha256)
        yield record


def _follows(record: Record, run: RunId, after: Head) -> bool:
    """Return whether a record is the next one in the chain of a run."""
    return record.seq == after.seq + 1 and record.prev == after.sha256 and record.run == run


def _decode_and_remember(lines: Iterator[bytes], run: RunId, after: Head) -> Iterator[Record]:
    lines_to_decode, keys = itertools.tee(lines)
    for record in codec.records_of(lines_to_decode, run, after):
        line = next(keys)
        _RECORDS.put(line, record, len(line))
        yield record
