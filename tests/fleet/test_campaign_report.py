"""What a campaign's report counts as due, done and missed."""

from typing import NamedTuple

from drengine.common.times import typed_ms
from drengine.fleet.campaign_report import build_report
from drengine.fleet.campaign_tables import DrillAttempt, StartedCampaign
from drengine.fleet.schedule import Drill, read_campaign

DAILY = """\
apiVersion: drengine/v1
kind: Campaign
name: daily
runbook: mhsm-backup-readiness
class: drill
from: 2027-01-01
until: 2027-12-31
every: 1d
hsms: [{name: one}, {name: two}]
"""


def started(*files, text=DAILY, is_stopped=False):
    history = [{"what": "started", "by": "operator:ada", "at": at, "hsms": it} for at, it in files]
    stop = {"what": "stopped", "by": "operator:ada", "at": files[-1][0], "reason": "a freeze"}
    return StartedCampaign(
        read_campaign(text, "file"), "", is_stopped, history + [stop] * is_stopped
    )


def done(hsm, number):
    drill = Drill("daily", hsm, number, has_ended=True)
    return DrillAttempt(drill, "r-1", "", "finished", {"tested": True})


class Rounds(NamedTuple):
    tested: int
    missed: int
    is_missed: bool


def count_rounds(campaign, held, now):
    report = build_report(None, campaign, held, typed_ms(now))
    return {it["hsm"]: Rounds(it["tested"], it["missed"], it["is_missed"]) for it in report["hsms"]}


def test_rounds_before_the_start_or_before_an_hsm_was_added_are_not_missed():
    files = ("2027-01-10T08:00:00Z", ["one"]), ("2027-01-11T08:00:00Z", ["one", "two"])
    held = [done("one", 9), done("one", 10), done("two", 10)]
    found = count_rounds(started(*files), held, "2027-01-12T01:00:00Z")
    assert found == {
        "one": Rounds(tested=2, missed=0, is_missed=False),
        "two": Rounds(tested=1, missed=0, is_missed=False),
    }


def test_a_missed_day_stays_on_record_and_the_next_good_one_clears_the_mark():
    campaign = started(("2026-12-01T00:00:00Z", ["one", "two"]))
    held = [done("one", 1), done("two", 0)]
    found = count_rounds(campaign, held, "2027-01-03T01:00:00Z")
    assert found == {
        "one": Rounds(tested=1, missed=1, is_missed=False),
        "two": Rounds(tested=1, missed=1, is_missed=True),
    }


def test_a_campaign_that_is_stopped_before_it_begins_has_missed_nothing():
    campaign = started(("2026-12-01T00:00:00Z", ["one", "two"]), is_stopped=True)
    assert set(count_rounds(campaign, [], "2026-12-02T00:00:00Z").values()) == {
        Rounds(tested=0, missed=0, is_missed=False)
    }


def test_a_drill_that_was_never_planned_is_missed_once_its_campaign_is_stopped():
    campaign = started(("2026-12-01T00:00:00Z", ["one", "two"]), is_stopped=True)
    offered = DrillAttempt(Drill("daily", "one"), "", "", "", None)
    assert count_rounds(campaign, [offered], "2027-01-01T09:00:00Z")["one"] == Rounds(
        tested=0, missed=1, is_missed=True
    )


def test_a_round_without_an_open_hour_is_not_due():
    text = DAILY.replace("every: 1d", "every: 6h\nhours: [6, 12]")
    campaign = started(("2026-12-01T00:00:00Z", ["one", "two"]), text=text)
    assert count_rounds(campaign, [done("one", 1)], "2027-01-02T01:00:00Z")["one"] == Rounds(
        tested=1, missed=0, is_missed=False
    )


def test_an_hsm_that_was_taken_out_keeps_its_missed_rounds_and_marks_no_later_one():
    files = (
        ("2026-12-01T00:00:00Z", ["one", "two", "old"]),
        ("2027-01-01T08:00:00Z", ["one", "two"]),
    )
    assert count_rounds(started(*files), [], "2027-01-01T09:00:00Z")["old"] == Rounds(
        tested=0, missed=1, is_missed=True
    )
    assert count_rounds(started(*files), [], "2027-01-02T09:00:00Z")["old"] == Rounds(
        tested=0, missed=1, is_missed=False
    )
