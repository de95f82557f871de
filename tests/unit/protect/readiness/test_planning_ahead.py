"""Which rows of the table are findings, and which signatures approve a recovery plan."""

from dataclasses import asdict

import pytest
from support import kits

from drengine.common import unexpected
from drengine.common.times import typed_ms
from drengine.estate.recovery.loss_forecast import SECOND_CONTAINER_UNREAD, Forecast, LossForecast
from drengine.host.sign_in import SignIn
from drengine.kit.measured_durations import Durations, read_durations
from drengine.protect.check import daily as ahead
from drengine.protect.readiness import what_if
from drengine.protect.recovery_plan.approval import PlanApproval, last_approval, put_approval
from drengine.runs.past_checks.history import HsmHistory


@pytest.fixture
def kit(tmp_path):
    site = kits.Site(tmp_path, kits.with_person(kits.first_content(), "ines", "operator"))
    with site.open() as opened:
        yield opened


@pytest.mark.parametrize(
    ("loss", "days", "findings"),
    [
        ("purged", ["blocked", "open"], [1, 0]),
        ("purged", ["unknown", "open", "unknown"], [0, 0, 1]),
        ("region lost", ["blocked", "open", "blocked", "blocked"], [0, 0, 1, 1]),
    ],
)
def test_a_way_that_stops_working_stays_a_finding(kit, monkeypatch, loss, days, findings):
    rows = (LossForecast(loss, state, obstacles=("a lock",)) for state in days)
    monkeypatch.setattr(what_if, "forecast", lambda *_, **__: Forecast("h", 0, "", (next(rows),)))
    tables = [what_if.daily_forecast(kit, "h", SignIn(), kits.signer("job")) for _ in days]
    assert [len([*what_if.forecast_findings(one)]) for one in tables] == findings


def test_a_planned_rebuild_in_another_region_that_was_always_blocked_is_a_finding():
    row = LossForecast("region lost", "blocked", obstacles=("the quota",), keys_back_ms=1_800_000)
    findings = what_if.forecast_findings(Forecast("h", 0, "job", (row,)))
    assert [finding.rule for finding in findings] == ["if-region-lost"]


def test_a_second_container_that_the_job_may_not_read_is_unknown_and_no_finding():
    row = LossForecast("region lost", obstacles=(SECOND_CONTAINER_UNREAD,), was_open=True)
    table = Forecast("h", 0, "job", (row,))
    assert list(what_if.forecast_findings(table)) == []
    assert SECOND_CONTAINER_UNREAD in next(what_if.forecast_remarks(table))


def test_a_bug_in_planning_is_a_finding_and_does_not_end_the_check(kit, monkeypatch):
    monkeypatch.setattr(ahead, "daily_forecast", lambda *_: 1 / 0)
    monkeypatch.delenv(unexpected.RAISE_VARIABLE)
    reported = []
    monkeypatch.setattr(unexpected, "listeners", [reported.append])
    found = ahead.AdvancePlanning(kit)
    found.plan_losses(HsmHistory.read(kit, "h"), SignIn(), kits.signer("job"))
    assert (found.findings[0].rule, found.findings[0].stops) == ("what-if", False)
    assert [type(error) for error in reported] == [ZeroDivisionError]


def test_the_last_real_run_of_the_same_hsm_gives_each_duration(kit):
    runs = [
        Durations("old", ["h"], is_lab=False, actions={"hsm.create": 1, "hsm.restore": 2}),
        Durations("new", ["h"], is_lab=False, actions={"hsm.create": 3}),
        Durations("lab", ["h"], is_lab=True, actions={"hsm.create": 4}),
        Durations("other", ["g"], is_lab=False, actions={"hsm.create": 5}),
    ]
    now_ms = kit.home.clock().now_ms()
    for number, one in enumerate(runs, 1):
        later = now_ms + number * 60_000
        kit.put_record("durations", asdict(one), kits.signer("olga"), after_ms=later)
    assert read_durations(kit, "H") == {"hsm.create": (3, "new"), "hsm.restore": (2, "old")}


@pytest.mark.parametrize(
    ("name", "key", "counts"),
    [
        ("olga", "olga", True),
        ("ines", "ines", False),
        ("olga", "ines", False),
        ("olga", "job", False),
    ],
)
def test_only_an_owner_s_own_key_approves_the_plan(kit, name, key, counts):
    substance = {"card": {"words": kit.version.words}}
    approval = PlanApproval(name, kit.home.clock().now_ms(), "2099-01-01", substance)
    put_approval(kit, approval, b"page", kits.signer(key))
    assert (last_approval(kit) is not None) is counts


@pytest.mark.parametrize(("day", "rules"), [("01", []), ("02", ["recovery-plan-review"])])
def test_a_review_is_overdue_from_the_day_after_its_date(day, rules):
    found = PlanApproval("olga", 0, "2027-03-01", {}).findings(
        {}, typed_ms(f"2027-03-{day}T12:00:00Z")
    )
    assert [one.rule for one in found] == rules


def test_the_check_names_a_risk_of_two_losses_once():
    rows = tuple(
        LossForecast(loss, "open", risks=("a lock is unread",)) for loss in ("deleted", "purged")
    )
    deleted, purged, *_ = what_if.forecast_remarks(Forecast("h", 0, "", rows))
    assert deleted.endswith("; a lock is unread")
    assert purged.endswith("; also 1 risk named above")
