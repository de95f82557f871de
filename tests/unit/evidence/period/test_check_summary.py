"""The days with a backup and the findings of a period, from the results of its checks."""

from dataclasses import replace

import pytest

from drengine.common.times import DAY_MS, HOUR_MS
from drengine.estate.check_findings import CheckFinding, as_stored
from drengine.estate.differences.replacement import REPLACED
from drengine.evidence.period.check_results import (
    CheckResult,
    ShownFinding,
    describe_check,
    list_shown,
)
from drengine.evidence.period.checks import BackupDay, Gap, summarize_checks
from drengine.evidence.period.period import Period
from drengine.evidence.report.readiness import HsmReadiness, ReadinessCheck, stopped_check
from drengine.evidence.report.stored_check import parse_check

START = 1_798_761_600_000  # 2027-01-01
WEEK = Period("week", START, START + 7 * DAY_MS)
LATER = START + 30 * DAY_MS
SIGNS = {BackupDay.TAKEN: "B", BackupDay.NOT_TAKEN: "x", BackupDay.NO_RECORD: "."}
LOCK = ShownFinding("key", "lock", "no lock", 0, False)


def at(day):
    return START + day * DAY_MS + 2 * HOUR_MS


def check(day, *findings, **changed):
    return replace(CheckResult("", at(day), "hsm", has_backup=True, findings=findings), **changed)


def days_of(summary):
    return "".join(SIGNS[day] for day in summary.days)


@pytest.mark.parametrize(
    ("results", "days"),
    [
        ([], "......."),
        ([check(-1), check(0), check(6), check(7)], "B.....B"),
        ([check(1, has_backup=False)], ".x....."),
        ([check(1), check(1, has_backup=False, at_ms=at(1) + 1)], ".B....."),
        ([check(1, is_offline=True)], ".B....."),
        ([check(1, is_carried=True, has_backup=False), check(2, is_carried=True)], "..B...."),
        ([check(0), check(1, hsm="new"), check(2, is_offline=True)], "BB....."),
        ([check(0), check(1, hsm="new", is_offline=True)], "BB....."),
        ([check(0), check(1, hsm="new"), check(2)], "BBB...."),
        ([check(0), check(1, hsm="other", is_of_other_hsm=True)], "B......"),
        ([check(0), check(1, is_lab=True)], "B......"),
    ],
)
def test_a_day_counts_only_with_a_backup_of_the_production_hsm(results, days):
    assert days_of(summarize_checks(results, WEEK, LATER)) == days


@pytest.mark.parametrize(
    ("backups", "now_ms", "days", "gap"),
    [
        (range(7), LATER, "BBBBBBB", None),
        ((0, 3, 6), LATER, "B..B..B", Gap("2027-01-02", "2027-01-03", 2)),
        ((-9, 3, 4, 5, 6), LATER, "...BBBB", Gap("2027-01-01", "2027-01-03", 3, True)),
        ((0, 1, 2, 3, 4), LATER, "BBBBB..", Gap("2027-01-06", "2027-01-07", 2, True)),
        ((0, 1), at(2), "BB", None),
        ((0, 2), at(2), "B.B", Gap("2027-01-02", "2027-01-02", 1)),
        ((), at(0), "", None),
    ],
)
def test_a_gap_has_only_days_of_the_period_that_have_ended(backups, now_ms, days, gap):
    summary = summarize_checks(map(check, backups), WEEK, now_ms)
    assert (days_of(summary), summary.longest_gap) == (days, gap)


def test_a_failed_check_of_today_is_shown_but_is_no_gap_yet():
    summary = summarize_checks([check(0), check(1, has_backup=False)], WEEK, at(1))
    assert (days_of(summary), summary.longest_gap) == ("Bx", None)


def test_checks_in_a_lab_are_labelled():
    assert summarize_checks([check(0, is_lab=True)], WEEK, LATER).is_lab
    assert not summarize_checks([], WEEK, LATER).is_lab


