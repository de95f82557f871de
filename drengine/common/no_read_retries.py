"""Mark reads that only ask whether something responds, or that only serve a display."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

WAIT_VARIABLE: Final = "DRENGINE_WAIT_FOR_READS"
"""The environment variable that gives every read a full minute, for an Azure that is slow."""

_IS_ASKING_ONCE: Final[ContextVar[bool]] = ContextVar("is_asking_once", default=False)
_IS_ASIDE: Final[ContextVar[bool]] = ContextVar("is_aside", default=False)
_CHECK_SECONDS: Final[ContextVar[tuple[float, float] | None]] = ContextVar(
    "check_seconds", default=None
)


@contextmanager
def checking_silence(first: float = 10.0, later: float = 10.0) -> Iterator[None]:
    """Send each read of the block as often as `judge_reads` needs to call its resource silent.

    Each try is sent even to a place that is known to be silent.

    Parameters:
        first, later: how many seconds the first try waits, and each later one, unless
            `WAIT_VARIABLE` is set.
    """
    token = _CHECK_SECONDS.set((first, later))
    try:
        yield
    finally:
        _CHECK_SECONDS.reset(token)


def silence_check_seconds() -> tuple[float, float] | None:
    """Return the deadlines of the first and later tries inside `checking_silence`; else None."""
    return _CHECK_SECONDS.get()


@contextmanager
def asking_once() -> Iterator[None]:
    """Send each read of the block exactly once, even to a place that is known to be silent."""
    token = _IS_ASKING_ONCE.set(True)
    try:
        yield
    finally:
        _IS_ASKING_ONCE.reset(token)


@contextmanager
def reading_aside() -> Iterator[None]:
    """Send each read once, without changing which places count as silent."""
    token = _IS_ASIDE.set(True)
    try:
        with asking_once():
            yield
    finally:
        _IS_ASIDE.reset(token)


def is_reading_aside() -> bool:
    """Whether the current task is inside `reading_aside`."""
    return _IS_ASIDE.get()


def is_asking_once() -> bool:
    """Whether the current task is inside `asking_once`."""
    return _IS_ASKING_ONCE.get()
