"""Find the steps that decided when the last protector was switched, and who took the time."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from campaigns.recovery_time.incident import Incident
from drengine.common.ids import RunId
from drengine.engine.state.records import Record
from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.runbook import Step
from drengine.runs.history.planned_steps import runbook_of

Span = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Leg:
    """One step of the way, with times in milliseconds from the first record.

    Attributes:
        began_ms: when the step before it had ended.
        people_ms, service_ms: how long people thought, and the service worked or asked to wait.
    """

    step: str
    began_ms: int
    ended_ms: int
    people_ms: int
    service_ms: int

    @property
    def engine_ms(self) -> int:
        """What is left: the engine's computations, and its waits between looks."""
        return self.ended_ms - self.began_ms - self.people_ms - self.service_ms


def way(incident: Incident) -> list[Leg]:
    """Return the steps that followed each other until the last protector was switched."""
    start_ms = incident.records[0].at_ms
    service = [*incident.at_work.values(), *_asked_waits(incident.records)]
    legs, before_ms = [], start_ms
    for run, step in reversed([*_back(incident, *_last(incident))]):
        ended_ms = _ended_ms(incident, run, step)
        span = (before_ms, ended_ms)
        thought = incident.thinking.get((run, step))
        people_ms = covered_ms(span, [thought] if thought else [])
        service_ms = 0 if thought else covered_ms(span, service)
        name = f"{run}/{step}".partition("/")[2]
        legs.append(Leg(name, before_ms - start_ms, ended_ms - start_ms, people_ms, service_ms))
        before_ms = ended_ms
    return legs


def covered_ms(span: Span, others: Iterable[Span]) -> int:
    """Return how much of a span the others cover together."""
    covered, reached = 0, span[0]
    for began, ended in sorted(others):
        covered += max(min(ended, span[1]) - max(began, reached), 0)
        reached = max(reached, min(ended, span[1]))
    return covered


def _asked_waits(records: Iterable[Record]) -> Iterator[Span]:
    """Yield the waits that the service asked for with `Retry-After`, or reported as its work."""
    began: dict[tuple[str, str], int] = {}
    asked: dict[tuple[str, str], int] = {}
    for record in records:
        key = (record.run, str(record.body.get("step")))
        if record.type is R.ANSWER_OPERATION:
            operation = record.body["operation"]
            began[key] = record.at_ms
            asked[key] = operation["retry_after_ms"] or 0
            yield record.at_ms, min(record.at_ms + asked[key], record.body["not_before"])
            if operation["kind"] != "arm":
                asked[key] = 0  # the state of an HSM's own operations comes without the header
        elif record.type is R.OPERATION_POLLED:
            yield began[key], record.at_ms + asked[key]


def _last(incident: Incident) -> tuple[RunId, str]:
    ends = (
        (step.ended_ms, run, step.id)
        for run, state in incident.view.states.items()
        for step in state.steps.values()
        if step.id in (incident.last_step, "switch-secondary") and step.ended_ms
    )
    _, run, step = max(ends)
    return run, step


def _back(incident: Incident, run: RunId, name: str) -> Iterator[tuple[RunId, str]]:
    """Yield a step and those before it, always the one that ended last."""
    while True:
        yield run, name
        children = incident.view.states[run].steps[name].children.values()
        inside = [
            (child.run, step)
            for child in children
            for step in incident.view.states[child.run].steps
        ]
        before = inside or [*_before(incident, run, name)]
        if not before:
            return
        run, name = max(before, key=lambda step: _ended_ms(incident, *step))


def _before(incident: Incident, run: RunId, name: str) -> Iterator[tuple[RunId, str]]:
    """Yield what a step waited for; the first ones of a child run waited for its parent's."""
    runbook = runbook_of(incident.store, incident.view.states[run])
    assert runbook is not None
    step: Step = runbook.step(name)
    if step.needs:
        yield from ((run, need) for need in step.needs)
    elif "/" in run:
        parent = run.rpartition("/")[0]
        if parent not in incident.view.states:  # that is the step; the run is above it
            parent = parent.rpartition("/")[0]
        yield from _before(incident, RunId(parent), run.removeprefix(f"{parent}/").split("/")[0])


def _ended_ms(incident: Incident, run: RunId, name: str) -> int:
    step = incident.view.states[run].steps[name]
    return step.ended_ms or step.entered_ms
