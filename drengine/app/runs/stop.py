"""Stop a run that is being driven, from any thread."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class Stop:
    """Stops one call of `drive`, from any thread.

    After the first request nothing new is started, and current requests to Azure get a moment to
    finish. The second request ends `drive` at once. Both are safe, because the journal has
    everything that is needed to continue.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a signal handler may interrupt the thread that has it
        self._requests = 0
        self._forward: Callable[[int], object] | None = None

    @property
    def is_requested(self) -> bool:
        """Whether `request` was called."""
        return self._requests > 0

    def request(self) -> None:
        """Ask `drive` to stop. A request during the sign-in takes effect before the first step."""
        with self._lock:
            self._requests += 1
            if self._forward is not None:
                self._forward(self._requests)

    @contextmanager
    def while_driving(self, stopping: asyncio.Event, work: asyncio.Future[Any]) -> Iterator[None]:
        """Forward requests to the engine while the block runs; `drive` calls this in its loop."""
        loop = asyncio.get_running_loop()

        def apply(requests: int) -> None:
            if requests > 0:
                stopping.set()
            if requests > 1:
                work.cancel()

        with self._lock:
            self._forward = lambda requests: loop.call_soon_threadsafe(apply, requests)
            apply(self._requests)
        try:
            yield
        finally:
            with self._lock:
                self._forward = None
