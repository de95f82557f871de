"""Define a period of whole days in UTC, and read one as people type it."""

import calendar
import re
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Final

from drengine.common.errors import UsageError
from drengine.common.text import shorten
from drengine.common.times import DAY_MS

MOST_YEARS: Final = 10
_FIRST_YEAR: Final = 2000

_YEAR: Final = r"(?P<year>\d{4})"
_SEPARATOR: Final = r"[-/. _]"
_DATE: Final = r"(\d{4})[-/](\d\d?)[-/](\d\d?)"
_TWO_DATES: Final = re.compile(rf"{_DATE} ?(?:\.\.\.?|to|--?|\u2013|[/,:_ ]) ?{_DATE}", re.ASCII)
_MONTH_NUMBERS: Final = frozendict({
    name: month.value for month in calendar.Month for name in (month.name, month.name[:3])
})
_NAMED_PERIODS: Final = (
    _YEAR,
    rf"{_YEAR}{_SEPARATOR}?q(?P<quarter>\d)",
    rf"q(?P<quarter>\d){_SEPARATOR}?{_YEAR}",
    rf"{_YEAR}{_SEPARATOR}(?P<month>\d\d?|[a-z]+)",
    rf"(?P<month>\d\d?|[a-z]+){_SEPARATOR}{_YEAR}",
)


@dataclass(frozen=True, slots=True)
class Period:
    """A year, a quarter, a month or the days between two dates.

    Attributes:
        name: as `--period` takes it, such as `2027-Q1`.
        end_ms: the first millisecond after the period.
    """

    name: str
    start_ms: int
    end_ms: int

    def __contains__(self, at_ms: int) -> bool:
        return self.start_ms <= at_ms < self.end_ms

    @property
    def first_day(self) -> date:
        """The day on which the period begins."""
        return _day_of(self.start_ms)

    @property
    def last_day(self) -> date:
        """The last day that belongs to the period."""
        return _day_of(self.end_ms - 1)


def parse_period(text: str, now_ms: int) -> Period:
    """Return the period that a person has typed. Both of two dates belong to it.

    Raises:
        UsageError: it is impossible, reversed or too long, or hasn't begun.
    """
    today = _day_of(now_ms)
    try:
        name, first, last = _read_days(" ".join(text.lower().split()))
        _check_days(first, last, today)
    except ValueError as error:
        raise UsageError(
            f"the period {shorten(text, 60)!r} can't be reported: {error}",
            hint=f"Give a year, a quarter, a month or two dates, in UTC: {today.year},"
            f" {name_last_quarter(now_ms)}, {today:%Y-%m} or {today:%Y}-01-01..{today}",
        ) from None
    return Period(name, _start_ms(first), _start_ms(last) + DAY_MS)


def name_last_quarter(now_ms: int) -> str:
    """Return the name of the last quarter that has ended, which auditors most often ask about."""
    today = _day_of(now_ms)
    ended = (today.month - 1) // 3
    return f"{today.year}-Q{ended}" if ended else f"{today.year - 1}-Q4"


def _read_days(text: str) -> tuple[str, date, date]:
    """Return a period's name, first day and last day; raise `ValueError` with the cause."""
    if dates := _TWO_DATES.fullmatch(text):
        first, last = _read_date(*dates.groups()[:3]), _read_date(*dates.groups()[3:])
        return f"{first}..{last}", first, last
    matches = (re.fullmatch(pattern, text, re.ASCII) for pattern in _NAMED_PERIODS)
    match = next(filter(None, matches), None)
    if match is None:
        raise ValueError("it isn't a year, a quarter, a month or two dates")
    parts = match.groupdict()
    name, first_month, last_month = parts["year"], 1, 12
    if "quarter" in parts:
        quarter = int(parts["quarter"])
        if quarter not in range(1, 5):
            raise ValueError("a year has the quarters Q1 to Q4")
        name, first_month, last_month = f"{name}-Q{quarter}", quarter * 3 - 2, quarter * 3
    elif "month" in parts:
        first_month = last_month = _read_month(parts["month"])
        name = f"{name}-{first_month:02}"
    year = int(parts["year"]) or 1  # there is no year 0, and `_check_days` refuses both
    _, days = calendar.monthrange(year, last_month)
    return name, date(year, first_month, 1), date(year, last_month, days)


def _read_month(text: str) -> int:
    month = int(text) if text.isdigit() else _MONTH_NUMBERS.get(text.upper(), 0)
    if month not in calendar.Month:
        raise ValueError(f"there is no month {text}")
    return month


def _read_date(year: str, month: str, day: str) -> date:
    try:
        return date(int(year), int(month), int(day))
    except ValueError:
        raise ValueError(f"there is no day {year}-{month}-{day}") from None


def _check_days(first: date, last: date, today: date) -> None:
    if last < first:
        raise ValueError("it ends before it begins")
    if first > today:
        raise ValueError(f"it is in the future; today is {today} in UTC")
    if first.year < _FIRST_YEAR:
        raise ValueError(f"it begins before the year {_FIRST_YEAR}")
    if (last.year - MOST_YEARS, last.month, last.day) >= (first.year, first.month, first.day):
        raise ValueError(f"it is longer than {MOST_YEARS} years")


def _day_of(at_ms: int) -> date:
    return datetime.fromtimestamp(at_ms // 1000, UTC).date()


def _start_ms(day: date) -> int:
    return calendar.timegm(day.timetuple()) * 1000
