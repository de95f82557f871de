"""A run whose lines reach nobody: the reader of its pipe is gone, or the disk of its log is full."""

import io
import os
from contextlib import redirect_stdout
from functools import cache

from drengine.cli.progress import Lines
from drengine.cli.streams import Stream
from drengine.engine.state.records import Record
from drengine.engine.state.run import RunState


@cache
def _broken(*, is_full: bool) -> io.TextIOWrapper:
    """Return standard output as `drengine run` has it, on a full disk or a closed pipe."""
    if is_full:
        writes = os.open("/dev/full", os.O_WRONLY)
    else:
        reads, writes = os.pipe()
        os.close(reads)
    stream = Stream(writes)
    stream.ignores_errors = True
    return io.TextIOWrapper(io.BufferedWriter(stream), encoding="utf-8", line_buffering=True)


class BrokenOutput:
    """Tells each record as `drengine run` does, in vain."""

    def __init__(self, *, is_full: bool) -> None:
        self._stream = _broken(is_full=is_full)
        self._lines = Lines()

    def listen(self, state: RunState, record: Record) -> None:
        """Print what the record says to a person."""
        with redirect_stdout(self._stream):
            self._lines.listen(state, record)
