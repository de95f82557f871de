"""Answer an auditor's first questions about a period, for the record and for the terminal."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import accumulate, takewhile
from typing import Final

from drengine.common.ids import RunId
from drengine.common.text import format_count, format_duration, shorten
from drengine.estate.recovery.outcome import Reached, Verdict
from drengine.estate.recovery.rows import Health
from drengine.evidence.period.checks import BackupDay, CheckSummary
from drengine.evidence.period.events import (
    CANCELLED_EARLY,
    EventCategory,
    EventEnd,
    EventRow,
    EventScope,
    Measured,
)
from drengine.evidence.period.report import ActionRow, PeriodReport
from drengine.evidence.text import day, duration_at_most
from drengine.runbook.types.runbook import RunClass

_MOST_LINES: Final = 8
_ROOM_FOR_EVENTS: Final = 1_400
"""The characters for the lines of events in all answers together, so that the first sheet fits."""

_ROOM_FOR_LIST: Final = 520
"""The same for the open findings, and for the open corrective actions."""

_LONGEST_NAME: Final = 32
_LONGEST_TITLE: Final = 80
_LONGEST_TEXT: Final = 120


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
    CANCELLED = CANCELLED_EARLY
    MISSED = "missed an objective"
    WITH_RESERVATIONS = "succeeded with reservations"
    SUCCEEDED = "succeeded"


def find_ending(event: EventRow) -> Ending:
    """Return the group in which an event is counted."""
    if event.end is EventEnd.UNFINISHED:
        return Ending.UNFINISHED
    if event.result == CANCELLED_EARLY:
        return Ending.CANCELLED
    if event.end is EventEnd.CANCELLED:  # a run that can't go on is cancelled, too
        return Ending.FAILED
    times = filter(None, (event.recovery_time, event.stated_time, event.backup_age))
    has_missed = any(time.reached is Reached.MISSED for time in times)
    if has_missed and event.health is not Health.DOWN:
        return Ending.MISSED
    if event.has_failed:
        return Ending.FAILED
    return Ending.SUCCEEDED if event.health is Health.GOOD else Ending.WITH_RESERVATIONS


def has_tried_nothing(event: EventRow) -> bool:
    """Return whether an event was only talked through, cancelled at once, or isn't a recovery."""
    is_other_work = event.category is EventCategory.TEST and event.scope is EventScope.NO_RECOVERY
    return is_other_work or event.run_class is RunClass.TABLETOP or event.result == CANCELLED_EARLY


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
    value = format_duration(measured.actual_ms)
    looks_met = measured.reached is Reached.MISSED and value == format_duration(measured.target_ms)
    return f"over {value}" if looks_met else value


def describe_objective(measured: Measured) -> str:
    """Return an objective and whether it was reached, such as `default objective 4h: met`."""
    if measured.target_ms is None:
        return "no objective"
    label = "default objective" if measured.is_default else "objective"
    reached = describe_reached(measured)
    if measured.reached is Reached.NOT_SHOWN:  # alone, those words read as "hidden"
        reached += " to be met"
    return f"{label} {format_duration(measured.target_ms)}: {reached}"


def describe_reached(measured: Measured) -> str:
    """Return whether an objective was reached. A rehearsal meets it only for the keys."""
    is_partial = measured.is_for_keys and measured.reached is Reached.MET
    return "met for the keys" if is_partial else str(measured.reached)


def describe_measured(measured: Measured) -> str:
    """Return a time with its objective, such as `12m55s (objective 4h: met)`."""
    return f"{describe_value(measured) or 'no time'} ({describe_objective(measured)})"


