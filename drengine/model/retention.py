"""Compare how long Azure keeps the backups of a managed database.

A retention is a mapping such as `{"days": 35, "yearly": "P10Y", "week_of_year": 1}`. `days` is the
short-term policy, and the rest is the long-term policy; what isn't kept has no entry.
"""

from __future__ import annotations

import re
from typing import Final, cast

from drengine.model.inventory import RetentionEntry

EVERY: Final = ("weekly", "monthly", "yearly")
DEFAULT: Final[RetentionEntry] = {"days": 7}
"""The retention of a new database."""

_MOST_DAYS: Final = 35
_WEEKS: Final = 52
_SPAN: Final = re.compile(
    r"P(?:(\d{1,4})Y)?(?:(\d{1,4})M)?(?:(\d{1,4})W)?(?:(\d{1,4})D)?", re.ASCII
)
_TWELFTHS: Final = (12 * 365, 365, 12 * 7, 12)
"""A year, a month, a week and a day in twelfths of a day, so that P12M equals P1Y."""


def recorded_retention(recorded: object) -> RetentionEntry | None:
    """Return the valid fields of an inventory's entry; None if it records no retention."""
    if not isinstance(recorded, dict):
        return None
    found = {every: recorded[every] for every in EVERY if _length(recorded.get(every))}
    if _is_within(recorded.get("days"), _MOST_DAYS):
        found["days"] = recorded["days"]
    if "yearly" in found:
        week = recorded.get("week_of_year")
        found["week_of_year"] = week if _is_within(week, _WEEKS) else 1
    return cast("RetentionEntry", found)


def lengthened(now: RetentionEntry, before: RetentionEntry) -> RetentionEntry:
    """Return `now` with each field raised to its earlier value; nothing is ever shortened.

    A period that isn't understood is kept, because it may be the longer one.
    """
    found: RetentionEntry = {**now}
    if before.get("days", 0) > now.get("days", 0):
        found["days"] = before["days"]
    for every in EVERY:
        length = _length(now[every]) if every in now else 0
        if length is not None and (_length(before.get(every)) or 0) > length:
            found[every] = before[every]
    if "yearly" in found and "yearly" in before:
        found.setdefault("week_of_year", before["week_of_year"])
    return found


def long_term(retention: RetentionEntry) -> dict[str, str]:
    """Return the periods of the long-term policy; empty if there is none."""
    return {every: retention[every] for every in EVERY if every in retention}


def unknown_periods(retention: RetentionEntry) -> list[str]:
    """Return the periods that can't be compared."""
    return [str(span) for span in long_term(retention).values() if _length(span) is None]


def _length(span: object) -> int | None:
    if not isinstance(span, str) or not (parts := _SPAN.fullmatch(span)):
        return None
    return sum(int(n or 0) * unit for n, unit in zip(parts.groups(), _TWELFTHS, strict=True))


def _is_within(value: object, most: int) -> bool:
    return type(value) is int and 1 <= value <= most
