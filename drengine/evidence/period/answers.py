"""Answer an auditor's first questions about a period, for the record and for the terminal."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from drengine.common.text import format_count, format_duration, shorten
from drengine.estate.recovery.outcome import Reached
from drengine.estate.recovery.rows import Health
from drengine.evidence.period.checks import BackupDay, CheckSummary
from drengine.evidence.period.events import EventCategory, EventEnd, EventRow, Measured
from drengine.evidence.period.report import ActionRow, PeriodReport
from drengine.evidence.text import day, duration_at_most

_MOST_EVENTS: Final = 8
"""So many events have a line of their own, in all answers together: the first page must fit."""

_MOST_ITEMS: Final = 3
_LONGEST_NAME: Final = 32
_LONGEST_TEXT: Final = 80


@dataclass(frozen=True, slots=True)
class Answer:
    """One answer of the first page.

    Attributes:
        health: None if it is neither good nor bad. Nothing of a lab is good.
        details: a line for each of the worst events, findings or actions.
    """

    label: str
    text: str
    health: Health | None
    details: Sequence[str] = ()


class Ending(StrEnum):
    """The group in which an event is counted, by its own result. The worst is first."""

    FAILED = "failed"
    UNFINISHED = "unfinished"
    CANCELLED = "cancelled"
    MISSED = "missed an objective"
    WITH_RESERVATIONS = "succeeded with reservations"
    SUCCEEDED = "succeeded"


def find_ending(event: EventRow) -> Ending:
    """Return the group in which an event is counted."""
    if event.end is EventEnd.UNFINISHED:
        return Ending.UNFINISHED
    if event.end is EventEnd.CANCELLED:
        return Ending.CANCELLED
    has_missed = Reached.MISSED in (event.recovery_time.reached, event.backup_age.reached)
    if has_missed and event.health is not Health.DOWN:
        return Ending.MISSED
    if event.has_failed:
        return Ending.FAILED
    return Ending.SUCCEEDED if event.health is Health.GOOD else Ending.WITH_RESERVATIONS


def list_answers(report: PeriodReport) -> list[Answer]:
    """Return the answers of the first page. The first is about the tests in Azure."""
    answers = [
        *_answer_events(report),
        _answer_last_restore(report),
        _answer_backups(report.checks),
        _answer_findings(report.checks),
        _answer_actions(report),
    ]
    if gaps := _describe_missing_sources(report):
        answers.append(Answer("Incomplete", gaps, Health.DOWN))
    return answers


def describe_period(report: PeriodReport) -> str:
    """Return a period's days, such as `2027-01-01 to 2027-03-31 (UTC)`."""
    days = f"{day(report.period.start_ms)} to {day(report.period.end_ms - 1)} (UTC)"
    return f"{days}, so far: until {day(report.written_ms)}" if report.is_so_far else days


def describe_value(measured: Measured) -> str:
    """Return a measured time, which may be only a bound; empty if there is none."""
    if measured.actual_ms is None:
        return ""
    if measured.is_lower_bound and measured.is_upper_bound:  # neither end of it was seen
        return f"roughly {format_duration(measured.actual_ms)}"
    if measured.is_lower_bound:
        return f"at least {format_duration(measured.actual_ms)}"
    if measured.is_upper_bound:
        return f"at most {duration_at_most(measured.actual_ms)}"
    return format_duration(measured.actual_ms)


def describe_objective(measured: Measured) -> str:
    """Return an objective and whether it was reached, such as `default objective 4h: met`."""
    if measured.target_ms is None:
        return "no objective"
    label = "default objective" if measured.is_default else "objective"
    reached = str(measured.reached)
    if measured.is_for_keys and measured.reached is Reached.MET:
        reached = "met for the keys"
    return f"{label} {format_duration(measured.target_ms)}: {reached}"


def describe_measured(measured: Measured) -> str:
    """Return a time with its objective, such as `12m55s (objective 4h: met)`."""
    return f"{describe_value(measured) or 'none'} ({describe_objective(measured)})"