def _answer_events(report: PeriodReport) -> list[Answer]:
    """Return the answers on tests and incidents in Azure, and on other events if there are any."""
    in_lab = [event for event in report.events if event.is_lab]
    in_azure = [event for event in report.events if not event.is_lab]
    exercises = [event for event in in_azure if event.category is EventCategory.TEST]
    tests = [event for event in exercises if not has_tried_nothing(event)]
    untried = [event for event in exercises if has_tried_nothing(event)]
    incidents = [event for event in in_azure if event.category is EventCategory.INCIDENT]
    changes = [event for event in in_azure if event.category is EventCategory.PLANNED_CHANGE]
    lines = _choose_lines([[*tests, *incidents], [*untried, *changes], in_lab], report.estate)
    when = "in this period so far" if report.is_so_far else "in this period"

    def answer(label: str, noun: str, events: Sequence[EventRow]) -> Answer:
        if not events:
            health = Health.DOWN if events is tests else None
            return Answer(label, f"No {noun} in Azure is recorded {when}.", health)
        text = f"{format_count(len(events), noun)} in Azure: {_count(events)}."
        health = min(event.health for event in events)
        if any(find_ending(event) is Ending.MISSED for event in events):
            health = min(health, Health.AT_RISK)
        if practices := sum(event.scope is EventScope.PRACTICE for event in events):
            count = format_count(practices, "practice")
            text += f" That includes {count}, with a test HSM instead of production."
        if practices == len(events):
            health = min(health, Health.AT_RISK)
        return Answer(label, text, health, _list_events(events, lines))

    answers = [answer("Tests", "test", tests), answer("Incidents", "incident", incidents)]
    if untried:
        count = format_count(len(untried), "exercise")
        text = f"{count} tried no recovery: a tabletop, other work, or {CANCELLED_EARLY}."
        answers.append(Answer("Not tests", text, None, _list_events(untried, lines)))
    if changes:
        answers.append(answer("Changes", "planned change", changes))
    if report.continued:
        earlier = format_count(len(report.continued), "earlier event")
        text = f"{earlier} went on in this period. An event counts in the period in which it began."
        answers.append(Answer("Continued", text, None))
    if in_lab or report.drills:
        text = _describe_lab(in_lab, report.drills)
        answers.append(Answer("In a lab", text, None, _list_events(in_lab, lines)))
    return answers


def _describe_lab(events: Sequence[EventRow], drills: Sequence[EventRow]) -> str:
    groups = {
        category: [event for event in events if event.category is category]
        for category in EventCategory
    }
    sentences = [
        f"{format_count(len(group), category)}: {_count(group)}."
        for category, group in groups.items()
        if group
    ]
    if drills:
        sentences.append(f"{format_count(len(drills), 'drill')} on this machine: {_count(drills)}.")
    return " ".join([*sentences, "A lab simulates Azure, and supports no control."])


def _count(events: Sequence[EventRow]) -> str:
    if len(events) == 1:
        return find_ending(events[0])
    counts = Counter(map(find_ending, events))
    return ", ".join(f"{counts[ending]} {ending}" for ending in Ending if counts[ending])


def _choose_lines(groups: Sequence[Sequence[EventRow]], estate: str) -> dict[RunId, str]:
    """Return the lines that have room: earlier groups first, then the worst, then the newest."""

    def rank(event: EventRow) -> tuple[int, int]:
        return list(Ending).index(find_ending(event)), -event.began_ms

    events = [event for group in groups for event in sorted(group, key=rank)]
    lines = [_describe_event(event, estate) for event in events[:_MOST_LINES]]
    return {
        event.id: line for event, line in zip(events, _fit(lines, _ROOM_FOR_EVENTS), strict=False)
    }


def _fit(lines: Sequence[str], room: int) -> Sequence[str]:
    """Return as many of the first lines as fit into `room` characters."""
    count = sum(length <= room for length in accumulate(map(len, lines[:_MOST_LINES])))
    return lines[:count]


def _list_events(events: Sequence[EventRow], lines: Mapping[RunId, str]) -> list[str]:
    ids = {event.id for event in events}
    shown = [line for event_id, line in lines.items() if event_id in ids]
    return _add_rest(shown, len(events)) if shown else []


def _add_rest(lines: Sequence[str], total: int) -> list[str]:
    rest = total - len(lines)
    return [*lines, f"{rest} more in the record's tables."] if rest else [*lines]


def _describe_event(event: EventRow, estate: str) -> str:
    what = f'"{shorten(event.title or event.runbook, _LONGEST_TITLE)}"'
    if event.subject not in ("", estate):
        what += f" ({shorten(event.subject, _LONGEST_NAME)})"
    if event.run_class is RunClass.TABLETOP:
        what = f"tabletop, {what}"
    elif event.is_lab:
        what = f"{event.category}, {what}"
    result = shorten(event.headline, _LONGEST_TEXT)
    is_said = event.end in result or (
        event.end is EventEnd.UNFINISHED and event.result == Verdict.NOT_FINISHED
    )
    if event.end is not EventEnd.FINISHED and not is_said:
        result += f" ({event.end})"
    sentences = [f"{day(event.began_ms)} {what}: {result}."]
    if event.cause:
        sentences.append(f"Cause: {shorten(event.cause.rstrip('.'), _LONGEST_TEXT)}.")
    if event.cancelled_runs and event.end is not EventEnd.CANCELLED:
        attempts = format_count(event.cancelled_runs, "attempt was", "attempts were")
        sentences.append(f"{attempts} cancelled.")
    if event.recovery_time.actual_ms is not None:
        sentences.append(f"Recovery time {describe_measured(event.recovery_time)}.")
    elif event.recovery_time.target_ms is not None:
        sentences.append(f"No recovery time ({describe_objective(event.recovery_time)}).")
    if event.backup_age.actual_ms is not None:
        sentences.append(f"Backup age {describe_measured(event.backup_age)}.")
    if event.stated_time:
        sentences.append(f"By a start stated later: {describe_measured(event.stated_time)}.")
    return " ".join(sentences)


