"""Sum up the daily checks of a period: the days with a backup, and the findings."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum


class BackupDay(StrEnum):
    """What the records show about a day. Without a record, a backup may still have been taken."""

    TAKEN = "backup taken"
    NOT_TAKEN = "checked, no backup"
    NO_RECORD = "no record"


@dataclass(frozen=True, slots=True)
class Gap:
    """Consecutive days without a recorded backup, as YYYY-MM-DD."""

    first_day: str
    last_day: str
    days: int


@dataclass(frozen=True, slots=True)
class FindingRow:
    """A finding of the daily check that was open during the period.

    Attributes:
        ended_ms: the first check of the period that no longer had it; None if it is still open.
        is_blocker: it would block a recovery.
    """

    rule: str
    message: str
    since_ms: int
    ended_ms: int | None
    is_blocker: bool


@dataclass(frozen=True, slots=True)
class CheckSummary:
    """What the daily checks of a period show.

    Attributes:
        days: each day of the period so far, the first day first.
        last_check_ms: the period's last check, by which findings are open; None without one.
        is_lab: the checks ran in a lab.
    """

    days: Sequence[BackupDay]
    longest_gap: Gap | None
    findings: Sequence[FindingRow]
    last_check_ms: int | None
    is_lab: bool
