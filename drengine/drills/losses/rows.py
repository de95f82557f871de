"""Judge one loss of `drill --all` by its event's `Judgement`."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from drengine.common.text import format_duration, format_names, one_line
from drengine.common.times import minutes
from drengine.drills.request import DrillRequest
from drengine.drills.result import DrillResult
from drengine.estate.consumers.auto_heal import earliest_deadline_ms
from drengine.estate.recovery.outcome import Reached
from drengine.evidence.event.result import Judgement
from drengine.evidence.event.roster import RosterRow, RowKind, RowState
from drengine.evidence.period.events import EventRow


class RowStatus(StrEnum):
    """How a loss has ended. A row with a warning has passed."""

    PASSED = "passed"
    WARNING = "warning"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class LossRow:
    """How one loss would end. Consumers have their real names.

    Attributes:
        failures, warnings: a clause for each reason.
        runbooks: those that were played, in their order, without the follow-up run.
        headline: the event's result; empty if no run has begun.
        recovery_ms: from the loss until the last database was back; None if one isn't.
        keys_back_ms: from the loss until the consumers had their keys; None if they didn't.
        forecast_ms: what the last daily check has forecast for `keys_back_ms`.
        consumers: each consumer, with its state in the roster.
        report: the incident's page.
        event: its runs, as the report of a period lists them; None without a result.
    """

    loss: str
    failures: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    runbooks: tuple[str, ...] = ()
    headline: str = ""
    recovery_ms: int | None = None
    objective_ms: int | None = None
    keys_back_ms: int | None = None
    forecast_ms: int | None = None
    consumers: tuple[tuple[str, RowState], ...] = ()
    report: Path | None = None
    event: EventRow | None = None

    @property
    def status(self) -> RowStatus:
        """The worst of its reasons."""
        if self.failures:
            return RowStatus.FAILED
        return RowStatus.WARNING if self.warnings else RowStatus.PASSED

    @property
    def cells(self) -> dict[str, str]:
        """The texts of the table, by heading."""
        return {
            "Runbooks": ", ".join(self.runbooks) or "none",
            "Recovery time": format_duration(self.recovery_ms) if self.recovery_ms else "none",
            "Objective": minutes(self.objective_ms) if self.objective_ms else "",
        }


def judge_row(request: DrillRequest, result: DrillResult) -> LossRow:
    """Return the row of a loss that was played to its end."""
    judgement = result.judgement
    real_names = (
        {name.lab.lower(): name.real for name in request.twin.renamed} if request.twin else {}
    )
    consumers = [(_name(row, real_names), row.state) for row in judgement.roster.consumers]
    return LossRow(
        request.loss,
        failures=tuple(dict.fromkeys(map(one_line, _list_failures(result, real_names)))),
        warnings=tuple(_list_warnings(result, real_names)),
        runbooks=tuple(result.course.runbooks),
        headline=judgement.headline,
        recovery_ms=judgement.recovery_ms,
        objective_ms=judgement.rto.target_ms if judgement.rto else None,
        keys_back_ms=result.keys_back.after_loss_ms if result.keys_back else None,
        consumers=tuple(consumers),
        report=result.report,
        event=result.row,
    )


def fail_row(request: DrillRequest, reason: str) -> LossRow:
    """Return the row of a loss whose drill has no result."""
    known = (shortfall.text for shortfall in request.shortfalls)
    return LossRow(request.loss, failures=(*known, one_line(reason)))


def stays_down(state: RowState) -> bool:
    """Whether a consumer or database in this state fails its row. Unknown isn't "back"."""
    match state:
        case RowState.WITHOUT_KEY | RowState.NOT_ONLINE | RowState.UNKNOWN | RowState.LEFT_OUT:
            return True
        case RowState.WRITTEN_OFF | RowState.NOT_ARRIVED:
            return True
        case RowState.SERVING | RowState.REPLACED | RowState.ON_PARTNER | RowState.TO_RESEED:
            return False
        case RowState.STOPPED | RowState.REVOKED | RowState.NOT_AWAITED | RowState.NOT_CHECKED:
            return False  # the event wasn't meant to restore it


def _list_failures(result: DrillResult, real_names: Mapping[str, str]) -> Iterator[str]:
    judgement = result.judgement
    yield from (shortfall.text for shortfall in result.shortfalls)
    yield from result.course.obstacles
    by_state: dict[RowState, list[str]] = {}
    for row in _list_rows_down(judgement):
        by_state.setdefault(row.state, []).append(_name(row, real_names))
    for state, names in by_state.items():
        yield f"not back ({state.words}): {format_names(names)}"
    missed = [
        objective
        for objective in (judgement.rto, judgement.rpo)
        if objective and objective.reached is Reached.MISSED
    ]
    for objective in missed:
        actual = f"{format_duration(objective.actual_ms)}, " if objective.actual_ms else ""
        yield f"{objective.name} missed: {actual}over {minutes(objective.target_ms or 0)}"
    yield from (f"the evidence doesn't verify: {problem}" for problem in result.evidence_problems)
    has_failed = judgement.has_failed or (result.exit_code and not result.shortfalls)
    is_explained = result.run_seconds is not None and bool(by_state or missed)
    # The rows don't show a check of the service, which also keeps any geo-restore from following.
    if has_failed and (judgement.incident.is_service_unconfirmed or not is_explained):
        yield from result.reasons[:2] or [judgement.headline]


def _list_rows_down(judgement: Judgement) -> list[RosterRow]:
    """Return the consumers that stay down, and such databases of the other consumers."""
    down = [row for row in judgement.roster.rows if stays_down(row.state)]
    consumers = {row.id for row in down if row.kind is RowKind.CONSUMER}
    return [row for row in down if row.kind is RowKind.CONSUMER or row.id.owner not in consumers]


def _list_warnings(result: DrillResult, real_names: Mapping[str, str]) -> Iterator[str]:
    back = result.keys_back
    was_inaccessible = back is not None and back.inaccessible_ms is not None
    if back and was_inaccessible and back.after_loss_ms > earliest_deadline_ms(0, back.window_ms):
        yield (
            f"keys back after {format_duration(back.after_loss_ms)}, past Azure's"
            f" {minutes(back.window_ms)} auto-heal limit"
        )
    rows = result.judgement.roster.consumers
    if unchecked := [_name(row, real_names) for row in rows if row.state is RowState.NOT_CHECKED]:
        yield f"not checked: {format_names(unchecked)}"


def _name(row: RosterRow, real_names: Mapping[str, str]) -> str:
    consumer = real_names.get(row.id.consumer.lower(), row.id.consumer) or "an unnamed consumer"
    return "/".join(filter(None, (consumer, row.id.database)))
