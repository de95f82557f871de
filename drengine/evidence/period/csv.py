"""Write the events of a period as a table for a spreadsheet."""

from typing import Final

from drengine.common.text import visible
from drengine.common.times import utc_seconds
from drengine.evidence.period.answers import describe_reached
from drengine.evidence.period.events import EventRow, Measured
from drengine.evidence.period.report import PeriodReport
from drengine.evidence.spreadsheet import escape_name, write_csv

_MEASURES: Final = ("seconds", "bound", "objective_seconds", "objective_is_default", "objective")
_COLUMNS: Final = (
    *("event", "listed_as", "where", "category", "scope", "class", "runbook", "subject"),
    *("began", "last_record", "end", "result", "has_failed", "is_for_keys"),
    *(f"recovery_time_{name}" for name in _MEASURES),
    *(f"backup_age_{name}" for name in _MEASURES),
    *("stated_start", "deviations", "cancelled_runs", "runs"),
)


def events_csv(report: PeriodReport) -> bytes:
    """Return a row for each event. `listed_as` tells those that the period counts from others."""
    groups = {
        "event of the period": report.events,
        "continued from an earlier period": report.continued,
        "drill on this machine": report.drills,
    }
    rows = [_list_cells(event, group) for group, events in groups.items() for event in events]
    return write_csv(_COLUMNS, rows)


def _list_cells(event: EventRow, group: str) -> list[str]:
    return [
        _escape(event.id),
        group,
        "lab" if event.is_lab else "Azure",
        event.category,
        event.scope,
        event.run_class,
        _escape(event.runbook),
        _escape(event.subject),
        # With its T and Z, a spreadsheet doesn't convert a time to the reader's locale.
        utc_seconds(event.began_ms),
        utc_seconds(event.last_ms),
        event.end,
        _escape(event.headline),
        _yes_or_no(event.has_failed),
        _yes_or_no(event.recovery_time.is_for_keys),
        *_list_measures(event.recovery_time),
        *_list_measures(event.backup_age),
        _escape(event.stated_start),
        str(event.deviations),
        str(event.cancelled_runs),
        _escape(" ".join(event.runs)),
    ]


def _list_measures(measured: Measured) -> list[str]:
    bounds = {"at least": measured.is_lower_bound, "at most": measured.is_upper_bound}
    applying = [bound for bound, applies in bounds.items() if applies]
    return [
        _seconds(measured.actual_ms),
        "roughly" if len(applying) > 1 else "".join(applying),
        _seconds(measured.target_ms),
        _yes_or_no(measured.is_default),
        describe_reached(measured),
    ]


def _escape(text: str) -> str:
    return escape_name(visible(text))


def _seconds(ms: int | None) -> str:
    """Return whole seconds, since the decimal sign depends on the reader's locale."""
    return "" if ms is None else str(ms // 1000)


def _yes_or_no(holds: bool) -> str:
    return "yes" if holds else "no"