def _answer_events(report: PeriodReport) -> list[Answer]:
    """Return the answers on tests and incidents in Azure, and on other events if there are any."""
    in_lab = [event for event in report.events if event.is_lab]
    tests, incidents, changes = (
        [event for event in report.events if event.category is category and not event.is_lab]
        for category in (EventCategory.TEST, EventCategory.INCIDENT, EventCategory.PLANNED_CHANGE)
    )
    shown = sorted(report.events, key=lambda event: (event.is_lab, _rank(event)))[:_MOST_EVENTS]
    when = "in this period so far" if report.is_so_far else "in this period"

    def answer(label: str, what: str, events: Sequence[EventRow]) -> Answer:
        health = min(event.health for event in events)
        return Answer(label, f"{what}: {_count(events)}.", health, _list_events(events, shown))

    answers = [
        answer("Tests", f"{format_count(len(tests), 'test')} in Azure", tests)
        if tests
        else Answer("Tests", f"No test in Azure is recorded {when}.", Health.DOWN),
        answer("Incidents", f"{format_count(len(incidents), 'incident')} in Azure", incidents)
        if incidents
        else Answer("Incidents", f"No incident in Azure is recorded {when}.", None),
    ]
    if changes:
        what = f"{format_count(len(changes), 'planned change')} in Azure"
        answers.append(answer("Changes", what, changes))
    if report.continued:
        earlier = format_count(len(report.continued), "earlier event")
        text = f"{earlier} went on in this period. An event counts in the period in which it began."
        answers.append(Answer("Continued", text, None))
    if in_lab or report.drills:
        answers.append(_answer_lab(in_lab, report.drills, shown))
    return answers


def _answer_lab(
    events: Sequence[EventRow], drills: Sequence[EventRow], shown: Sequence[EventRow]
) -> Answer:
    sentences = []
    if events:
        sentences.append(f"{format_count(len(events), 'event')} in a lab: {_count(events)}.")
    if drills:
        sentences.append(f"{format_count(len(drills), 'drill')} on this machine: {_count(drills)}.")
    sentences.append("A lab simulates Azure, and supports no control.")
    return Answer("In a lab", " ".join(sentences), None, _list_events(events, shown))


def _rank(event: EventRow) -> tuple[int, int]:
    """Return the key by which the worst event sorts first, and among equals the newest."""
    return list(Ending).index(find_ending(event)), -event.began_ms


def _count(events: Sequence[EventRow]) -> str:
    counts = Counter(map(find_ending, events))
    return ", ".join(f"{counts[ending]} {ending}" for ending in Ending if counts[ending])


def _list_events(events: Sequence[EventRow], shown: Sequence[EventRow]) -> list[str]:
    lines = [_describe_event(event) for event in events if event in shown]
    return _add_rest(lines, len(events)) if lines else []


def _add_rest(lines: Sequence[str], total: int) -> list[str]:
    rest = total - len(lines)
    return [*lines, f"{rest} more in the record's tables."] if rest else [*lines]


def _describe_event(event: EventRow) -> str:
    what = shorten(event.runbook, _LONGEST_NAME)
    if event.subject:
        what += f" of {shorten(event.subject, _LONGEST_NAME)}"
    if event.is_lab:
        what = f"{event.category}, {what}"
    sentences = [f"{day(event.began_ms)} {what}: {shorten(event.result, _LONGEST_TEXT)}."]
    if event.recovery_time.actual_ms is not None:
        sentences.append(f"Recovery time {describe_measured(event.recovery_time)}.")
    elif event.recovery_time.target_ms is not None:
        sentences.append(f"No recovery time ({describe_objective(event.recovery_time)}).")
    if event.backup_age.actual_ms is not None:
        sentences.append(f"Backup age {describe_measured(event.backup_age)}.")
    if event.stated_start:
        sentences.append("Its start was stated later.")
    return " ".join(sentences)


def _answer_last_restore(report: PeriodReport) -> Answer:
    label, restore = "Last restore", report.last_restore
    never = "No restore of a stored backup in Azure is recorded."
    if restore is None:
        return Answer(label, never, Health.DOWN)
    how = "a recovery" if restore.is_recovery else "a rehearsal"
    when = f"on {day(restore.at_ms)}, by {how}"
    is_in_period = restore.at_ms in report.period
    if not is_in_period:
        when += ", before this period"
    if restore.is_lab:
        return Answer(label, f"{never} In a lab, one was last restored {when}.", Health.DOWN)
    health = Health.GOOD if is_in_period else Health.AT_RISK
    return Answer(label, f"A stored backup was last restored {when}.", health)


