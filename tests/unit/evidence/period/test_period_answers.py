"""The first page of a period answers from its rows, and never flatters."""

import re

import pytest
from support import periods
from support.periods import DAY, FAILED, HOUR, LATE, MINUTE, START, action, checks, event, report

from drengine.estate.recovery.outcome import Reached
from drengine.estate.recovery.rows import Health
from drengine.evidence.period.answers import Ending, describe_measured, find_ending, list_answers
from drengine.evidence.period.checks import BackupDay, FindingRow, Gap
from drengine.evidence.period.events import (
    CANCELLED_EARLY,
    EventCategory,
    EventEnd,
    EventScope,
    Measured,
)
from drengine.evidence.period.report import LastRestore, Sources, UnreadRecord
from drengine.runbook.types.runbook import RunClass


def answer(label, **changes):
    return next(each for each in list_answers(report(**changes)) if each.label == label)


def figures(text):
    return re.findall(r"\d[\d-]*", text)


@pytest.mark.parametrize(
    ("changes", "ending"),
    [
        ({}, Ending.SUCCEEDED),
        ({"health": Health.AT_RISK}, Ending.WITH_RESERVATIONS),
        (LATE, Ending.MISSED),
        ({"stated_time": LATE["recovery_time"]}, Ending.MISSED),
        (LATE | FAILED, Ending.FAILED),
        (FAILED | {"end": EventEnd.CANCELLED}, Ending.FAILED),
        (FAILED | {"end": EventEnd.CANCELLED, "result": CANCELLED_EARLY}, Ending.CANCELLED),
        (FAILED | {"end": EventEnd.UNFINISHED}, Ending.UNFINISHED),
    ],
)
def test_an_event_is_counted_by_its_own_result(changes, ending):
    assert find_ending(event(**changes)) is ending


@pytest.mark.parametrize(
    "changes",
    [
        {"is_lab": True},
        {"run_class": RunClass.TABLETOP},
        {"scope": EventScope.NO_RECOVERY},
        {"result": CANCELLED_EARLY, "end": EventEnd.CANCELLED},
        {"category": EventCategory.INCIDENT},
        {"category": EventCategory.PLANNED_CHANGE},
    ],
)
def test_a_period_without_a_test_in_azure_says_that_first_and_still_lists_its_event(changes):
    first, *others = list_answers(report(events=[event(**changes)], drills=[event(is_lab=True)]))
    assert (first.health, first.details) == (Health.DOWN, ())
    assert first.text.startswith("No test in Azure")
    assert [line[:10] for other in others for line in other.details] == ["2027-01-11"]


def test_many_passed_tests_dont_push_an_old_failure_off_the_first_page():
    tests = answer("Tests", events=[event(0, **FAILED), *map(event, range(1, 30))])
    assert tests.health is Health.DOWN
    assert figures(tests.text) == ["30", "1", "29"]
    assert tests.details[0].startswith("2027-01-01")
    assert figures(tests.details[-1]) == [str(30 - len(tests.details[:-1]))]


@pytest.mark.parametrize(
    ("flags", "shown"),
    [
        ({}, "1h01m (objective 4h: met)"),
        ({"is_lower_bound": True}, "at least 1h01m (objective 4h: met)"),
        ({"is_upper_bound": True}, "at most 1h02m (objective 4h: met)"),
        ({"is_for_keys": True}, "1h01m (objective 4h: met for the keys)"),
        ({"is_default": True}, "1h01m (default objective 4h: met)"),
    ],
)
def test_a_time_is_shown_as_what_it_is(flags, shown):
    measured = Measured(61 * MINUTE + 30_000, 4 * HOUR, Reached.MET, **flags)
    assert describe_measured(measured) == shown


@pytest.mark.parametrize(
    ("day", "is_lab", "health"),
    [(3, False, Health.GOOD), (-3, False, Health.AT_RISK), (3, True, Health.DOWN)],
)
def test_only_a_restore_in_azure_during_the_period_is_good(day, is_lab, health):
    restore = LastRestore("r-1", START + day * DAY, "folder", is_recovery=False, is_lab=is_lab)
    assert answer("Last restore", last_restore=restore).health is health


