"""Describe the verification of a period's package, on one screen."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from drengine.common.text import format_count, shorten
from drengine.evidence.bundle.compare_facts import is_this_build
from drengine.evidence.operations.period_package import PeriodCheck
from drengine.evidence.period.answers import find_ending, has_tried_nothing
from drengine.evidence.period.checks import BackupDay
from drengine.evidence.period.events import EventCategory, EventRow
from drengine.evidence.period.report import PeriodReport

_MOST_NAMED: Final = 3


def describe_period_result(check: PeriodCheck) -> Iterator[str]:
    """Yield the recomputed figures, what only the signer vouches for, and what wasn't checked."""
    report, notes = check.report, check.notes
    so_far = " so far" if report.is_so_far else ""
    in_azure = [row for row in report.events if not row.is_lab]
    in_lab = [row for row in report.events if row.is_lab]
    yield f"· Period {report.period.name}{so_far}, recomputed:"
    yield f"  In Azure: {_count_events(in_azure)}."
    if in_lab:
        yield f"  In a LAB: {_count_events(in_lab)}."
    if report.continued:
        yield f"  Continued from earlier periods: {format_count(len(report.continued), 'event')}."
    yield f"  {_describe_checks(report)}"
    yield from (f"⚠ {doubt[0].upper()}{doubt[1:]}." for doubt in check.check_doubts[:_MOST_NAMED])
    if len(check.check_doubts) > _MOST_NAMED:
        yield "⚠ More daily checks aren't verified (-o json lists all)."
    if notes.unsealed:
        yield f"⚠ Not sealed, so you rely on the signer: {_name(notes.unsealed)}."
    if notes.unsigned:
        yield f"⚠ Approvals aren't signed, so nothing proves who approved: {_name(notes.unsigned)}."
    if notes.break_glass:
        runs = list(dict.fromkeys(use["run"] for use in notes.break_glass))
        yield f"⚠ BREAK-GLASS was used, so one approval was enough: {_name(runs)}."
    if unread := report.sources.unread:
        sources = format_count(len(unread), "source")
        yield f"⚠ The record names {sources} that couldn't be read or verified."
    yield from (f"· {line}" for line in list_period_unchecked(check))
    if notes.doubts:
        events = format_count(len(notes.doubts), "event doesn't", "events don't")
        yield f"✗ {events} verify (-o json lists all). Do not rely on figures that include:"
        for event, doubts in list(notes.doubts.items())[:_MOST_NAMED]:
            yield f"  {event}: {shorten(doubts[0], 150)}"


def list_period_unchecked(check: PeriodCheck) -> list[str]:
    """Return what the verification of a period can't show."""
    is_current = is_this_build(str(check.signed.statement["build"]))
    pages = "" if is_current else "the sentences and totals of another version's record; "
    stated = "the last restore, corrective actions, tasks, controls, drills"
    return [
        f"Not recomputed: {stated}, the events' own records, the PDF.",
        f"Not checked: {pages}that the logs match Azure; that no event or sign-off is missing.",
    ]


def _describe_checks(report: PeriodReport) -> str:
    if not report.sources.checks:
        return "No daily check is recorded."
    checks = report.checks
    lab = " in a LAB" if checks.is_lab else ""
    days = f"{checks.days.count(BackupDay.TAKEN)} of {format_count(len(checks.days), 'day')}"
    open_findings = sum(finding.ended_ms is None for finding in checks.findings)
    findings = f"{format_count(len(checks.findings), 'finding')}, {open_findings} still open"
    return f"Daily checks{lab}: a backup is recorded for {days}; {findings}."


def _count_events(rows: Sequence[EventRow]) -> str:
    if not rows:
        return "no event"
    endings: dict[str, Counter[str]] = {}
    for row in rows:  # counted as on the record's first page
        is_no_test = row.category is EventCategory.TEST and has_tried_nothing(row)
        kind = "other exercise" if is_no_test else row.category
        endings.setdefault(kind, Counter())[find_ending(row)] += 1
    return "; ".join(
        f"{format_count(counts.total(), kind)} ({_list_counts(counts)})"
        for kind, counts in endings.items()
    )


def _list_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {ending}" for ending, count in counts.items())


def _name(ids: Sequence[str]) -> str:
    more = f" and {len(ids) - _MOST_NAMED} more" if len(ids) > _MOST_NAMED else ""
    return ", ".join(ids[:_MOST_NAMED]) + more