def _answer_last_restore(report: PeriodReport) -> Answer:
    label, restore = "Last restore", report.last_restore
    never = "No restore of a stored HSM backup in Azure is recorded."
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
    return Answer(label, f"A stored HSM backup was last restored {when}.", health)


def _answer_backups(checks: CheckSummary) -> Answer:
    counts, gap = Counter(checks.days), checks.longest_gap
    days = format_count(len(checks.days), "day")
    if not checks.days:
        return Answer("Backups", "Unknown: today has no record yet.", Health.UNKNOWN)
    if counts[BackupDay.NO_RECORD] == len(checks.days):
        return Answer("Backups", f"Unknown: no record for any of the {days}.", Health.UNKNOWN)
    sentences = [f"A backup was taken on {counts[BackupDay.TAKEN]} of {days}."]
    if not_taken := counts[BackupDay.NOT_TAKEN]:
        sentences.append(f"Checked without a backup: {format_count(not_taken, 'day')}.")
    if counts[BackupDay.NO_RECORD]:
        sentences.append(f"No record: {format_count(counts[BackupDay.NO_RECORD], 'day')}.")
    if gap is None:
        sentences.append("There was no gap.")
    else:
        dates = " to ".join(dict.fromkeys((gap.first_day, gap.last_day)))
        length = f"{'at least ' if gap.reaches_edge else ''}{format_count(gap.days, 'day')}"
        sentences.append(f"The longest gap was {length} ({dates}).")
    health = Health.AT_RISK if gap else Health.GOOD
    if not counts[BackupDay.TAKEN]:
        health = Health.DOWN
    return _label_lab(checks, Answer("Backups", " ".join(sentences), health))


def _answer_findings(checks: CheckSummary) -> Answer:
    findings = [finding for finding in checks.findings if finding.ended_ms is None]
    findings.sort(key=lambda finding: (not finding.is_blocker, finding.since_ms))
    lines = [
        f"Since {day(finding.since_ms)}: {shorten(finding.message, _LONGEST_TEXT)}"
        for finding in findings
    ]
    details = _add_rest(_fit(lines, _ROOM_FOR_LIST), len(findings))
    if checks.last_check_ms is None:
        text = "Unknown: no daily check is recorded in this period."
        if findings:
            text += f" {len(findings)} open at the last earlier check"
            text += ", in a lab." if checks.is_lab else "."
        return Answer("Findings", text, Health.UNKNOWN, details)
    text = f"{len(findings) or 'None'} open at the last daily check, on {day(checks.last_check_ms)}"
    accepted = sum(bool(finding.accepted_by) for finding in checks.findings)
    health = Health.AT_RISK if findings or accepted else Health.GOOD
    if unchecked := _count_last_days_without_record(checks):
        text += f" (no check in the {format_count(unchecked, 'day')} after it)"
        health = Health.UNKNOWN
    if blockers := sum(finding.is_blocker for finding in findings):
        text += f"; {blockers} would block a recovery"
        health = Health.DOWN
    if accepted:
        text += f". {accepted} accepted without a fix"
    ended = [row for row in checks.findings if row.ended_ms is not None and not row.accepted_by]
    if ended:
        text += f". {len(ended)} ended in this period"
    if ended_blockers := sum(finding.is_blocker for finding in ended):
        text += f", of which {ended_blockers} would have blocked a recovery"
        health = Health.AT_RISK if health is Health.GOOD else health
    return _label_lab(checks, Answer("Findings", f"{text}.", health, details))


def _count_last_days_without_record(checks: CheckSummary) -> int:
    return len(list(takewhile(lambda state: state is BackupDay.NO_RECORD, reversed(checks.days))))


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
    later = sum(action.opened_ms >= report.period.end_ms for action in report.actions)
    if closed := len(report.actions) - len(actions) - later:
        text += f" {closed} closed."
    if later:
        text += f" {later} opened after the period."
    if report.open_tasks:
        text += f" Open now: {format_count(report.open_tasks, 'task')} from these events."
        health = Health.AT_RISK if health is None else health
    lines = [_describe_action(action) for action in actions]
    return Answer("Actions", text, health, _add_rest(_fit(lines, _ROOM_FOR_LIST), len(actions)))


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
        sources = format_count(unread, "source")
        sentences.append(f"{sources} couldn't be read or verified, so facts may be missing.")
    if report.sources.kit_problem:
        sentences.append("The team's shared storage couldn't be read, so facts may be missing.")
    return " ".join(sentences)
