"""Everything that uses an HSM's keys is found, and switched to its standby; one that refuses is told."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from drengine.drills.situations import SITUATIONS
from drengine.lab import commands
from drengine.lab.spec import scaled_estate

RUNBOOK = "mhsm-standby-takeover"
SMALL = {"instances": 4, "disk_encryption_sets": 4, "storage_accounts": 5, "sql_servers": 2}
LARGE = {"instances": 50, "disk_encryption_sets": 40, "storage_accounts": 100, "sql_servers": 10}


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "sizes", [SMALL, pytest.param(LARGE, marks=pytest.mark.situations)], ids=["small", "large"]
)
def test_one_consumer_that_refuses_holds_up_no_other_and_is_on_the_closing_list(
    sizes, hold, monkeypatch
):
    usual, others = SITUATIONS[RUNBOOK], sum(sizes.values()) - sizes["instances"]

    def inputs(values: Any) -> dict[str, Any]:
        inventory = json.loads(Path(values["inventory"]).read_bytes())
        assert len(inventory["instances"]) == sizes["instances"]
        assert len(inventory["consumers"]) == others
        return {**usual.inputs(values), "first": ["disks-000"]}

    def refuse(lab: Path) -> None:
        refusal = {"status": 400, "code": "OperationNotAllowed", "count": 0}
        commands.add_fault(lab, kind="status", method="PATCH", path=".*/disks-003", **refusal)

    whole = scaled_estate(**sizes)
    # Disks take only an HSM of their own region, and the standby is where the secondaries are.
    groups = tuple(replace(one, secondary_location="westeurope") for one in whole.groups)
    changed = replace(usual, estate=replace(whole, groups=groups), inputs=inputs)
    monkeypatch.setitem(SITUATIONS, RUNBOOK, changed)
    settings = {"autoheal_window": 86_400, "heal_within": 60, "storage_without_old_key": "accept"}
    result, sent = hold(RUNBOOK, refuse, **settings)

    facts = json.loads((result.evidence / "facts.json").read_bytes())
    details = {one["id"]: one["detail"] for one in facts["criteria"]}
    assert details["C1"] == f"{others - 1} of {others}; disks-003"
    assert sent.count("sql.protector.set") == sizes["instances"] + sizes["sql_servers"]
    assert sent.count("storage.account.write") == sizes["storage_accounts"]
    assert sent.count("disk-set.write") == sizes["disk_encryption_sets"] - 1
    (told,) = [one for one in result.work_left if one.startswith("owner of ")]
    assert told.startswith("owner of disks-003")
    assert "OperationNotAllowed" in told
    times = {run["run"].rpartition("/")[2]: _times(run["steps"]) for run in facts["runs"]}
    assert times["disks-000"][1] <= times["disks-001"][0]


def _times(steps: list[dict[str, Any]]) -> tuple[int, int]:
    """Return when the first step began, and when the last one ended."""
    done = [step for step in steps if step["began"] and step["ended"]]
    began = min(step["began"]["at_ms"] for step in done)
    return began, max(step["ended"]["at_ms"] for step in done)
