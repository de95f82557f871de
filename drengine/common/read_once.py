"""Let the parts of `recover` that prepare one screen share their responses.

No run is started or driven meanwhile: guards and gates always read for themselves.
"""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

RESPONSES: Final[ContextVar[dict[Hashable, Any] | None]] = ContextVar("responses", default=None)
"""The responses so far, by request; None unless they may be reused."""


@contextmanager
def reading_once() -> Iterator[None]:
    """Reuse responses until this block ends, or an inner one, which continues it."""
    RESPONSES.set(known_responses())
    try:
        yield
    finally:
        RESPONSES.set(None)


def known_responses() -> dict[Hashable, Any]:
    """Return the responses to reuse and add to; outside `reading_once`, a new, empty dict."""
    responses = RESPONSES.get()
    return {} if responses is None else responses