ACCEPTED = replace(LOCK, accepted_ms=at(1), accepted_by="olga")
HIDDEN = frozenset({"subscription"})


@pytest.mark.parametrize(
    ("results", "expected"),
    [
        ([check(0, LOCK), check(1, LOCK)], [(0, None)]),
        ([check(0, LOCK), check(2)], [(0, 2)]),
        ([check(0, LOCK), check(1), check(2, LOCK)], [(0, 1), (2, None)]),
        ([check(-3, LOCK)], [(-3, None)]),
        ([check(-3, LOCK), check(0)], [(-3, 0)]),
        ([check(-3, LOCK), check(-1)], []),
        ([check(0, replace(LOCK, since_ms=at(-90)))], [(-90, None)]),
        ([check(6, LOCK), check(7)], [(6, None)]),
        ([check(0, LOCK), check(1, has_stopped=True)], [(0, None)]),
        ([check(0, LOCK), check(1, is_offline=True)], [(0, None)]),
        ([check(0, LOCK), check(1, is_carried=True)], [(0, None)]),
        ([check(0, LOCK), check(1, unread=HIDDEN), check(2, unread=HIDDEN)], [(0, None)]),
        ([check(0, LOCK), check(1, unread=HIDDEN), check(2, LOCK), check(3)], [(0, 3)]),
        ([check(0, LOCK, unread=HIDDEN), check(1, unread=HIDDEN)], [(0, 1)]),
        ([check(0, LOCK), check(2, ACCEPTED), check(3)], [(0, 1)]),
        ([check(0, LOCK), check(2, ACCEPTED), check(3, LOCK)], [(0, None)]),
    ],
)
def test_a_finding_ends_only_when_a_check_could_have_found_it(results, expected):
    rows = summarize_checks(results, WEEK, LATER).findings
    times = [(at(since), None if ended is None else at(ended)) for since, ended in expected]
    assert [(row.since_ms, row.ended_ms) for row in rows] == times


def key_of(message):
    findings = (CheckFinding("rule", message, ""),)
    return list_shown(HsmReadiness("hsm", (), findings))[0].key


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("copy costs about 77 USD so far", "copy costs about 154 USD so far", True),
        ("the standby is 1 day behind", "the standby is 12 days behind", True),
        ("the standby is 23h59m old", "the standby is 1d23h old", True),
        ("the last backup is of 2027-01-01T02:00:01Z.", "the last backup is of 2027-01-02.", True),
        ("mi-1 lacks its key", "mi-2 lacks its key", False),
        ("10.0.0.1 is allowed", "10.0.0.2 is allowed", False),
    ],
)
def test_a_finding_stays_the_same_when_only_its_figures_change(first, second, is_same):
    assert (key_of(first) == key_of(second)) is is_same


@pytest.mark.parametrize(
    ("changed", "has_backup"),
    [
        ({}, True),
        ({"todo": (stopped_check("only the backup was taken", ""),)}, True),
        ({"backup": ""}, False),
        ({"backup_test": "failed"}, False),
        ({"todo": (CheckFinding(REPLACED, "another HSM has its name", ""),)}, False),
    ],
)
def test_a_backup_counts_if_it_is_of_the_recorded_hsm_and_not_unusable(changed, has_backup):
    taken = ReadinessCheck("r-1", "HSM", False, START, (), backup="mhsm-hsm-1")
    assert describe_check("", replace(taken, **changed)).has_backup is has_backup


@pytest.mark.parametrize(
    ("fine", "backup"),
    [
        (("hsm is active", "mhsm-hsm-1: 5 blobs, 6506 bytes"), "mhsm-hsm-1"),
        (("hsm is active",), ""),
    ],
)
def test_a_result_without_the_member_backup_shows_it_in_a_sentence(fine, backup):
    doc = as_stored(ReadinessCheck("r-1", "hsm", False, START, (), fine=fine))
    del doc["backup"]
    assert parse_check(doc).backup == backup
