"""Turn Ctrl-C and SIGTERM into requests to stop a run."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from drengine.app.runs.stop import Stop
from drengine.cli import output

EXIT_CODES: Final = {signal.SIGINT: 130, signal.SIGTERM: 143}


class StopOnSignals(Stop):
    """Turns Ctrl-C and SIGTERM into requests to stop while the engine drives a run.

    Before and after that, they end the process as usual.

    Attributes:
        exit_code: the code for the first signal.
    """

    def __init__(self) -> None:
        super().__init__()
        self.exit_code = EXIT_CODES[signal.SIGINT]
        self._had_signal = False

    @contextmanager
    def while_driving(self, stopping: asyncio.Event, work: asyncio.Future[Any]) -> Iterator[None]:
        """Install the signal handlers while the block runs; this needs the main thread."""
        loop = asyncio.get_running_loop()
        for number, code in EXIT_CODES.items():
            loop.add_signal_handler(number, self._on_signal, code)
        # A broken connection or a closed window doesn't mean that a recovery should stop.
        loop.add_signal_handler(signal.SIGHUP, int)
        try:
            with super().while_driving(stopping, work):
                yield
        finally:
            for number in (*EXIT_CODES, signal.SIGHUP):
                loop.remove_signal_handler(number)

    def request_first(self) -> None:
        """Request a clean stop, unless one was requested before."""
        if not self.is_requested:
            self.request()

    def _on_signal(self, code: int) -> None:
        if self._had_signal:
            self.request()
            return
        self._had_signal = True
        self.exit_code = code
        self.request_first()
        output.talk(
            "Stopping: nothing new is started. Press Ctrl-C again to exit at once; both are safe."
        )


@contextmanager
def stop_in_worker() -> Iterator[Stop]:
    """Yield the `Stop` for one turn of a worker's process, which ignores SIGINT when idle."""
    stop = StopOnSignals()
    signal.signal(signal.SIGINT, lambda *_: stop.request_first())  # during the sign-in
    try:
        yield stop
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # as Celery had it
