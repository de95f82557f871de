"""Compare how long Azure keeps the backups of a managed database.

A retention is a mapping such as `{"days": 35, "yearly": "P10Y", "week_of_year": 1}`. `days` is the
short-term policy, and the rest is the long-term policy; what isn't kept has no entry.
"""

import re
from typing import Final, cast

from drengine.estate.inventory import RetentionEntry

EVERY: Final = ("weekly", "monthly", "yearly")
"""The members of a retention that hold the periods of the long-term policy."""

DEFAULT: Final[RetentionEntry] = {"days": 7}
"""The retention of a new database."""

_MOST_DAYS: Final = 35
_WEEKS: Final = 52
_PERIOD: Final = re.compile(
    r"P(?:(\d{1,4})Y)?(?:(\d{1,4})M)?(?:(\d{1,4})W)?(?:(\d{1,4})D)?", re.ASCII
)
_TWELFTHS: Final = (12 * 365, 365, 12 * 7, 12)
"""A year, a month, a week and a day in twelfths of a day, so that P12M equals P1Y."""


def recorded_retention(recorded: object) -> RetentionEntry | None:
    """Return the valid fields of an inventory's entry; None if it records no retention."""
    if not isinstance(recorded, dict):
        return None
    retention = {
        frequency: recorded[frequency]
        for frequency in EVERY
        if _period_length(recorded.get(frequency))
    }
    if _is_int_up_to(recorded.get("days"), _MOST_DAYS):
        retention["days"] = recorded["days"]
    if "yearly" in retention:
        week = recorded.get("week_of_year")
        retention["week_of_year"] = week if _is_int_up_to(week, _WEEKS) else 1
    return cast("RetentionEntry", retention)


def lengthen_retention(current: RetentionEntry, earlier: RetentionEntry) -> RetentionEntry:
    """Return `current` with each field raised to its earlier value; nothing is ever shortened.

    A current period that can't be parsed stays as it is, because it may be the longer one.
    """
    longest: RetentionEntry = {**current}
    if earlier.get("days", 0) > current.get("days", 0):
        longest["days"] = earlier["days"]
    for frequency in EVERY:
        length = _period_length(current[frequency]) if frequency in current else 0
        if length is not None and (_period_length(earlier.get(frequency)) or 0) > length:
            longest[frequency] = earlier[frequency]
    if "yearly" in longest and "yearly" in earlier:
        longest.setdefault("week_of_year", earlier["week_of_year"])
    return longest


def long_term(retention: RetentionEntry) -> dict[str, str]:
    """Return the periods of the long-term policy; empty if there is none."""
    return {frequency: retention[frequency] for frequency in EVERY if frequency in retention}


def unknown_periods(retention: RetentionEntry) -> list[str]:
    """Return the long-term periods that can't be parsed, and so can't be compared."""
    return [
        str(period) for period in long_term(retention).values() if _period_length(period) is None
    ]


def _period_length(period: object) -> int | None:
    """Return the length of a period such as `P10Y` in twelfths of a day; None if it is invalid."""
    if not isinstance(period, str):
        return None
    match = _PERIOD.fullmatch(period)
    if not match:
        return None
    counts = (int(count or 0) for count in match.groups())
    return sum(count * unit for count, unit in zip(counts, _TWELFTHS, strict=True))


def _is_int_up_to(value: object, most: int) -> bool:
    """Whether a value is an int, and not a bool, from 1 to `most`."""
    return type(value) is int and 1 <= value <= most
