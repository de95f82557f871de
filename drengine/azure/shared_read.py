"""Let concurrent callers share an expensive read, without giving any of them an old result."""

import asyncio
from collections.abc import Awaitable, Callable

from drengine.common.errors import AzureError


class SharedRead[T]:
    """Runs one read at a time. All callers that arrive during a read share the next one.

    Unlike a cache, it only returns what was read after the caller asked, so guards can rely on it.
    """

    _outcome: T | AzureError

    def __init__(self, read: Callable[[], Awaitable[T]]) -> None:
        self._read = read
        self._reading = asyncio.Lock()
        self._last_started = 0
        self._last_finished = 0

    async def get(self) -> T:
        """Return the result of a read that starts after this call, or raise its `AzureError`."""
        started_before = self._last_started
        async with self._reading:
            if self._last_finished <= started_before:
                self._last_started += 1
                try:
                    self._outcome = await self._read()
                except AzureError as error:  # or each caller would wait for its own timeout in turn
                    self._outcome = error
                self._last_finished = self._last_started
            if isinstance(self._outcome, AzureError):
                raise self._outcome
            return self._outcome
