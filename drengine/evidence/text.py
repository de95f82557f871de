"""Write times, digests and sizes as text for people."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from math import ceil
from typing import Any, Final

from drengine.common.text import format_duration, format_names

_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - all arithmetic here is UTC without a zone
_SECOND: Final = 1_000
_MINUTE: Final = 60 * _SECOND
_HOUR: Final = 60 * _MINUTE
_DAY: Final = 24 * _HOUR
_SHOWN_DIGITS: Final = 12


def utc(ms: int) -> str:
    """Return epoch milliseconds as `2026-11-22 10:00:00Z`; a fraction is cut off."""
    return (_EPOCH + timedelta(milliseconds=ms)).isoformat(" ", "seconds")[:19] + "Z"


def day(ms: int) -> str:
    """Return the date as `2026-11-22`."""
    return utc(ms)[:10]


def clock(ms: int) -> str:
    """Return the time of day as `10:00`."""
    return utc(ms)[11:16]


def minute(ms: int) -> str:
    """Return a time for use in a sentence: `2026-11-22 at 10:00 UTC`."""
    return f"{utc(ms)[:10]} at {clock(ms)} UTC"


def second(ms: int) -> str:
    """Return an exact time for use in a sentence: `2026-11-22 at 10:00:31 UTC`."""
    return f"{utc(ms)[:10]} at {utc(ms)[11:19]} UTC"


def join_names(names: Sequence[str]) -> str:
    """Return names as a report's prose has them: `a, b and c`."""
    return format_names(names, before_last=" and ")


def hsm_names(inputs: Any) -> str:
    """Return the HSMs in a run's inputs as `source → target`, to tell similar runs apart."""
    stores = ("hsm", "source_hsm", "standby_hsm", "target_hsm", "target_vault")
    names = (inputs.get(name) for name in stores)
    return " → ".join(dict.fromkeys(name for name in names if name and isinstance(name, str)))


def where_it_ran(*, is_lab: bool) -> str:
    """Return the line of a README that says whether the cloud was real."""
    return "LAB: simulated Azure; no real cloud was touched." if is_lab else "REAL AZURE."


def duration_at_most(ms: int) -> str:
    """Return an upper bound as a duration, rounded up to the smaller of its two units."""
    steps = ((_DAY, _HOUR), (_HOUR, _MINUTE))
    step = next((lower for unit, lower in steps if ms >= unit), _SECOND)
    return format_duration(ceil(ms / step) * step)


def short(digest: str) -> str:
    """Return the beginning of a long digest."""
    return digest if len(digest) <= _SHOWN_DIGITS else f"{digest[:_SHOWN_DIGITS]}…"


def cut(text: str, most: int) -> str:
    """Shorten `text` to at most `most` characters; a shortened text ends with an ellipsis."""
    return text if len(text) <= most else f"{text[: most - 1]}…"


def size(count: int) -> str:
    """Return a number of bytes with thousands separators."""
    return f"{count:,} bytes"
