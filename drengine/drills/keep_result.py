"""Leave a drill's result in the user's state directory, for `report --period` and `trends`."""

import secrets
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.common.text import one_line, shorten
from drengine.drills.request import DrillRequest
from drengine.estate.recovery.outcome import Reached
from drengine.estate.recovery.rows import Health
from drengine.evidence.event.identity import Event, EventRole, EventRun
from drengine.evidence.event.result import Judgement
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.period.events import (
    EventCategory,
    EventEnd,
    EventRow,
    Measured,
    describe_event,
)
from drengine.host.reporter import Reporter
from drengine.protect.period.drills import store_drill
from drengine.runbook.types.runbook import RunClass

WAS_INTERRUPTED: Final = "it was interrupted"


def describe_drill(runs: Sequence[EvidenceFacts], judgement: Judgement) -> EventRow:
    """Return the row of a drill's runs, the main run first, with its screen's judgement."""
    members = [
        EventRun(
            RunId(facts.run),
            EventRole.RECOVERY if facts is runs[0] else EventRole.OTHER,
            facts.created.at_ms,
        )
        for facts in sorted(runs, key=lambda facts: facts.created.at_ms)
    ]
    event = Event(members[0].run, members, RunClass.DRILL, is_lab=True)
    return describe_event(event, runs, judgement=judgement)


def keep_result(
    request: DrillRequest, row: EventRow | None, failure: str, reporter: Reporter
) -> None:
    """Store a drill's row. If that fails, it is only a warning.

    Parameters:
        row: None if the drill has ended before it had a result.
        failure: why the drill has failed; empty if it hasn't.
    """
    row = row or _describe_unplayed(request)
    if failure:
        row = _as_failed(row, shorten(one_line(failure), 200))
    try:
        now_ms = request.home.clock().now_ms()  # the lab's clock is hours ahead by now
        subject = request.loss or row.subject
        store_drill(request.home, replace(row, subject=subject, began_ms=now_ms, last_ms=now_ms))
    except DrError as error:
        reporter.warning(f"⚠ Reports won't list this drill: {error.message}")


def _as_failed(row: EventRow, failure: str) -> EventRow:
    if not row.run:
        result = f"failed: {failure}"
    elif not row.has_failed:
        result = f"failed, although the lab's run ended as {row.result}"
    elif row.end is not EventEnd.FINISHED:
        result = f"failed: {row.result}"
    else:
        return row
    # Its lab is gone, so a drill that has stopped never goes on.
    return replace(row, result=result, end=EventEnd.FINISHED, health=Health.DOWN, has_failed=True)


def _describe_unplayed(request: DrillRequest) -> EventRow:
    unmeasured = Measured(None, None, Reached.NOT_YET)
    return EventRow(
        id=RunId(f"drill-{secrets.token_hex(6)}"),
        run=RunId(""),
        runs=(),
        category=EventCategory.TEST,
        is_lab=True,
        runbook="drill --all" if request.loss else request.runbook,
        subject="",
        began_ms=0,
        last_ms=0,
        end=EventEnd.UNFINISHED,
        result="not finished",
        health=Health.DOWN,
        has_failed=True,
        recovery_time=unmeasured,
        backup_age=unmeasured,
        deviations=0,
    )
