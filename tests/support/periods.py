"""Reports of periods, built from rows, for the tests of what shows them."""

from dataclasses import replace

from drengine.common.times import typed_ms
from drengine.estate.recovery.outcome import Reached
from drengine.estate.recovery.rows import Health
from drengine.evidence.controls.coverage import FRAMEWORKS, Coverage, Covered
from drengine.evidence.period.checks import BackupDay, CheckSummary, FindingRow, Gap
from drengine.evidence.period.events import EventCategory, EventEnd, EventRow, Measured
from drengine.evidence.period.period import Period
from drengine.evidence.period.report import (
    ActionRow,
    LastRestore,
    PeriodReport,
    Sources,
    UnreadRecord,
)

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
START = typed_ms("2027-01-01T00:00Z")
QUARTER = Period("2027-Q1", START, START + 90 * DAY)
NO_TIME = Measured(None, 4 * HOUR, Reached.NOT_SHOWN)
FAILED = {"result": "not passed", "health": Health.DOWN, "has_failed": True}
LATE = {
    "recovery_time": Measured(5 * HOUR, 4 * HOUR, Reached.MISSED),
    "result": "recovered, objective missed",
    "health": Health.AT_RISK,
    "has_failed": True,
}


def event(day=10, **changes):
    """Return a passed rehearsal in Azure, so many days into the quarter."""
    run = f"r-{day:012x}"
    passed = EventRow(
        id=run,
        run=run,
        runs=[run],
        category=EventCategory.TEST,
        is_lab=False,
        runbook="mhsm-rehearsal",
        subject="contoso-hsm",
        began_ms=START + day * DAY,
        last_ms=START + day * DAY + HOUR,
        end=EventEnd.FINISHED,
        result="passed",
        health=Health.GOOD,
        has_failed=False,
        recovery_time=Measured(42 * MINUTE, 4 * HOUR, Reached.MET, is_for_keys=True),
        backup_age=Measured(7 * HOUR, DAY, Reached.MET),
        deviations=0,
    )
    return replace(passed, **changes)


def action(**changes):
    """Return a corrective action that is overdue."""
    overdue = ActionRow(
        id="CA-1",
        title="Replace the custodian's expired certificate",
        owner="olga",
        due="2027-02-01",
        run=event().run,
        opened_ms=START + 11 * DAY,
        opened_by="ben",
        closed_ms=None,
        closed_by="",
        closing_note="",
        was_open=True,
        was_overdue=True,
    )
    return replace(overdue, **changes)


def report(**changes):
    """Return a quarter in which nothing was recorded."""
    empty = PeriodReport(
        period=QUARTER,
        written_ms=QUARTER.end_ms + DAY,
        estate="contoso-hsm",
        events=[],
        continued=[],
        drills=[],
        last_restore=None,
        checks=CheckSummary(
            [BackupDay.NO_RECORD] * 90, Gap("2027-01-01", "2027-03-31", 90), [], None, False
        ),
        actions=[],
        open_tasks=0,
        controls=[],
        sources=Sources(None, "", 0, 0, []),
    )
    return replace(empty, **changes)


def checks(**changes):
    """Return a quarter's checks with five days without a backup, and one open finding."""
    days = [BackupDay.TAKEN] * 40 + [BackupDay.NOT_TAKEN] + [BackupDay.NO_RECORD] * 4
    summary = CheckSummary(
        days=days + [BackupDay.TAKEN] * 45,
        longest_gap=Gap("2027-02-10", "2027-02-14", 5),
        findings=[
            FindingRow("R01", "The newest backup is too old.", START, START + 45 * DAY, True),
            FindingRow("R02", "A certificate expires soon.", START + 70 * DAY, None, False),
        ],
        last_check_ms=QUARTER.end_ms - HOUR,
        is_lab=False,
    )
    return replace(summary, **changes)


def crowded_decade():
    """Return ten years with 300 events, long names, and something in every part of the record."""
    long_name = "contoso-payments-production-westeurope-" * 3
    sentence = "The backup container can't be read by the identity of the daily job. " * 4
    variants = [
        {},
        {"recovery_time": Measured(HOUR, 2 * HOUR, Reached.NOT_KNOWN, True, is_default=True)},
        LATE,
        FAILED | {"recovery_time": NO_TIME, "end": EventEnd.CANCELLED},
        FAILED | {"result": sentence, "stated_start": sentence, "deviations": 3},
    ]
    events = [
        event(
            number * 12,
            category=list(EventCategory)[number % 3],
            is_lab=number % 7 == 0,
            runbook=long_name,
            subject=long_name,
            title=sentence,
            **variants[number % 5],
        )
        for number in range(300)
    ]
    decade = Period("2027-01-01..2036-12-31", START, START + 3653 * DAY)
    findings = [FindingRow("R01", sentence, START + day * DAY, None, True) for day in range(20)]
    return report(
        period=decade,
        written_ms=decade.end_ms - 1,
        estate=long_name,
        events=events,
        continued=[event(-3)],
        drills=[event(5, is_lab=True)],
        last_restore=LastRestore(events[1].id, START + DAY, long_name, False, False),
        checks=checks(days=(list(checks().days) * 41)[:3653], findings=findings),
        actions=[action(id=f"CA-{n}", title=sentence, owner=long_name) for n in range(20)],
        open_tasks=4,
        controls=[
            Covered("SOC 2", "A1.3", "Recovery tests", events[1].run, "partly", 1, False, ("x",))
        ],
        sources=Sources(3, sentence, 400, 3000, [UnreadRecord(long_name, sentence)]),
    )


def coverage_of(runs, actions=None, *, frameworks=FRAMEWORKS, count_lab=False):
    """Return each control with the one of these runs that supports it best."""
    coverage = Coverage(frameworks, count_lab=count_lab)
    coverage.add(runs, actions)
    return coverage.rows()
