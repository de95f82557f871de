"""A period lists each corrective action as it stood at the period's end."""

import pytest

from drengine.common.times import typed_ms
from drengine.evidence.period.actions import list_action_rows
from drengine.evidence.period.period import Period

Q1 = Period("2026-Q1", typed_ms("2026-01-01T00:00Z"), typed_ms("2026-04-01T00:00Z"))
LATER = typed_ms("2026-12-01T00:00Z")


def action(history, due="", run=""):
    """Return an action whose history is given as in `open 2026-01-05, closed 2026-02-01`."""
    changes = [
        {"status": status, "at": f"{day}T12:00:00.000Z", "by": "ada", "note": status}
        for status, day in map(str.split, history.split(", "))
    ]
    return {"id": "CA-1", "title": "Mend", "due": due, "run": run, "history": changes}


@pytest.mark.parametrize(
    ("history", "due", "was_open", "was_overdue", "is_closed_now"),
    [
        ("open 2025-05-01", "2026-03-31", True, True, False),
        ("open 2026-02-01", "2026-04-01", True, False, False),
        ("open 2025-05-01, closed 2026-01-01", "2025-06-01", False, False, True),
        ("open 2026-02-01, closed 2026-04-01", "2026-03-01", True, True, True),
        ("open 2026-02-01, closed 2026-03-01, open 2026-05-01", "2026-02-02", False, False, False),
    ],
)
def test_the_state_is_that_at_the_end_and_a_later_closure_stands_beside_it(
    history, due, was_open, was_overdue, is_closed_now
):
    (row,) = list_action_rows([action(history, due)], Q1, LATER)
    assert (row.was_open, row.was_overdue) == (was_open, was_overdue)
    assert (row.closed_ms is not None, row.closed_by) == (is_closed_now, "ada" * is_closed_now)


@pytest.mark.parametrize("history", ["open 2025-05-01, closed 2025-12-31", "open 2026-04-01"])
def test_an_action_of_another_time_is_listed_only_if_an_event_of_the_period_led_to_it(history):
    actions = [action(history, run="r-1")]
    assert list_action_rows(actions, Q1, LATER, ["r-2"]) == []
    assert [row.was_open for row in list_action_rows(actions, Q1, LATER, ["r-1"])] == [False]


@pytest.mark.parametrize(("today", "is_overdue"), [("2026-02-10", False), ("2026-02-11", True)])
def test_so_far_an_action_is_overdue_from_the_day_after_it_was_due(today, is_overdue):
    actions = [action("open 2026-02-01", due="2026-02-10")]
    (row,) = list_action_rows(actions, Q1, typed_ms(f"{today}T23:00Z"))
    assert row.was_overdue is is_overdue


def test_a_closure_that_does_not_count_leaves_the_action_open_and_says_why():
    closed = action("open 2026-02-01, closed 2026-02-02")
    closed["history"][1]["flaw"] = "a revoked key"
    (row,) = list_action_rows([closed], Q1, LATER)
    assert (row.was_open, row.closed_ms, row.flaw) == (True, None, "a revoked key")
