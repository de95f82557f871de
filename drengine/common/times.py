"""Convert between UTC text and milliseconds.

Times are always written in one form, but the other forms that people and services use are read
as well.
"""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from drengine.common.text import format_duration, strip_quotes

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS

SAME_TIME_MS: Final = 30_000
"""How far two readings of the same time may differ. Another HSM of the same name is minutes
younger, because the first had to be deleted and purged before it."""

SKEW_MS: Final = 15 * MINUTE_MS
"""How far apart the clocks of two people's machines may be. `templates/verify.py` repeats it."""

# Some versions of Python read 24:00 as the next midnight. Refuse it: each time has one text.
_EXACT: Final = re.compile(r"\d{4}-\d\d-\d\dT([01]\d|2[0-3]):[0-5]\d:[0-5]\d\.\d{3}Z", re.ASCII)
_INSTANT: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(?:Z|\+00:00)", re.ASCII
)
_TYPED: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)[T ]+(\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?) ?(Z|UTC|GMT|[+-]\d\d:?\d\d)?",
    re.ASCII | re.IGNORECASE,
)
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - all arithmetic here is UTC without a zone
_MILLISECOND: Final = timedelta(milliseconds=1)
_MAX_MS: Final = 253_402_300_799_999  # 9999-12-31T23:59:59.999Z


def utc_text(ms: int) -> str:
    """Return epoch milliseconds as `2026-11-22T10:00:00.123Z`.

    Raises:
        ValueError: before 1970 or after 9999.
    """
    if type(ms) is not int or not 0 <= ms <= _MAX_MS:
        raise ValueError(f"{ms!r} is not a time in epoch milliseconds from 1970 to 9999")
    return f"{(_EPOCH + ms * _MILLISECOND).isoformat(timespec='milliseconds')}Z"


def utc_seconds(ms: int) -> str:
    """Return epoch milliseconds as `2026-11-22T10:00:00Z`, for people and for services."""
    return f"{utc_text(ms)[:19]}Z"


def utc_minute(ms: int) -> str:
    """Return the hour and minute of an instant, such as `19:13`."""
    return utc_seconds(ms)[11:16]


def describe_clock_ahead(signer: str, signed_ms: int, now_ms: int) -> str:
    """Say that a signer's clock is ahead of this machine's, by how much, and what to do."""
    lead = format_duration(signed_ms - now_ms)
    return (
        f"the clock of {signer} is at least {lead} ahead of this machine's,"
        f" which shows {utc_seconds(now_ms)}. Correct the time and time zone of the machine that"
        " is wrong"
    )


def utc_ms(text: object) -> int:
    """Return the epoch milliseconds of a text in exactly the form that `utc_text` writes.

    Raises:
        ValueError: the text has any other form, or is before 1970.
    """
    if not isinstance(text, str) or not _EXACT.fullmatch(text):
        raise ValueError(f"{str(text)[:40]!r} is not a time like 2026-11-22T10:00:00.123Z")
    ms = (datetime.fromisoformat(text[:-1]) - _EPOCH) // _MILLISECOND
    if ms < 0:
        raise ValueError(f"{text!r} is before 1970")
    return ms


def typed_time(text: str) -> str:
    """Convert a time that a person or `az` wrote to UTC text: `2026-11-22T03:00:00Z`.

    Raises:
        ValueError: it is not a time, it has no time zone, or it is before 1970.
    """
    moment = _parse_typed_time(text)
    if moment < _EPOCH:
        raise ValueError("the time is before 1970")
    return f"{moment.isoformat()}Z"


def _parse_typed_time(text: str) -> datetime:
    """Parse a time that has a time zone, and return it as a naive UTC datetime.

    Raises:
        ValueError: it is not a time, has no time zone, or is out of range.
    """
    match = _TYPED.fullmatch(" ".join(strip_quotes(text).split()))
    if match is None:
        raise ValueError("expected a UTC time such as 2026-11-22T03:00:00Z")
    if match[3] is None:
        raise ValueError("the time does not say its zone: add Z for UTC, or +01:00 for Berlin")
    zone = match[3] if match[3][0] in "+-" else "+00:00"
    try:
        moment = datetime.fromisoformat(f"{match[1]}T{match[2]}{zone}").astimezone(UTC)
        return moment.replace(tzinfo=None)
    except OverflowError:
        raise ValueError("the time is out of range") from None


def typed_ms(text: str) -> int:
    """Convert a time that a person or `az` wrote to epoch milliseconds.

    Raises:
        ValueError: it is not a time, or it has no time zone.
    """
    return (_parse_typed_time(text) - _EPOCH) // _MILLISECOND


def instant_ms(value: object) -> int | None:
    """Return the epoch milliseconds of a UTC text, with or without fractions; else None.

    Services write 0001-01-01 for an unknown time, so any time before 1970 gives None.
    """
    match = _INSTANT.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        return None
    try:
        moment = datetime.fromisoformat(f"{match[1]}T{match[2]}")
    except ValueError:
        return None
    fraction = int((match[3] or "0")[:3].ljust(3, "0"))
    ms = (moment - _EPOCH) // _MILLISECOND + fraction
    return ms if ms >= 0 else None


def is_same_time(first: object, second: object) -> bool:
    """Whether two times are both known, and differ by no more than `SAME_TIME_MS`."""
    first_ms, second_ms = instant_ms(first), instant_ms(second)
    if first_ms is None or second_ms is None:
        return False
    return abs(first_ms - second_ms) <= SAME_TIME_MS


def minutes(ms: int) -> str:
    """Return a duration as text, rounded up to minutes."""
    return format_duration(-(-ms // MINUTE_MS) * MINUTE_MS)


def whole_minutes(ms: int) -> str:
    """Return a duration as text, rounded down to minutes if it is at least one."""
    return format_duration(ms // MINUTE_MS * MINUTE_MS or ms)
