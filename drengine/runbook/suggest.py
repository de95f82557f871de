"""Suggest a known name for one that is not known."""

from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final

MAX_NAME: Final = 64
MAX_KNOWN: Final = 500
MAX_LISTED: Final = 12


def did_you_mean(name: str, known: Iterable[str], most_listed: int = MAX_LISTED) -> str:
    """Return a suffix for a message: `; did you mean 'x'?`, or else the known names if few.

    It is empty if no name is similar and there are too many to list.
    """
    names = sorted(candidate for candidate in known if candidate.isprintable())[:MAX_KNOWN]
    if similar := find_similar(name, names):
        return f"; did you mean {similar!r}?"
    if 0 < len(names) <= most_listed:
        return f" (known: {', '.join(names)})"
    return ""


def find_similar(name: str, known: Iterable[str]) -> str:
    """Return the known name that is most like `name`; empty if none is similar."""
    similar = get_close_matches(name, known, n=1, cutoff=0.6) if len(name) <= MAX_NAME else []
    return similar[0] if similar else ""


def quote_text(text: str) -> str:
    """Return `text` quoted and shortened for a message, with control characters escaped."""
    short = text if len(text) <= MAX_NAME else f"{text[: MAX_NAME - 1]}…"
    return ascii(short) if not short.isprintable() else f"'{short}'"
