"""Limit how many runs a worker drives, and drive those that the broker doesn't deliver."""

import fcntl
import mmap
import os
import signal
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import billiard

_POLL_SECONDS: Final = 0.2


class Slots:
    """The slots that Celery's processes share with those that `start` creates.

    A slot is a lock on one byte of a file, so a killed process frees its slot. Create this object
    before any thread: it forks the process that later forks the others.
    """

    def __init__(self, count: int, work: Callable[[str], None]) -> None:
        self.count = count
        self._work = work
        self._locks = tempfile.TemporaryFile()  # noqa: SIM115 - open as long as the worker lives
        self._is_closed = mmap.mmap(-1, 1)
        self._names, self._sender = billiard.Pipe(duplex=False)
        self._starter = billiard.Process(target=self._serve, args=(os.getpid(),))
        self._starter.start()

    def run(self, name: str) -> None:
        """Wait for a slot, and work on a run or drill in this process.

        If the worker shuts down before a slot is free, return without doing the work.
        """
        while not self.is_closed():
            if any(map(self._try_lock, range(self.count))):
                try:
                    self._work(name)
                finally:
                    fcntl.lockf(self._locks, fcntl.LOCK_UN)
                return
            time.sleep(_POLL_SECONDS)

    def start(self, name: str) -> None:
        """Have a new process wait for a slot and work on a run or drill; return at once."""
        self._sender.send(name)

    def can_start(self) -> bool:
        """Whether the worker isn't shutting down, and the process behind `start` is alive."""
        return not self.is_closed() and bool(self._starter.is_alive())

    def free(self) -> int:
        """Return how many slots are free now; 0 if `start` can't be used.

        The slots are counted by locking each for a moment.
        """
        free = sum(map(self._try_lock, range(self.count)))
        fcntl.lockf(self._locks, fcntl.LOCK_UN)
        return free if self.can_start() else 0

    def is_closed(self) -> bool:
        """Whether the worker is shutting down."""
        return bool(self._is_closed[0])

    def close(self, **_: object) -> None:
        """Start no more work, and ask child processes to leave their runs; idle ones ignore it."""
        self._is_closed[0] = 1
        for process in billiard.active_children():
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGINT)

    def join(self) -> None:
        """Wait until the processes of `start` have left their runs."""
        self._is_closed[0] = 1
        self._starter.join()

    def _try_lock(self, slot: int) -> bool:
        """Take a slot for this process without waiting; return False if another process has it."""
        try:
            fcntl.lockf(self._locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, slot)
        except BlockingIOError, PermissionError:
            return False
        return True

    def _serve(self, worker_pid: int) -> None:
        """Fork a process for each name from `start`, until the worker shuts down or dies."""
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        while not self.is_closed() and os.getppid() == worker_pid:
            billiard.active_children()  # reaps the children that have exited
            if self._names.poll(_POLL_SECONDS):
                billiard.Process(target=self.run, args=(self._names.recv(),)).start()
        self.close()
        for process in billiard.active_children():
            process.join()
