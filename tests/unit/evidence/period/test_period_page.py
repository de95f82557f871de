"""The page, the drawings and the CSV file show a period's rows, and keep text as text."""

import csv
import io
import re
from dataclasses import replace

import pytest
from support import periods
from support.hostile_text import poisoned
from support.markup import unwrapped
from support.periods import FAILED, HOUR, LATE, NO_TIME, action, checks, event, report

from drengine.estate.recovery.outcome import Reached
from drengine.evidence.controls.coverage import NOT_REVIEWED, Covered
from drengine.evidence.period.chart import Shape, lay_out_days, lay_out_times
from drengine.evidence.period.checks import BackupDay, FindingRow
from drengine.evidence.period.csv import events_csv
from drengine.evidence.period.events import Measured
from drengine.evidence.period.page import render_period


def section(page, name):
    return unwrapped(page).partition(f'<section id="{name}"')[2].partition("</section>")[0]


def read_csv(period_report):
    data = events_csv(period_report)
    assert data.startswith(b"\xef\xbb\xbf")
    return list(csv.DictReader(io.StringIO(data.decode("utf-8-sig"), newline="")))


def test_each_event_is_in_its_own_table_and_links_to_its_record():
    real, in_lab, drill = event(1, **FAILED), event(2, is_lab=True), event(3, is_lab=True)
    links = {real.id: f"events/{real.id}/record.html"}
    page = render_period(report(events=[real, in_lab], drills=[drill]), links=links)
    assert re.findall(r"<code>(r-\w+)", section(page, "events")) == [real.id]
    assert re.findall(r"<code>(r-\w+)", section(page, "lab")) == [in_lab.id, drill.id]
    assert re.findall(r'href="([^#"]+)"', page) == [links[real.id]]


def test_a_lab_supports_no_control():
    control = Covered("SOC 2", "A1.3", "Tests", "r-lab", "supported by this run", 1, True, ())
    for events in ([event(is_lab=True)], [event(is_lab=True), event(20)]):
        controls = section(render_period(report(events=events, controls=[control])), "controls")
        assert "not supported" in controls.lower()
        assert "r-lab" not in controls
        assert NOT_REVIEWED in controls


def test_a_closed_action_shows_who_closed_it_when_and_why():
    closed = action(
        closed_ms=periods.START, closed_by="ines", closing_note="Renewed", was_open=False
    )
    actions = section(render_period(report(actions=[closed])), "actions")
    assert re.search(r"2027-01-01 by ines .*Renewed", actions)


def test_no_text_becomes_markup():
    decade = periods.crowded_decade()
    short = replace(decade, events=decade.events[:6], checks=checks(), outside_kit=["r-1"])
    page = render_period(poisoned(short), links={})
    assert not re.search(r"<script|<img|<svg onload|[\u202e\x00\x1b]", page)
    assert page.count("</style>") == 1


def test_the_chart_has_a_shape_for_each_kind_of_time_and_a_miss_above_its_objective():
    times = [
        LATE["recovery_time"],
        Measured(HOUR, 4 * HOUR, Reached.MET, is_for_keys=True),
        Measured(HOUR, None, Reached.NO_TARGET, is_lower_bound=True),
        Measured(0, 4 * HOUR, Reached.MET, is_upper_bound=True),
        NO_TIME,
    ]
    points = lay_out_times([event(recovery_time=time) for time in times]).points
    shapes = [Shape.EXACT, Shape.FOR_KEYS, Shape.AT_LEAST, Shape.AT_MOST, Shape.NO_TIME]
    assert [point.shape for point in points] == shapes
    assert points[0].y < points[0].objective_y < points[1].y < points[3].y
    assert [point.label for point in points] == ["5h", "1h", "≥1h", "≤0s", ""]
    assert points[2].objective_y is None


def test_the_calendar_has_each_day_once_by_month_or_by_year():
    months = lay_out_days(periods.QUARTER, checks().days)
    assert {month: len(days) for month, days in months.items()} == {
        "2027-01": 31,
        "2027-02": 28,
        "2027-03": 31,
    }
    assert [day.first_day.day for day in months["2027-02"] if day.state is BackupDay.NOT_TAKEN] == [
        10
    ]
    decade = periods.crowded_decade()
    years = lay_out_days(decade.period, decade.checks.days)
    assert [sum(part.days for part in year) for year in years.values()][:2] == [365, 366]


def test_the_csv_file_has_each_events_figures_and_says_which_rows_count():
    late, drill = read_csv(report(events=[event(**LATE)], drills=[event(3, is_lab=True)]))
    assert (late["event"], late["began"]) == (event().id, "2027-01-11T00:00:00Z")
    assert late["recovery_time_seconds"] == "18000"
    assert late["recovery_time_objective_seconds"] == "14400"
    assert late["recovery_time_objective"] == "missed"
    assert drill["recovery_time_objective"] == "met for the keys"
    assert (late["where"], drill["where"]) == ("Azure", "lab")
    assert late["listed_as"] != drill["listed_as"]


@pytest.mark.parametrize(
    ("subject", "cell"),
    [
        ("=1+1", "'=1+1"),
        ("@SUM(A1)", "'@SUM(A1)"),
        ("a;=1+1", "a;'=1+1"),
        ("1e5", "'1e5"),
        ("mar-01", "'mar-01"),
        ('hsm, "Zürich"', 'hsm, "Zürich"'),
    ],
)
def test_text_in_the_csv_file_stays_text(subject, cell):
    assert read_csv(report(events=[event(subject=subject)]))[0]["subject"] == cell


def test_a_control_shows_whether_and_when_it_was_tested():
    tested = Covered("SOC 2", "A1.3", "Tests", "r-1", "partly", periods.START, False, ("x",))
    pages = (
        section(render_period(report(events=[event()], controls=[control])), "controls")
        for control in (tested, replace(tested, ms=None))
    )
    assert [("2027-01-01" in page, "not tested" in page) for page in pages] == [
        (True, False),
        (False, True),
    ]


def test_a_finding_that_returns_has_one_row_with_all_its_days():
    first = FindingRow("R01", "Too old.", periods.START, periods.START + periods.DAY, True, key="a")
    again = replace(first, since_ms=periods.START + 7 * periods.DAY, ended_ms=None)
    other = replace(again, key="b")
    page = render_period(report(checks=checks(findings=[first, again, other])))
    rows = section(page, "findings").split("<tr>")[2:]
    assert [re.findall(r"2027-01-(\d\d)", row) for row in rows] == [["08", "01", "02"], ["08"]]


def test_the_chart_counts_from_a_stated_start():
    (point,) = lay_out_times([event(stated_time=LATE["recovery_time"])]).points
    assert (point.label, point.y < point.objective_y) == ("5h", True)
