"""Compare the clock of each host that drove a run with those of the services it asked."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import reduce
from typing import Final

from drengine.evidence.facts.json_fields import dated_answers, moment
from drengine.evidence.text import duration
from drengine.model.facts import CLOCK_LIMIT_MS, ClockFacts, DeviationFacts
from drengine.model.records import Record
from drengine.model.records import RecordType as R

CLOCK_OFF: Final = "clock off"
"""The kind of the deviation that a host's clock differed too much from the services' clocks."""


@dataclass(slots=True)
class ClockLog:
    """The clock offsets that the responses in one chain show.

    Attributes:
        openings: the records with which a process opened the run.
        per_process: the offset of each process that received a dated response.
    """

    openings: list[Record] = field(default_factory=list)
    per_process: list[ClockFacts] = field(default_factory=list)
    _is_new_process: bool = True

    def take(self, record: Record) -> None:
        """Read the next record."""
        if record.type is R.RUN_OPENED:
            self.openings.append(record)
            self._is_new_process = True
        for ahead_ms in dated_answers(record):
            if self._is_new_process:
                self.per_process.append(ClockFacts(moment(record), 0, ahead_ms))
                self._is_new_process = False
            response = ClockFacts(moment(record), 1, ahead_ms)
            self.per_process[-1] = _combine_clocks(self.per_process[-1], response)


def _combine_clocks(earlier: ClockFacts, later: ClockFacts) -> ClockFacts:
    """Add up the responses of two measurements, and keep the smaller offset."""
    smallest_ms = min(earlier.ahead_ms, later.ahead_ms, key=abs)
    return replace(earlier, answers=earlier.answers + later.answers, ahead_ms=smallest_ms)


def clocks_of(root: ClockLog, logs: Sequence[ClockLog]) -> Iterator[tuple[Record, ClockFacts]]:
    """Yield the opening record and the clock offset of each process that drove a run.

    A process that received no dated response is left out.

    Parameters:
        root: the log of the root run, which a process opens before any child run.
        logs: the logs of all chains.
    """
    clocks = [clock for log in logs for clock in log.per_process]
    clocks.sort(key=lambda clock: clock.at.at_ms)
    ends = [*(record.at_ms for record in root.openings[1:]), None]
    for opening, end_ms in zip(root.openings, ends, strict=False):
        of_process = [
            clock
            for clock in clocks
            if clock.at.at_ms >= opening.at_ms and (end_ms is None or clock.at.at_ms < end_ms)
        ]
        if of_process:
            yield opening, reduce(_combine_clocks, of_process)


def off_clocks(clocks: Sequence[tuple[Record, ClockFacts]]) -> Iterator[DeviationFacts]:
    """Yield a deviation for each host clock whose offset exceeds `CLOCK_LIMIT_MS`."""
    for opening, clock in clocks:
        if abs(clock.ahead_ms) > CLOCK_LIMIT_MS:
            yield DeviationFacts(
                kind=CLOCK_OFF,
                run=str(opening.run),
                step="",
                seq=opening.seq,
                at=moment(opening),
                actor="engine",
                text=f"the host's clock was {off(clock.ahead_ms)} the services'; at most"
                f" {duration(CLOCK_LIMIT_MS)} is taken for right",
                resolution="",
            )


def off(ahead_ms: int) -> str:
    """Return a clock offset in words, such as `2m ahead of` or `2m behind`."""
    direction = "ahead of" if ahead_ms >= 0 else "behind"
    return f"{duration(abs(ahead_ms))} {direction}"
