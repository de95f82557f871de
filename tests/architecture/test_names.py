"""The search for shipped names finds each way of deciding by one; test_source.py applies it."""

import pytest
from architecture.shipped_names import names_in
from architecture.source import Module


@pytest.mark.parametrize(
    ("source", "kind", "name"),
    [
        ('x = runbook.name == "mhsm-standby-takeover"', "runbook", "mhsm-standby-takeover"),
        ('x = "practice.create" in part.runbook_text', "action", "practice.create"),
        ('x = step.action.startswith("sql.")', "action", "sql."),
        ('GATE = "approve-refresh"', "step", "approve-refresh"),
        ('x = state.steps.get("restore")', "step", "restore"),
        ('x = record.body["step"] == "inventory"', "step", "inventory"),
    ],
)
def test_each_way_of_deciding_by_a_name_is_noticed(source, kind, name):
    assert names_in(Module(source))[kind] == {name}
