"""Divide the time of a recovery between people, Azure and drengine.

Steps run in parallel, so each moment counts once, for the first of these that applies:

1. No process drove the run: it waited for an operator.
2. Azure was working on a request, or hadn't shown its result yet.
3. drengine was checking or sending something.
4. A gate or a ceremony was open, or a step waited for a manual repair.

So a wait for an approver counts only for as long as nothing else was in progress.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from heapq import heappop, heappush
from itertools import pairwise
from typing import Final

from drengine.common.times import MINUTE_MS
from drengine.evidence.facts.types import EvidenceFacts, RunFacts, Share, StepFacts, Stretch

_FIRST_POLL_MS: Final = MINUTE_MS
"""A resumed run finds out within this time that Azure has finished an operation meanwhile."""


class Party(Enum):
    """Whom a recovery was waiting for."""

    OPERATOR = "operator"
    APPROVER = "approver"
    CUSTODIANS = "custodians"
    AZURE = "azure"
    DRENGINE = "drengine"

    @property
    def is_people(self) -> bool:
        """Whether the time counts as waiting for people."""
        return self not in (Party.AZURE, Party.DRENGINE)


@dataclass(frozen=True, slots=True)
class Period:
    """A time in which a recovery waited for one party.

    Attributes:
        gate: for an approver, the gate as `runbook/step`; the same in all child runs.
    """

    party: Party
    from_ms: int
    to_ms: int
    gate: str = ""

    @property
    def length_ms(self) -> int:
        """How long it lasted."""
        return self.to_ms - self.from_ms


# If periods overlap, the one with the lowest rank counts.
_UNDRIVEN, _AZURE_WORKS, _ENGINE_WORKS, _REQUEST_OPEN, _RETRY_DUE, _RUN_OPEN = range(6)


def divide_time(runs: Sequence[EvidenceFacts], from_ms: int, to_ms: int) -> list[Period]:
    """Return consecutive periods that cover the time from `from_ms` to `to_ms` exactly.

    Before the first run and between two runs, the recovery waits for an operator to start one.
    """
    ranked = [entry for facts in runs for entry in _rank_periods(facts)]
    ranked.sort(key=lambda entry: entry[1].from_ms, reverse=True)
    edges = {at_ms for _, period in ranked for at_ms in (period.from_ms, period.to_ms)}
    inner_edges = sorted(at_ms for at_ms in edges if from_ms < at_ms < to_ms)
    begun: list[tuple[int, int, Period]] = []  # a heap; within a rank, the oldest comes first
    periods = []
    for begin_ms, end_ms in pairwise([from_ms, *inner_edges, max(from_ms, to_ms)]):
        while ranked and ranked[-1][1].from_ms <= begin_ms:
            rank, period = ranked.pop()
            heappush(begun, (rank, -len(ranked), period))
        while begun and begun[0][2].to_ms <= begin_ms:
            heappop(begun)
        if begun:
            deciding = begun[0][2]
            periods.append(Period(deciding.party, begin_ms, end_ms, deciding.gate))
        else:
            periods.append(Period(Party.OPERATOR, begin_ms, end_ms))
    return periods


def find_undriven(facts: EvidenceFacts) -> Iterator[Stretch]:
    """Yield each time in which no process drove a run or any of its children."""
    root, *children = facts.runs
    for silence in root.undriven:
        # A parent records nothing while its children work.
        last_records_ms = (_silent_since(child, silence.to_ms) for child in children)
        from_ms = max((silence.from_ms, *last_records_ms))
        if from_ms < silence.to_ms:
            yield Stretch(Share.STOPPED, from_ms, silence.to_ms)


def _silent_since(child: RunFacts, resumed_ms: int) -> int:
    """Return the time of a child's last record before its root was resumed; 0 if it has none."""
    for silence in child.undriven:
        if silence.from_ms < resumed_ms <= silence.to_ms:
            return silence.from_ms
    return child.last.at_ms if child.last.at_ms < resumed_ms else 0


def _rank_periods(facts: EvidenceFacts) -> Iterator[tuple[int, Period]]:
    """Yield the overlapping periods of a run and its children, each with its rank."""
    end = facts.finished or facts.last
    yield _RUN_OPEN, Period(Party.DRENGINE, facts.created.at_ms, end.at_ms)
    ceremonies = {
        (delivery.run, delivery.step)
        for delivery in facts.deliveries
        if delivery.kind == "restore_blob"
    }
    requests = []
    for run in facts.runs:
        for step in run.steps:
            yield from _rank_work(step)
            party, gate = Party.OPERATOR, ""
            if step.kind == "gate":
                party, gate = Party.APPROVER, f"{run.runbook}/{step.id}"
            elif (run.run, step.id) in ceremonies:
                party = Party.CUSTODIANS
            stretches = (*step.stretches, *step.unconfirmed)
            waits = (stretch for stretch in stretches if stretch.share is Share.WAIT)
            requests += [Period(party, wait.from_ms, wait.to_ms, gate) for wait in waits]
    yield from ((_REQUEST_OPEN, request) for request in requests)

    for stop in find_undriven(facts):
        if _was_azure_busy_throughout(facts, stop):
            continue
        # A run that has stopped at a gate waits for that gate's approver.
        for request in requests:
            if request.from_ms <= stop.from_ms and stop.to_ms <= request.to_ms:
                yield _UNDRIVEN, Period(request.party, stop.from_ms, stop.to_ms, request.gate)
                break
        else:
            yield _UNDRIVEN, Period(Party.OPERATOR, stop.from_ms, stop.to_ms)


def _rank_work(step: StepFacts) -> Iterator[tuple[int, Period]]:
    """Yield the periods in which Azure or the engine worked on a step, each with its rank."""
    for stretch in (*step.stretches, *step.unconfirmed):
        if stretch.share is Share.CLOUD:
            yield _AZURE_WORKS, Period(Party.AZURE, stretch.from_ms, stretch.to_ms)
        elif stretch.share is Share.WORK:
            yield _ENGINE_WORKS, Period(Party.DRENGINE, stretch.from_ms, stretch.to_ms)
        elif stretch.share is Share.STOPPED:  # if the run is driven, the request will be retried
            yield _RETRY_DUE, Period(Party.AZURE, stretch.from_ms, stretch.to_ms)


def _was_azure_busy_throughout(facts: EvidenceFacts, stop: Stretch) -> bool:
    """Return whether an operation outlasted a stop, which then hasn't delayed the run."""
    return any(
        stretch.from_ms <= stop.from_ms and stretch.to_ms > stop.to_ms + _FIRST_POLL_MS
        for step in facts.steps
        for stretch in step.stretches
        if stretch.share is Share.CLOUD
    )
