"""Describe each event in one row, for the report of a period and for `trends`."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import Any, Final

import msgspec

from drengine.common.ids import RunId
from drengine.common.json_values import text
from drengine.engine.state.run import StepStatus
from drengine.estate.recovery.outcome import Reached, Verdict
from drengine.estate.recovery.purpose import needs_protection
from drengine.estate.recovery.rows import Health
from drengine.evidence.controls.predicates import is_planned_failover, is_practice, recovers_nothing
from drengine.evidence.event.identity import Event, EventRole
from drengine.evidence.event.result import Judgement, judge_incident, judge_run
from drengine.evidence.event.stated_start import StatedStart, judge_stated_start
from drengine.evidence.facts.accepted_risks import list_causes
from drengine.evidence.facts.times import incident_times
from drengine.evidence.facts.types import EvidenceFacts, ObjectiveFacts
from drengine.evidence.period.period import Period
from drengine.evidence.report.deviations import happenings_of
from drengine.runbook.types.runbook import RunClass

CANCELLED_EARLY: Final = "cancelled before any request"
_FAILURES: Final = (StepStatus.FAILED, StepStatus.REFUSED)
_SUBJECT_INPUTS: Final = (
    *("source_hsm", "hsm", "vault", "first_vault", "source_instance", "target_hsm", "region"),
)


class EventCategory(StrEnum):
    """Why an event took place."""

    INCIDENT = "incident"
    TEST = "test"
    PLANNED_CHANGE = "planned change"


class EventScope(StrEnum):
    """What an event's runbook is for. Only a recovery or a failover can test production."""

    RECOVERY = "recovery or failover"
    PRACTICE = "practice"
    NO_RECOVERY = "no recovery"


class EventEnd(StrEnum):
    """How far an event came. One that has finished may have failed."""

    FINISHED = "finished"
    CANCELLED = "cancelled"
    UNFINISHED = "unfinished"


@dataclass(frozen=True, slots=True)
class Measured:
    """A recovery time or a backup's age, with its objective.

    Attributes:
        is_default: the company hasn't chosen the target.
        is_for_keys: the time is a rehearsal's, which ends before any consumer would be switched.
    """

    actual_ms: int | None
    target_ms: int | None
    reached: Reached
    is_lower_bound: bool = False
    is_upper_bound: bool = False
    is_default: bool = False
    is_for_keys: bool = False

    @classmethod
    def of_objective(cls, objective: ObjectiveFacts) -> Measured:
        """Return what a run's evidence says about an objective."""
        return cls(
            objective.actual_ms,
            objective.target_ms,
            objective.reached,
            is_default=objective.is_default,
            is_for_keys=objective.is_for_keys,
        )


@dataclass(frozen=True, slots=True)
class EventRow:
    """An event and its result, from its runs' evidence and its signed additions alone.

    Attributes:
        run: the main run, which `drengine report` takes.
        runs: all its runs, the oldest first.
        subject: the HSM, vault, instance or region that it was about.
        began_ms: when its first run was created. This alone decides its period.
        last_ms: when its last run ended, or the last record of an open run. Sealing, which may
            come much later, doesn't change it.
        result: the judgement's words, such as `recovered after a repair`.
        has_failed: as in `Judgement`.
        stated_start: what follows from a start that was stated after sealing; else empty.
        reservation: that something is lost or left to do, such as `with losses`.
        verdict: the main run's sealed verdict, for programs.
        run_class: the main run's. A test with the class `tabletop` has recovered nothing.
        origin: the shipped runbook that `runbook` is, extends or copies.
        stated_time: the recovery time by a stated start; None if none follows from one.
        protection: whether the estate is ready for another loss; empty unless it is a recovery.
        title: the runbook's, which says what it does.
        cause: what kept consumers from their key in an incident; empty if none was found.
    """

    id: RunId
    run: RunId
    runs: Sequence[RunId]
    category: EventCategory
    is_lab: bool
    runbook: str
    subject: str
    began_ms: int
    last_ms: int
    end: EventEnd
    result: str
    health: Health
    has_failed: bool
    recovery_time: Measured
    backup_age: Measured
    deviations: int
    cancelled_runs: int = 0
    stated_start: str = ""
    reservation: str = ""
    verdict: Verdict = Verdict.NOT_FINISHED
    run_class: RunClass = RunClass.DRILL
    origin: str = ""
    scope: EventScope = EventScope.RECOVERY
    stated_time: Measured | None = None
    protection: str = ""
    title: str = ""
    cause: str = ""

    @property
    def headline(self) -> str:
        """The result in one line, such as `recovered, with losses; protected`."""
        result = ", ".join(filter(None, (self.result, self.reservation)))
        return "; ".join(filter(None, (result, self.protection)))

    def to_json(self) -> dict[str, Any]:
        """Return every field."""
        return {**asdict(self), "runs": list(self.runs), "health": self.health.name.lower()}

    @classmethod
    def from_json(cls, row: Mapping[str, Any]) -> EventRow:
        """Read the result of `to_json`; raise `LookupError`, `TypeError` or `ValueError`."""
        return msgspec.convert({**row, "health": Health[str(row["health"]).upper()].value}, cls)

    def goes_on_in(self, period: Period) -> bool:
        """Whether the event began before a period, and hadn't ended when that began."""
        has_ended = self.end is not EventEnd.UNFINISHED and self.last_ms < period.start_ms
        return self.began_ms < period.start_ms and not has_ended


