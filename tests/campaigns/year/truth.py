"""What happened in a lab, by its own log. Nothing here reads a record of drengine."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from itertools import groupby
from pathlib import Path

from drengine.lab import commands

HSM = "contoso--hsm"
TAKEN, NOT_TAKEN, NO_RECORD = "backup taken", "checked, no backup", "no record"


@dataclass(frozen=True)
class Span:
    """A period, as `--period` takes it, with its first day and the day after its last."""

    name: str
    first: date
    after: date

    @classmethod
    def of_quarter(cls, year: int, number: int) -> Span:
        after = date(year + number // 4, number % 4 * 3 + 1, 1)
        return cls(f"{year}-Q{number}", date(year, number * 3 - 2, 1), after)

    @property
    def days(self) -> list[date]:
        return [self.first + timedelta(number) for number in range((self.after - self.first).days)]


def day_of(at_ms: int) -> date:
    return datetime.fromtimestamp(at_ms / 1000, UTC).date()


class Truth:
    def __init__(self, lab: Path) -> None:
        self._rows = [row for row in commands.log(lab) if row["effect"]]

    def rows(self, effect: str, target: str = "") -> list[dict]:
        return [row for row in self._rows if row["effect"] == effect and target in row["target"]]

    def time_of(self, effect: str, target: str = "") -> int:
        (row,) = self.rows(effect, target)
        return row["virtual_ms"]

    def backups_before(self, at_ms: int) -> list[dict]:
        done = self.rows("hsm.backup.done", HSM)
        return [
            row
            for row in done
            if row["detail"]["status"] == "Succeeded" and row["virtual_ms"] < at_ms
        ]

    def backup_days(self, span: Span) -> list[str]:
        states = {
            day_of(row["virtual_ms"]): TAKEN
            if row["detail"]["status"] == "Succeeded"
            else NOT_TAKEN
            for row in self.rows("hsm.backup.done", HSM)
        }
        return [states.get(day, NO_RECORD) for day in span.days]

    def longest_gap(self, span: Span) -> tuple[str, str, int] | None:
        """Return the first day, the last day and the length of the first of the longest gaps."""
        states = dict(zip(span.days, self.backup_days(span), strict=True))
        stretches = groupby(states, key=lambda day: states[day] == TAKEN)
        gap = max((list(days) for is_taken, days in stretches if not is_taken), key=len, default=[])
        return (str(gap[0]), str(gap[-1]), len(gap)) if gap else None
