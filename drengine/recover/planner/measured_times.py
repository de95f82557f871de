"""Replace the planning values on a path of steps with what the owner's own runs have measured."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from drengine.kit.measured_durations import (
    CEREMONY,
    OPERATOR,
    START,
    MeasuredDurations,
    approval_name,
    read_real_runs,
)
from drengine.kit.runbooks import RunbookInUse
from drengine.runbook.types.people_times import ANSWER_MS, GATHER_MS, PeopleTime
from drengine.runbook.types.plan_summary import PlannedLeg
from drengine.runbook.types.runbook import Step


@dataclass(frozen=True, slots=True)
class PathTime:
    """How long a path of steps takes.

    Attributes:
        planned_ms: the time by planning values alone.
        measured_ms, measured_in: the part of `total_ms` that was measured, and in which runs.
        rounds_ms: the part that is due to child runs that wait for each other.
    """

    total_ms: int = 0
    planned_ms: int = 0
    measured_ms: int = 0
    measured_in: frozenset[str] = frozenset()
    rounds_ms: int = 0
    people: PeopleTime = field(default_factory=PeopleTime)


class _TimedStep(NamedTuple):
    """The time of a step in all its rounds; `run` is empty if that is a planning value."""

    duration_ms: int
    run: str
    rounds: int = 1
    is_people: bool = False


def time_path(
    legs: Sequence[PlannedLeg],
    used: RunbookInUse,
    durations: MeasuredDurations,
    *,
    is_whole: bool = True,
    counts_start: bool = False,
) -> PathTime:
    """Return how long the steps of a plan's path take, with the measured times where there are any.

    A rehearsal is announced, but a loss isn't. So approvers are never expected to answer, nor
    custodians to gather, sooner than assumed. The team's time for the ceremony itself does count.

    Parameters:
        is_whole: the path does all the work of its runbook. It then takes at least as long as the
            last real run of that runbook did, whatever delayed that run.
        counts_start: the loss is yet to happen, so someone must first be reached to start the run.
    """
    if not legs:
        return PathTime()
    real_runs = read_real_runs(durations)
    steps = list(_time_steps(legs, used, durations, {real.run for real in real_runs}))
    total_ms = sum(step.duration_ms for step in steps)
    measured_ms = sum(step.duration_ms for step in steps if step.run)
    measured_in = {step.run for step in steps if step.run and step.duration_ms}
    waits = [step for step in steps if step.is_people]
    cited_runs = {wait.run for wait in waits}
    overrun_ms = 0
    for real in real_runs:
        if is_whole and real.runbook == used.name:
            cited_runs.add(real.run)
            if real.total_ms > total_ms:
                overrun_ms = real.total_ms - total_ms
                total_ms = measured_ms = real.total_ms
                measured_in = {real.run}
    start_ms, start_run = durations.get(START, (0, ""))
    if counts_start and start_ms:
        waits.append(_TimedStep(start_ms, start_run))
        total_ms += start_ms
        measured_ms += start_ms
        measured_in.add(start_run)
    people = PeopleTime(
        assumed_ms=sum(wait.duration_ms for wait in waits if not wait.run),
        measured_ms=sum(wait.duration_ms for wait in waits if wait.run),
        runs=tuple(real for real in real_runs if real.run in cited_runs),
        overrun_ms=overrun_ms,
    )
    return PathTime(
        total_ms=total_ms,
        planned_ms=sum(leg["expected_ms"] * leg["times"] for leg in legs),
        measured_ms=measured_ms,
        measured_in=frozenset(measured_in),
        rounds_ms=sum(step.duration_ms - step.duration_ms // step.rounds for step in steps),
        people=people,
    )


def _time_steps(
    legs: Sequence[PlannedLeg],
    used: RunbookInUse,
    durations: MeasuredDurations,
    real_runs: set[str],
) -> Iterator[_TimedStep]:
    """Yield the time of each leg, and the time that a run has had to wait for its operator."""
    # The steps of child runs have a leg for the earlier rounds, and another for the last one.
    rounds_by_path: Counter[str] = Counter()
    planned_by_path: Counter[str] = Counter()
    for leg in legs:
        rounds_by_path[leg["step"]] += leg["times"]
        planned_by_path[leg["step"]] += leg["expected_ms"] * leg["times"]
    gate_count = elapsed_ms = planned_elapsed_ms = 0
    for path, rounds in (+rounds_by_path).items():
        step = _step_at(used, path)
        planned_ms = planned_by_path[path]
        is_people = bool(step.gate or step.delivery)
        least_ms = planned_ms if is_people else 0
        if step.gate:
            gate_count += 1
            measured_ms, run = durations.get(approval_name(gate_count), (0, ""))
        elif step.delivery and step.delivery.kind == "restore_blob":
            measured_ms, run = durations.get(CEREMONY, (0, ""))
            # A quicker creation leaves more of the gathering to wait for.
            gather_ms = max(GATHER_MS - elapsed_ms, 0)
            assumed_ms = max(planned_ms - max(GATHER_MS - planned_elapsed_ms, 0), 0)
            planned_ms = gather_ms + assumed_ms
            # Azure's work may have hidden a part of the ceremony, so a very short one isn't used.
            least_ms = gather_ms + ANSWER_MS
            measured_ms = max(measured_ms, gather_ms + min(measured_ms, assumed_ms))
        else:
            round_ms, run = durations.get(step.action, (0, ""))
            measured_ms = round_ms * rounds
        # A run whose waits aren't known may have been slow, so it mustn't improve a forecast.
        if not run or measured_ms < (least_ms if run in real_runs else planned_ms):
            measured_ms, run = planned_ms, ""
        yield _TimedStep(measured_ms, run, rounds, is_people)
        elapsed_ms += measured_ms
        planned_elapsed_ms += planned_by_path[path]
    if OPERATOR in durations:
        yield _TimedStep(*durations[OPERATOR], is_people=True)


def _step_at(used: RunbookInUse, path: str) -> Step:
    """Return the step at a path such as `parent/step`."""
    *parents, last = path.split("/")
    runbook = used.runbook
    for parent in parents:
        runbook = used.children[runbook.step(parent).runbook]
    return runbook.step(last)
