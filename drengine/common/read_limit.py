"""Limit the time of a reading without discarding it: a read that is too late fails by itself.

    with ReadLimit(120).applying():
        with reading_stage(ReadStage.SEARCH):
            ...

Every reader already records a failed read and goes on, so at the limit it returns what it has.
"""

import asyncio
import math
import os
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from drengine.common.errors import OutOfTime
from drengine.common.no_read_retries import WAIT_VARIABLE

TRY_SECONDS: Final = (10.0, 20.0)
"""How long a request waits for its response, and how long its one repetition does."""

FULL_SECONDS: Final = 60.0
"""How long Resource Manager itself waits for a service."""

THROTTLED_SECONDS: Final = 20.0
"""How long a read waits in all when Azure asks it to. Storage asks for 30, and needs minutes."""

BRIEF_SECONDS: Final = 3.0
"""How long a read waits for a source that has already used up its time."""

_SHARE_FOR_KEYS: Final = 0.2
_TIMER_SECONDS: Final = 0.1
"""A deadline may begin so much before its request does."""


def waits_for_reads() -> bool:
    """Whether a person has turned off the short deadlines of reads."""
    return os.environ.get(WAIT_VARIABLE) == "1"


def read_timeout(seconds: float) -> asyncio.Timeout:
    """Return a timeout for a few reads. `WAIT_VARIABLE` adds the time for two full tries."""
    return asyncio.timeout(seconds + 2 * FULL_SECONDS if waits_for_reads() else seconds)


class ReadStage(Enum):
    """What a read is for."""

    SEARCH = auto()  # it ends early, so that the keys of what was found are still read
    KEYS = auto()
    OPTIONAL = auto()  # its 429 isn't waited for


@dataclass(slots=True)
class SlowSources:
    """What has used up its time once, so that no later read waits as long for it.

    Attributes:
        throttling: a host or subscription -> the providers whose 429 a read has waited out in vain.
        hanging: each resource, list or global service that has left a read without a response.
    """

    throttling: dict[str, set[str]] = field(default_factory=dict)
    hanging: set[str] = field(default_factory=set)

    def seconds_if_throttled(self, place: str, provider: str) -> float:
        """Return how long a read may wait in all, whatever the code of its 429 is."""
        if place not in self.throttling:
            return THROTTLED_SECONDS
        return 0.0 if provider in self.throttling[place] else BRIEF_SECONDS


class ReadLimit:
    """When all reads of a block must have ended. Use it on one thread only.

    Attributes:
        try_seconds: as `TRY_SECONDS`; None if a request waits as long as usual.
        has_cut_off: whether a read has failed because of this limit.
        slow: may be replaced by those of an earlier reading.
    """

    def __init__(
        self, seconds: float = math.inf, try_seconds: tuple[float, float] | None = TRY_SECONDS
    ) -> None:
        self.try_seconds = try_seconds
        self.has_cut_off = False
        self.slow = SlowSources()
        self._ends_at = dict.fromkeys(ReadStage, math.inf)
        self._under_way: dict[asyncio.Timeout, ReadStage] = {}
        self.shorten(seconds)

    def shorten(self, seconds: float) -> None:
        """End in `seconds` at the latest. That also applies to the reads that are under way."""
        for stage, ends_at in self._ends_at.items():
            share = 1 - _SHARE_FOR_KEYS if stage is ReadStage.SEARCH else 1
            self._ends_at[stage] = min(ends_at, time.monotonic() + share * seconds)
        for timeout, stage in self._under_way.items():
            if not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time() + self._seconds_left(stage))

    def note_try(self, source: str, seconds: float, *, has_response: bool) -> None:
        """Remember a source that has left the longer try of a read without a response."""
        longer = self.try_seconds[1] if self.try_seconds else math.inf
        if not has_response and seconds >= longer - _TIMER_SECONDS:
            self.slow.hanging.add(source)

    @contextmanager
    def applying(self) -> Iterator[None]:
        """Apply this limit to the reads of the block, in place of any other."""
        token = _LIMIT.set(self)
        try:
            yield
        finally:
            _LIMIT.reset(token)

    @asynccontextmanager
    async def bounding(self, what: str) -> AsyncIterator[None]:
        """Run one read with all its tries and waits.

        Raises:
            OutOfTime: the time has run out, before or during the read.
        """
        stage = _STAGE.get()
        timeout = asyncio.timeout(self._seconds_left(stage))
        if self._seconds_left(stage) <= 0:
            raise self._cut_off(what)
        try:
            async with timeout:
                self._under_way[timeout] = stage
                yield
        except TimeoutError:
            raise self._cut_off(what) from None
        finally:
            self._under_way.pop(timeout, None)

    def _seconds_left(self, stage: ReadStage) -> float:
        return self._ends_at[stage] - time.monotonic()

    def _cut_off(self, what: str) -> OutOfTime:
        self.has_cut_off = True
        return OutOfTime("the time limit was reached first", operation=what, transient=True)


_LIMIT: Final[ContextVar[ReadLimit | None]] = ContextVar("read_limit", default=None)
_STAGE: Final[ContextVar[ReadStage]] = ContextVar("read_stage", default=ReadStage.KEYS)


@contextmanager
def reading_stage(stage: ReadStage) -> Iterator[None]:
    """Say what the reads of the block are for."""
    token = _STAGE.set(stage)
    try:
        yield
    finally:
        _STAGE.reset(token)


def current_limit() -> ReadLimit | None:
    """Return the limit that applies to the current task."""
    return _LIMIT.get()


def is_read_optional() -> bool:
    """Whether the current task is in the stage `OPTIONAL`."""
    return _STAGE.get() is ReadStage.OPTIONAL