def test_backups_are_counted_apart_from_days_without_a_record():
    text = answer("Backups", checks=checks()).text
    assert figures(text) == ["85", "90", "1", "4", "5", "2027-02-10", "2027-02-14"]
    at_edge = checks(longest_gap=Gap("2027-01-01", "2027-01-05", 5, reaches_edge=True))
    assert "at least 5 days" in answer("Backups", checks=at_edge).text


@pytest.mark.parametrize("label", ["Backups", "Findings"])
def test_without_a_check_in_azure_backups_and_findings_are_unknown(label):
    in_lab = checks(is_lab=True, findings=[], longest_gap=None)
    assert answer(label).health is Health.UNKNOWN
    assert answer(label, checks=in_lab).health is Health.UNKNOWN
    assert answer(label, checks=checks(findings=[], longest_gap=None)).health is Health.GOOD


def test_an_old_check_without_findings_isnt_good():
    days = [BackupDay.TAKEN] + [BackupDay.NO_RECORD] * 89
    findings = answer("Findings", checks=checks(days=days, findings=[], last_check_ms=START))
    assert (findings.health, figures(findings.text)) == (Health.UNKNOWN, ["2027-01-01", "89"])


def test_an_accepted_finding_isnt_counted_as_ended():
    accepted = FindingRow("R01", "No purge protection.", START, START, False, accepted_by="olga")
    findings = answer("Findings", checks=checks(findings=[accepted]))
    assert findings.health is Health.AT_RISK
    assert "ended" not in findings.text


def test_an_overdue_action_comes_first_even_if_it_was_closed_after_the_period():
    closed_late = action(id="CA-2", closed_ms=periods.QUARTER.end_ms)
    actions = answer("Actions", actions=[action(was_overdue=False), closed_late])
    assert (actions.health, figures(actions.text)) == (Health.DOWN, ["2", "1"])
    assert actions.details[0].startswith("CA-2")
    assert "2027-04-01" in actions.details[0]


@pytest.mark.parametrize(
    "sources",
    [Sources(None, "", 1, 1, [UnreadRecord("x", "unsigned")]), Sources(3, "timeout", 1, 1, [])],
)
def test_what_couldnt_be_read_is_among_the_answers(sources):
    assert answer("Incomplete", sources=sources).health is Health.DOWN
    assert "Incomplete" not in [each.label for each in list_answers(report())]


def test_a_missed_time_isnt_rounded_to_its_objective():
    measured = Measured(DAY + 59 * MINUTE, DAY, Reached.MISSED)
    assert describe_measured(measured) == "over 1d (objective 1d: missed)"


def test_a_practice_alone_isnt_a_good_period():
    practice = event(scope=EventScope.PRACTICE)
    alone, with_rehearsal = (
        answer("Tests", events=[practice, *more]) for more in ([], [event(20)])
    )
    assert (alone.health, with_rehearsal.health) == (Health.AT_RISK, Health.GOOD)
    assert "1 practice" in with_rehearsal.text


def test_a_miss_by_a_stated_start_is_on_the_first_page():
    tests = answer("Tests", events=[event(stated_time=LATE["recovery_time"])])
    assert tests.health is Health.AT_RISK
    assert "5h (objective 4h: missed)" in tests.details[0]


@pytest.mark.parametrize(("is_blocker", "health"), [(True, Health.AT_RISK), (False, Health.GOOD)])
def test_a_finding_that_blocked_a_recovery_counts_after_it_has_ended(is_blocker, health):
    ended = FindingRow("R01", "No quorum.", START, START + 80 * DAY, is_blocker)
    findings = answer("Findings", checks=checks(findings=[ended]))
    assert (findings.health, "blocked" in findings.text) == (health, is_blocker)


def test_an_events_line_says_what_was_done_why_and_that_an_attempt_was_cancelled():
    told = {"title": "Recover the databases", "cause": "the key is disabled", "cancelled_runs": 1}
    (line,) = answer("Incidents", events=[event(category=EventCategory.INCIDENT, **told)]).details
    assert all(words in line for words in (told["title"], told["cause"], "1 attempt was cancelled"))
    assert "mhsm-rehearsal" not in line
