"""After a recovery elsewhere, instances use the second HSM, and the first one lacks later keys."""

from typing import Any

import pytest

from drengine.lab import commands

pytestmark = pytest.mark.slow


def versions(lab: Any, hsm: str, key: str) -> int:
    url = f"https://{hsm}.managedhsm.azure.net/keys/{key}/versions?api-version=7.5"
    return len(lab.call("GET", url)[2]["value"])


def test_the_second_hsm_has_all_keys_and_every_instance_opens_its_databases_there(own_lab: Any):
    assert commands.disaster(own_lab.home, "recovered-elsewhere")["target"] == "contoso--hsm-dr"
    assert [versions(own_lab, hsm, "sqlmi-tde") for hsm in ("contoso--hsm", "contoso--hsm-dr")] == [
        2,
        3,
    ]
    commands.disaster(own_lab.home, "hsm-purged")
    commands.advance_clock(own_lab.home, 3600)  # each has looked for its key since
    found = own_lab.status
    group = f"/subscriptions/{found['subscription']}/resourceGroups/{found['resource_group']}"
    for instance in ("sqlmi-a", "sqlmi-b", "sqlmi-c"):
        url = f"https://management.azure.com{group}/providers/Microsoft.Sql/managedInstances"
        databases = own_lab.call("GET", f"{url}/{instance}/databases?api-version=2025-01-01")[2]
        assert {one["properties"]["status"] for one in databases["value"]} == {"Online"}
    assert [one["role"] for one in found["instances"]] == ["Secondary", "Primary", "Standalone"]