def _answer_backups(checks: CheckSummary) -> Answer:
    counts, gap = Counter(checks.days), checks.longest_gap
    days = format_count(len(checks.days), "day")
    if counts[BackupDay.NO_RECORD] == len(checks.days):
        return Answer("Backups", f"Unknown: no record for any of the {days}.", Health.UNKNOWN)
    sentences = [f"A backup was taken on {counts[BackupDay.TAKEN]} of {days}."]
    if counts[BackupDay.NOT_TAKEN]:
        sentences.append(f"Checked, but none: {format_count(counts[BackupDay.NOT_TAKEN], 'day')}.")
    if counts[BackupDay.NO_RECORD]:
        sentences.append(f"No record: {format_count(counts[BackupDay.NO_RECORD], 'day')}.")
    if gap is None:
        sentences.append("There was no gap.")
    else:
        dates = " to ".join(dict.fromkeys((gap.first_day, gap.last_day)))
        sentences.append(f"The longest gap was {format_count(gap.days, 'day')} ({dates}).")
    health = Health.AT_RISK if gap else Health.GOOD
    if not counts[BackupDay.TAKEN]:
        health = Health.DOWN
    return _label_lab(checks, Answer("Backups", " ".join(sentences), health))


def _answer_findings(checks: CheckSummary) -> Answer:
    if checks.last_check_ms is None:
        return Answer("Findings", "Unknown: no check is recorded in this period.", Health.UNKNOWN)
    findings = [finding for finding in checks.findings if finding.ended_ms is None]
    findings.sort(key=lambda finding: (not finding.is_blocker, finding.since_ms))
    blockers = sum(finding.is_blocker for finding in findings)
    text = f"{len(findings) or 'None'} open at the last check, on {day(checks.last_check_ms)}"
    health = Health.AT_RISK if findings else Health.GOOD
    if blockers:
        text += f"; {blockers} would block a recovery"
        health = Health.DOWN
    if ended := len(checks.findings) - len(findings):
        text += f". {ended} ended in this period"
    lines = [
        f"Since {day(finding.since_ms)}: {shorten(finding.message, _LONGEST_TEXT)}"
        for finding in findings[:_MOST_ITEMS]
    ]
    details = _add_rest(lines, len(findings))
    return _label_lab(checks, Answer("Findings", f"{text}.", health, details))


def _label_lab(checks: CheckSummary, answer: Answer) -> Answer:
    """Return an answer from a lab's checks as one that says nothing about Azure."""
    if not checks.is_lab:
        return answer
    text = f"Unknown for Azure. In a lab: {answer.text[0].lower()}{answer.text[1:]}"
    return Answer(answer.label, text, Health.UNKNOWN, answer.details)


def _answer_actions(report: PeriodReport) -> Answer:
    actions = [action for action in report.actions if action.was_open]
    actions.sort(key=lambda action: (not action.was_overdue, action.due))
    overdue = sum(action.was_overdue for action in actions)
    when = "now" if report.is_so_far else "at the end of the period"
    text = f"No corrective action open {when}."
    health = None
    if actions:
        count = format_count(len(actions), "corrective action")
        text = f"{count} open {when}, {overdue or 'none'} overdue."
        health = Health.DOWN if overdue else Health.AT_RISK
    if others := len(report.actions) - len(actions):
        text += f" {others} closed, or opened later."
    if report.open_tasks:
        text += f" {format_count(report.open_tasks, 'manual task')} of its events open now."
        health = Health.AT_RISK if health is None else health
    lines = [_describe_action(action) for action in actions[:_MOST_ITEMS]]
    return Answer("Actions", text, health, _add_rest(lines, len(actions)))


def _describe_action(action: ActionRow) -> str:
    notes = [shorten(action.owner, _LONGEST_NAME)]
    if action.due:
        notes.append(f"{'overdue, was ' if action.was_overdue else ''}due {action.due}")
    if action.closed_ms is not None:
        notes.append(f"closed later, on {day(action.closed_ms)}")
    return f"{action.id} {shorten(action.title, _LONGEST_TEXT)} ({'; '.join(filter(None, notes))})"


def _describe_missing_sources(report: PeriodReport) -> str:
    sentences = []
    if unread := len(report.sources.unread):
        records = format_count(unread, "record")
        sentences.append(f"{records} couldn't be read or verified, so facts may be missing.")
    if report.sources.kit_problem:
        sentences.append("The recovery kit couldn't be read, so newer records may be missing.")
    return " ".join(sentences)
