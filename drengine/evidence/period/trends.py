"""Lay out the rows of events for `drengine trends`, and compare their recovery times."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.event.stated_start import judge_stated_start
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.period.events import EventRow
from drengine.evidence.report.compare import steps_by_path

_RECOVERED_VERDICTS: Final = (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)


def list_trends(
    events: Iterable[tuple[EventRow, Sequence[EvidenceFacts], Sequence[Mapping[str, Any]]]],
) -> list[dict[str, Any]]:
    """Return an entry for each row, with its runs (the main run first, or none) and additions.

    A recovery time is compared with that of the last event of its kind that recovered. An event
    without an exact recovery time isn't compared, and doesn't separate two that have one.
    """
    entries = []
    last_time_ms: dict[tuple[object, ...], int] = {}
    for row, runs, additions in events:
        entry, time = _describe_trend(row, runs, additions), row.recovery_time
        is_exact = not (time.is_lower_bound or time.is_upper_bound or row.stated_start)
        if is_exact and time.actual_ms is not None and row.verdict in _RECOVERED_VERDICTS:
            scenario = (row.origin, row.run_class, row.is_lab)
            entry["rto_before_ms"] = last_time_ms.get(scenario)
            last_time_ms[scenario] = time.actual_ms
        entries.append(entry)
    return entries


def _describe_trend(
    row: EventRow, runs: Sequence[EvidenceFacts], additions: Sequence[Mapping[str, Any]]
) -> dict[str, Any]:
    steps = steps_by_path(runs[0]) if runs else {}
    steps_ms = {name: step.spent_ms for name, step in steps.items()}
    stated = judge_stated_start(runs, additions) if row.stated_start else None
    time, age = row.recovery_time, row.backup_age
    return {
        "event": row.id,
        "run": row.run,
        "event_runs": list(row.runs),
        "class": str(row.run_class),
        "lab": row.is_lab,
        "runbook": row.runbook,
        "began_ms": row.began_ms,
        "verdict": str(row.verdict),
        "result": row.result,
        "reservation": row.reservation,
        "headline": row.headline,
        "health": row.health.name.lower(),
        "rto_ms": time.actual_ms,
        "is_lower_bound": time.is_lower_bound,
        "is_upper_bound": time.is_upper_bound,
        "rto_target_ms": time.target_ms,
        "rto": str(time.reached),
        "is_for_keys": time.is_for_keys,
        "rto_before_ms": None,
        "stated_start": {**stated.to_json(), "text": row.stated_start} if stated else None,
        "rpo_ms": age.actual_ms,
        "rpo_target_ms": age.target_ms,
        "rpo": str(age.reached),
        "deviations": row.deviations,
        "slowest": dict(sorted(steps_ms.items(), key=lambda pair: -pair[1])[:3]),
        "steps": steps_ms,
    }