def order_runs(event: Event, runs: Sequence[EvidenceFacts]) -> list[EvidenceFacts]:
    """Return those of `runs` that belong to an event, in its record's order: the main run first."""
    main = event.main_run.run
    facts_by_run = {facts.run: facts for facts in runs}
    ids = dict.fromkeys([*event.runs_of(main), *event.runs_before(main), *event.run_ids()])
    return [facts_by_run[run] for run in ids if run in facts_by_run]


def describe_event(
    event: Event,
    runs: Sequence[EvidenceFacts],
    additions: Sequence[Mapping[str, Any]] = (),
    judgement: Judgement | None = None,
) -> EventRow:
    """Return an event's row, with the result that `verify` computes from the same runs.

    Parameters:
        runs: the facts of its runs, in any order. The main run must be among them.
        additions: the rows of `read_additions`, which may state the event's start.
        judgement: for a drill, the one that its screen has shown.
    """
    runs = order_runs(event, runs)
    main = runs[0]
    judgement = judgement or _judge_event(event, runs)
    stated = judge_stated_start(runs, additions)
    row = EventRow(
        id=event.id,
        run=RunId(main.run),
        runs=event.run_ids(),
        category=_find_category(main),
        is_lab=main.is_lab,
        runbook=main.runs[0].runbook,
        subject=_name_subject(main),
        began_ms=event.runs[0].created_ms,
        last_ms=max((facts.finished or facts.last).at_ms for facts in runs),
        end=_find_end(main, judgement),
        result=judgement.verdict,
        health=judgement.health,
        has_failed=judgement.has_failed,
        recovery_time=_measure_recovery(runs, judgement),
        backup_age=Measured.of_objective(judgement.rpo or main.rpo),
        deviations=sum(len(happenings_of(facts)) for facts in runs),
        cancelled_runs=sum(map(_was_called_off, runs)),
        stated_start=str(stated or ""),
        reservation=judgement.reservation,
        verdict=main.verdict,
        run_class=RunClass(main.run_class),
        origin=main.runs[0].origin or main.runs[0].runbook,
        scope=_find_scope(main),
        title=main.title,
        cause="; ".join(list_causes(*runs)),
        stated_time=_measure_stated(stated),
        protection=judgement.standing.wording,
    )
    if event.main_run.role is EventRole.CATCH_UP:  # no consumer is back before the takeover
        row = replace(
            row,
            end=EventEnd.CANCELLED if main.is_cancelled else EventEnd.UNFINISHED,
            result=str(Verdict.NOT_RECOVERED),
            health=Health.DOWN,
            has_failed=True,
            recovery_time=Measured(None, row.recovery_time.target_ms, Reached.NOT_YET),
        )
    # A real loss stays "not recovered", however early its recovery was cancelled.
    is_unplayed = all(_was_called_off(facts) and not facts.sends for facts in runs)
    if is_unplayed and row.category is not EventCategory.INCIDENT:
        return replace(row, result=CANCELLED_EARLY, protection="")
    return row


def _judge_event(event: Event, runs: Sequence[EvidenceFacts]) -> Judgement:
    """Judge like the event's record: only the recovery of an HSM must be protected again."""
    main = runs[0]
    actions = {step.action for step in main.steps}
    is_recovery = needs_protection(actions, main.inputs, main.run_class)
    if is_recovery or event.run_ids(EventRole.FOLLOW_UP, EventRole.CATCH_UP):
        return judge_incident(runs)
    return judge_run(main, runs[1:])


def _find_category(main: EvidenceFacts) -> EventCategory:
    if main.is_planned_change:
        return EventCategory.PLANNED_CHANGE
    return EventCategory.INCIDENT if main.run_class == RunClass.INCIDENT else EventCategory.TEST


def _find_scope(main: EvidenceFacts) -> EventScope:
    if is_practice(main):
        return EventScope.PRACTICE
    if recovers_nothing(main) and not is_planned_failover(main):
        return EventScope.NO_RECOVERY
    return EventScope.RECOVERY


def _find_end(main: EvidenceFacts, judgement: Judgement) -> EventEnd:
    if main.status == "finished" or judgement.is_repaired:
        return EventEnd.FINISHED
    if not main.is_cancelled:
        return EventEnd.UNFINISHED
    return EventEnd.CANCELLED if _was_called_off(main) else EventEnd.FINISHED


def _was_called_off(facts: EvidenceFacts) -> bool:
    """Whether a run was cancelled. A test that was cleaned up after a failed step has failed."""
    has_failed_step = any(step.action and step.status in _FAILURES for step in facts.steps)
    is_failed_test = has_failed_step and facts.run_class != RunClass.INCIDENT
    return facts.is_cancelled and not is_failed_test


def _name_subject(main: EvidenceFacts) -> str:
    names = (text(main.inputs.get(name)) for name in _SUBJECT_INPUTS)
    return next(filter(None, names), "").rpartition("/")[2]  # of a resource id, only the name


def _measure_stated(stated: StatedStart | None) -> Measured | None:
    if stated is None or stated.rto is None or stated.rto.actual_ms is None:
        return None
    return replace(Measured.of_objective(stated.rto), is_lower_bound=not stated.is_exact)


def _measure_recovery(runs: Sequence[EvidenceFacts], judgement: Judgement) -> Measured:
    measured = Measured.of_objective(judgement.rto or runs[0].rto)
    if measured.actual_ms is None:
        return measured
    times = incident_times(runs)
    return replace(
        measured,
        is_lower_bound=runs[0].incident is not None and not times.is_start_known,
        is_upper_bound=times.service_back_earliest_ms is not None,
    )
