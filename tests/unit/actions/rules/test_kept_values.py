"""A recovery says which values of its inventory are older than the inventory."""

from unittest.mock import Mock

import pytest

from drengine.actions.facts import from_inventory
from drengine.actions.rules.catalogue import RULES
from drengine.estate.complete_inventory import summarize_kept
from drengine.recover.planner.options import OPTION_RUNBOOKS
from drengine.runbook.types.findings import Severity
from drengine.runs.plans.make_plan import load_runbook


def findings_for(kept):
    facts = {"kept-values": {"summary": summarize_kept({"kept": kept})}}
    return RULES["kept-values"].check(facts, None)


def test_an_inventory_that_was_read_completely_has_no_finding():
    assert findings_for({}) == ()


def test_an_unreadable_instance_and_a_stopped_one_are_one_warning_with_their_dates():
    stopped = {f"/s/mi-b#{part}": "2027-02-01T02:00:00Z" for part in ("keys", "databases")}
    (finding,) = findings_for({**stopped, "/s/mi-a": "2026-12-31T02:00:00Z"})
    assert finding.severity is Severity.WARN
    assert finding.message == (
        "the inventory keeps values that were last read on 2026-12-31: mi-a;"
        " on 2027-02-01: mi-b (databases, keys)"
    )


@pytest.mark.parametrize(
    ("incident_at", "warnings"),
    [("2027-01-01T01:59:59Z", 1), ("2027-01-01T02:00:00Z", 0), (None, 0)],
)
async def test_an_inventory_from_after_the_incident_began_is_a_warning(
    monkeypatch, incident_at, warnings
):
    inventory = {"taken_at": "2027-01-01T02:00:00.900Z"}
    monkeypatch.setattr(from_inventory, "inventory_if_any", lambda _: inventory)
    fact = await from_inventory.observe_kept_values(Mock(inputs={"incident_at": incident_at}))
    findings = RULES["kept-values"].check({"kept-values": fact}, None)
    assert [finding.severity for finding in findings] == [Severity.WARN] * warnings


@pytest.mark.parametrize("name", OPTION_RUNBOOKS)
def test_the_first_gate_of_each_recovery_has_the_rule(name):
    runbook, _ = load_runbook(name)
    assert "kept-values" in next(step.gate for step in runbook.steps if step.gate).rules
