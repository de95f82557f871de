"""Describe each event in one row, for the report of a period and for `trends`."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from drengine.common.ids import RunId
from drengine.estate.recovery.outcome import Reached
from drengine.estate.recovery.rows import Health


class EventCategory(StrEnum):
    """Why an event took place."""

    INCIDENT = "incident"
    TEST = "test"
    PLANNED_CHANGE = "planned change"


class EventEnd(StrEnum):
    """How far an event came."""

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


@dataclass(frozen=True, slots=True)
class EventRow:
    """An event and its result, from its runs' evidence and its signed additions alone.

    Attributes:
        run: the main run, which `drengine report` takes.
        runs: all its runs, the oldest first.
        subject: the HSM, vault or instance that it was about.
        began_ms: when its first run was created. This alone decides its period.
        last_ms: the time of its last record.
        result: the judgement's words, such as `recovered after a repair`.
        has_failed: as in `Judgement`.
        stated_start: what follows from a start that was stated after sealing; else empty.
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
