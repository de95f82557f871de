"""What a campaign's file may say, and which of its drills begin when."""

from dataclasses import replace

import pytest

from drengine.common.errors import RunbookError
from drengine.common.times import typed_ms
from drengine.fleet.schedule import Drill, read_campaign

FILE = """\
apiVersion: drengine/v1
kind: Campaign
name: yearly
runbook: mhsm-rehearsal
class: drill
from: 2027-01-11T00:00:00Z
until: 2027-03-31T00:00:00Z
hours: [6, 18]
at_once: 2
stop_after_failures: 2
hsms:
  - {name: one}
  - {name: two}
  - {name: three}
  - {name: four}
  - {name: late, wave: 2}
"""
YEARLY = read_campaign(FILE, "yearly.yaml")
MORNING = typed_ms("2027-01-12T08:00:00Z")


def held(*names: str, **how: bool) -> list[Drill]:
    return [Drill("yearly", name, **how) for name in names]


def begun_after(*drills: Drill, now_ms: int = MORNING) -> list[str]:
    return [drill.hsm for drill in YEARLY.next_drills(drills, now_ms)]


def test_the_canary_begins_alone_and_the_others_when_it_ended_well():
    assert begun_after() == ["one"]
    assert begun_after(*held("one")) == []
    assert begun_after(*held("one", has_ended=True)) == ["two", "three"]
    assert begun_after(*held("one", has_ended=True, has_failed=True)) == []


def test_a_wave_waits_for_the_one_before():
    first = held("one", "two", "three", has_ended=True)
    assert begun_after(*first, *held("four")) == []
    assert begun_after(*first, *held("four", has_ended=True)) == ["late"]


def test_nothing_begins_after_too_many_failures():
    ended = held("one", has_ended=True)
    assert begun_after(*ended, *held("two", has_ended=True, has_failed=True)) == ["three", "four"]
    assert begun_after(*ended, *held("two", "three", has_ended=True, has_failed=True)) == []


def test_a_drill_that_has_stopped_holds_up_neither_its_wave_nor_the_next_day():
    first = held("one", "two", "three", has_ended=True)
    stopped = held("four", has_failed=True)
    assert begun_after(*first, *stopped) == ["late"]
    daily = replace(YEARLY, every_ms=86_400_000, at_once=1)
    assert [each.id for each in daily.next_drills(stopped, MORNING)] == ["yearly/one/1"]


def test_an_hsm_whose_last_drill_is_still_at_work_gets_no_second_one():
    daily = replace(YEARLY, every_ms=86_400_000, canary=0)
    assert [each.hsm for each in daily.next_drills(held("one"), MORNING)] == ["two"]


def test_a_campaign_says_which_failure_holds_it_back():
    assert YEARLY.why_halted(held("two", has_failed=True), MORNING) == ""
    assert (
        YEARLY.why_halted(held("one", has_failed=True), MORNING)
        == "one, which goes first, has failed"
    )


def test_days_and_hours_are_read_as_people_type_them():
    typed = FILE.replace("T00:00:00Z", "").replace("[6, 18]", "[06, 18]").replace("drill", "Drill")
    found = read_campaign(typed, "yearly.yaml")
    assert found == replace(YEARLY, until_ms=typed_ms("2027-04-01T00:00:00Z"))


def test_the_hours_may_reach_into_the_next_day():
    nightly = read_campaign(FILE.replace("[6, 18]", "[22, 4]"), "yearly.yaml")
    hours = [hour for hour in range(24) if nightly.is_open(MORNING + (hour + 16) * 3_600_000)]
    assert hours == [0, 1, 2, 3, 22, 23]


@pytest.mark.parametrize(
    "now", ["2027-01-10T08:00:00Z", "2027-01-12T18:00:00Z", "2027-04-01T08:00Z"]
)
def test_nothing_begins_outside_the_window(now):
    assert begun_after(now_ms=typed_ms(now)) == []


def test_a_readiness_check_is_held_again_after_its_period():
    daily = replace(YEARLY, every_ms=86_400_000)
    first = daily.next_drills([], MORNING)
    done = [replace(each, has_ended=True) for each in first]
    assert [each.id for each in first] == ["yearly/one/1"]
    assert daily.next_drills(done, MORNING + 86_400_000)[0].id == "yearly/one/2"


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (
            "class: drill",
            "class: incident",
            "yearly.yaml:5:8: class: a campaign starts drills and tabletops",
        ),
        ("at_once: 2", "at_onec: 2", "unknown key 'at_onec'; did you mean 'at_once'?"),
        ("at_once: 2", "at_once: 0", "at_once: expected at least 1"),
        ("[6, 18]", "[6, 6]", "expected two hours of a day in UTC"),
        ("until: 2027", "until: 2026", "ends before it begins"),
        ("name: two", "name: One", "is listed twice"),
        ("name: two", 'name: ""', "expected one line of 1 to 60 characters"),
        ("until: 2027-03-31T00", "until: 2027-01-11T05", "none of these hours is between"),
        ("kind: Campaign", "kind: Runbook", "not a campaign"),
        ("runbook: mhsm-rehearsal\n", "", "'runbook' is missing"),
    ],
)
def test_what_is_wrong_in_a_file_is_named(old, new, message):
    with pytest.raises(RunbookError) as refused:
        read_campaign(FILE.replace(old, new, 1), "yearly.yaml")
    assert message in refused.value.message
