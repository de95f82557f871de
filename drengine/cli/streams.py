"""Keep a closed or blocked stdout or stderr from stopping a command that changes something.

A reader may exit (`| head`), a terminal may be closed or paused with Ctrl-S, and the disk under a
log may be full. Commands that only print end in these cases, as other programs do.
"""

import errno
import io
import os
import select
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from threading import Event, Thread
from typing import Any, Final

from drengine.common.system import IS_WINDOWS

_MAX_QUEUED_BYTES: Final = 4 << 20
"""How many bytes are buffered for a reader that does not read; further output is dropped."""

_SHORT_WAIT_SECONDS: Final = 1.0
_ERASE_LINE: Final = b"\r\x1b[K"


class Stream(io.FileIO):
    """Standard output or error of this process.

    Attributes:
        ignores_errors: a write error is only stored in `last_error`, and not raised.
        last_error: the last write error; None if there was none.
        background: the thread that writes for this stream; None if the caller's thread writes.
        has_activity: the terminal's last line is from `show_activity`, and must be erased.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor, "wb", closefd=False)
        self.ignores_errors = False
        self.last_error: OSError | None = None
        self.background: BackgroundWriter | None = None
        self.has_activity = False

    def write(self, data: Any, /) -> int:
        """Write data, or queue it if there is a background writer; return the bytes accepted.

        An error is stored in `last_error`, and raised unless `ignores_errors` is set.
        """
        erase_activity()
        if self.background is not None:
            self.background.enqueue(self, bytes(data))
            return len(data)
        try:
            return super().write(data)
        except OSError as error:
            self.last_error = error
            if self.ignores_errors:
                return len(data)
            if IS_WINDOWS and error.errno == errno.EINVAL:  # how Windows reports a closed pipe
                self.last_error = BrokenPipeError(errno.EPIPE, "Broken pipe")
                raise self.last_error from None
            raise

    def write_all(self, data: bytes) -> None:
        """Write all data, waiting for the reader if necessary. An error is stored, not raised."""
        try:
            while data:
                bytes_written = super().write(data)
                if bytes_written:
                    data = data[bytes_written:]
                else:  # the descriptor is non-blocking and full
                    select.select([], [self], [])
        except OSError as error:
            self.last_error = error


class BackgroundWriter:
    """A thread that writes a run's output in order, and may block on its readers."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Stream, bytes] | Event] = SimpleQueue()
        self._queued_bytes = 0
        Thread(target=self._write_queued, name="telling", daemon=True).start()

    def enqueue(self, stream: Stream, data: bytes) -> None:
        """Queue data for writing; drop it if too much is waiting for a reader."""
        if self._queued_bytes < _MAX_QUEUED_BYTES:
            self._queued_bytes += len(data)
            self._queue.put((stream, data))

    def finish(self, seconds: float | None) -> None:
        """Wait until all queued data is written, for at most `seconds`; None means no limit."""
        written = Event()
        self._queue.put(written)
        written.wait(seconds)

    def _write_queued(self) -> None:
        """Write the queued data in order, forever. A queued `Event` is set when it is reached."""
        while True:
            queued = self._queue.get()
            if isinstance(queued, Event):
                queued.set()
                continue
            stream, data = queued
            stream.write_all(data)
            self._queued_bytes -= len(data)


def prepare() -> None:
    """Put a `Stream` under stdout and stderr, so that their write errors can be controlled.

    A closed stream is replaced with the null device, and a Windows console is left as it is. On
    Windows, pipes and files are read and written as UTF-8.
    """
    if IS_WINDOWS and isinstance(sys.stdin, io.TextIOWrapper) and not sys.stdin.isatty():
        sys.stdin.reconfigure(encoding="utf-8-sig", errors="replace")
    for name in ("stdout", "stderr"):
        original = getattr(sys, name)
        if original is None:  # the parent process closed it
            setattr(sys, name, Path(os.devnull).open("w", encoding="utf-8"))  # noqa: SIM115
        elif IS_WINDOWS and original.isatty():
            continue  # only Python's own stream writes Unicode to a console
        elif isinstance(original, io.TextIOWrapper):
            original.flush()
            replacement = io.TextIOWrapper(
                io.BufferedWriter(Stream(original.fileno())),
                encoding="utf-8" if IS_WINDOWS else original.encoding,
                errors="replace",
                line_buffering=original.line_buffering,
                write_through=original.write_through,
            )
            setattr(sys, name, replacement)


def show_activity(text: str) -> None:
    """Show a line on stderr until anything else is written to stdout or stderr.

    Both must be a terminal that can erase a line.
    """
    for stream in _installed_streams()[1:]:
        stream.write_all(text.encode(sys.stderr.encoding, "replace"))
        stream.has_activity = True


def erase_activity() -> None:
    """Erase the line of `show_activity`, if it is still shown."""
    for stream in _installed_streams():
        if stream.has_activity:
            stream.has_activity = False
            stream.write_all(_ERASE_LINE)


def ignore_errors() -> None:
    """From now on, ignore write errors of stdout and stderr."""
    for stream in _installed_streams():
        stream.ignores_errors = True


def write_in_background() -> None:
    """From now on, ignore write errors, and write on a thread so that no reader can block."""
    ignore_errors()
    streams = _installed_streams()
    if streams and streams[0].background is None:
        writer = BackgroundWriter()
        for stream in streams:
            stream.background = writer


def stdout_write_error() -> OSError | None:
    """Return the last write error of stdout; None if no output is known to be missing."""
    streams = _installed_streams()
    return streams[0].last_error if streams else None


def finish(*, soon: bool) -> None:
    """Flush stdout and stderr, and wait until the background writer has written everything.

    Parameters:
        soon: wait only briefly, because this process was asked to end.
    """
    erase_activity()
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()
    for writer in {stream.background for stream in _installed_streams()}:
        if writer is not None:
            with suppress(KeyboardInterrupt):
                writer.finish(_SHORT_WAIT_SECONDS if soon else None)


def _installed_streams() -> Sequence[Stream]:
    """Return the `Stream` objects that `prepare` has put under stdout and stderr, if any."""
    raw_streams = [
        getattr(getattr(stream, "buffer", None), "raw", None) for stream in (sys.stdout, sys.stderr)
    ]
    return [raw for raw in raw_streams if isinstance(raw, Stream)]
