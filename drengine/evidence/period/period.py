"""Define a period of whole days in UTC."""

from dataclasses import dataclass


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
