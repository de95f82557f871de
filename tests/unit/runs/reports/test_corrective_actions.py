"""Corrective actions, without the command line."""

import pytest

from drengine.common.errors import InputError
from drengine.host.home import Home
from drengine.runs.reports.corrective_actions import (
    NewAction,
    add_action,
    list_actions,
    set_statuses,
)


def test_an_action_is_overdue_until_it_is_closed(tmp_path):
    home = Home(tmp_path)
    name = add_action(home, NewAction("Move the key card", "ada", due="2020-01-31"))["id"]
    assert [(row["id"], row["overdue"]) for row in list_actions(home)] == [(name, True)]
    set_statuses(home, [name], "closed", "moved", tasks=(), change_task=None)
    assert list_actions(home) == []
    assert [row["overdue"] for row in list_actions(home, include_closed=True)] == [False]


@pytest.mark.parametrize("fields", [(" ", "ada"), ("Move it", ""), ("Move it", "ada", "20270131")])
def test_an_action_needs_a_title_an_owner_and_a_valid_date(fields):
    with pytest.raises(InputError):
        NewAction(*fields)
