"""What the input `expires` of a readiness check names: near dates, far ones, and typing errors."""

from support.fake_reads import context

from drengine.actions.daily_check.readiness import expiry_findings, invalid_date_findings

DAY = 86_400_000
NOW = 1_795_000_000_000  # 2026-11-18


def test_dates_are_told_in_their_order_and_a_wrong_one_hides_no_other():
    expires = ["b=2026-12-01", "a = 2026-11-20", "far=2099-01-01", "typed=01.02.2027", "none"]
    inputs = {"expires": expires, "warn_before": 30 * DAY}
    ctx = context(None, now_ms=NOW, inputs=inputs, inventory={"instances": []})
    assert [one.message for one in expiry_findings(ctx)] == [
        "a expires on 2026-11-20",
        "b expires on 2026-12-01",
    ]
    wrong = [one.message for one in invalid_date_findings(ctx)]
    assert len(wrong) == 2
    assert "'typed=01.02.2027', expected NAME=YYYY-MM-DD" in wrong[0]
