"""A request has its gate's number, and the same deadline and backup as the plan."""

import gzip
import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from drengine.common.times import MINUTE_MS, instant_ms, utc_text
from drengine.driver.gate_overview import gate_overview
from drengine.engine.state.records import RecordType
from drengine.runbook.types.findings import block, ok, warn
from drengine.runbook.types.plan import Plan
from drengine.runs.status.auto_heal import estimate_for_plan

RECORDED = Path(__file__).parents[2] / "replay" / "28010a17" / "plan.json.gz"


@pytest.fixture(scope="module")
def plan():
    return Plan.from_json(json.loads(gzip.decompress(RECORDED.read_bytes())))


def test_only_the_gates_that_are_sure_to_ask_are_counted(plan):
    first, second, *others = plan.summary["gates"]
    gates = [first, {**second, "when": "${steps.a.outputs.b}"}, *others]
    plan = replace(plan, summary={**plan.summary, "gates": gates})
    paths = (gate["step"].split("/") for gate in plan.summary["gates"])
    overviews = [gate_overview(plan, path, [], []) for path in paths]
    assert [overview["number"] for overview in overviews] == [1, 0, 2, 3]
    assert {overview["count"] for overview in overviews} == {3}


def test_a_child_s_gate_has_the_plan_s_deadline_and_backup(plan):
    overview = gate_overview(plan, ["repoint", "approve-repoint"], [], [])
    estimate = estimate_for_plan(
        plan.summary, plan.root.inputs, [{"facts": plan.summary["outage"]}], 0
    )
    assert instant_ms(overview["deadline"]["at"]) == estimate.ends_ms
    assert overview["backup"]["taken_at"] == plan.root.discovery["backup"]["taken_at"]


def test_a_corrected_time_of_the_loss_moves_the_deadline(plan):
    lost_ms = instant_ms(plan.root.inputs["incident_at"]) - 60 * MINUTE_MS
    note = SimpleNamespace(type=RecordType.NOTE, body={"incident_at": utc_text(lost_ms)})
    overview = gate_overview(plan, ["declare"], [], [note])
    assert instant_ms(overview["deadline"]["at"]) == lost_ms + 30 * MINUTE_MS


@pytest.mark.parametrize("discovered", [{"adopted_candidate": {"has_keys": True}}, {"backup": [1]}])
def test_a_backup_that_the_run_does_not_restore_is_not_shown(plan, discovered):
    root = replace(plan.root, discovery={**plan.root.discovery, **discovered})
    assert "backup" not in gate_overview(replace(plan, root=root), ["declare"], [], [])


@pytest.mark.parametrize(
    ("gate", "inputs", "is_open"),
    [
        ("declare", {}, True),
        ("declare", {"public_access": False}, False),
        ("declare", {"operator_addresses": ["192.0.2.1"]}, False),
        ("approve-upload", {}, False),  # by then, a fact shows the HSM's own network
    ],
)
def test_the_first_gate_of_a_rebuild_says_that_the_hsm_will_be_open(plan, gate, inputs, is_open):
    root = replace(plan.root, inputs={**plan.root.inputs, "public_access": True, **inputs})
    assert ("opens_hsm" in gate_overview(replace(plan, root=root), [gate], [], [])) is is_open


DELETED = {"deleted": {"name": "contoso--hsm"}}


@pytest.mark.parametrize(
    ("gate", "discovery", "inventory", "is_open"),
    [
        ("declare", {"standby": {"is_open": True}}, None, True),
        ("declare", {"standby": {"is_open": False}}, None, False),
        ("declare", {"standby": {"location": "westeurope"}}, None, False),  # an earlier release
        ("approve-upload", {"standby": {"is_open": True}}, None, False),
        ("declare", {**DELETED, "network": {"firewall": None}}, "inventory.json", True),
        ("declare", {**DELETED, "network": {"firewall": {}}}, "inventory.json", False),
        ("declare", {**DELETED, "network": {"firewall": None}}, None, False),  # unknown
    ],
)
def test_the_first_gate_says_that_an_existing_hsm_is_open(
    plan, gate, discovery, inventory, is_open
):
    inputs = {**plan.root.inputs, "inventory": inventory}
    root = replace(plan.root, inputs=inputs, discovery=discovery)
    assert ("uses_open_hsm" in gate_overview(replace(plan, root=root), [gate], [], [])) is is_open


def test_only_a_risk_of_a_lock_out_is_added_to_the_overview(plan):
    findings = (ok("r", "one remains"), warn("r", "no user"), block("r", "no administrator"))
    overview = gate_overview(plan, ["declare"], [], [], findings)
    assert overview["lock_out"] == ["No user.", "No administrator."]
    assert "lock_out" not in gate_overview(plan, ["declare"], [], [], findings[:1])
