"""The check's remedy for a regional identity works when nothing of the lost region can be used."""

import json
import uuid

import pytest
from support.checked_estate import checked_estate

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

IDENTITIES = "providers/Microsoft.ManagedIdentity/userAssignedIdentities"
BLOB_CONTRIBUTOR = "ba92f5b4-2d11-453d-a403-e96b0029c9fe"
SETTINGS = {
    "lost_region_groups": "read-only",
    "lost_region_identities": "unassignable",
}


@pytest.fixture
def lab(start_lab):
    yield from start_lab(speed=60, settings=SETTINGS)


def put(lab, path, body, version="2024-11-30"):
    url = f"https://management.azure.com{path}?api-version={version}"
    status, _, document = lab.call("PUT", url, body)
    assert status < 300, document
    return document


def add_identity_in_north_europe(lab):
    """Do what the remedy says, and return the identity's id."""
    status = lab.status
    subscription = f"/subscriptions/{status['subscription']}"
    place = {"location": "northeurope"}
    put(lab, f"{subscription}/resourceGroups/north", place)
    identity = put(lab, f"{subscription}/resourceGroups/north/{IDENTITIES}/north", place)
    role = {
        "roleDefinitionId": f"/providers/Microsoft.Authorization/roleDefinitions/{BLOB_CONTRIBUTOR}",
        "principalId": identity["properties"]["principalId"],
    }
    group = f"{subscription}/resourceGroups/{status['resource_group']}"
    for name in (status["storage"]["account"], status["storage"]["second_account"]):
        account = f"{group}/providers/Microsoft.Storage/storageAccounts/{name}"
        assignment = f"{account}/providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
        put(lab, assignment, {"properties": role}, "2022-04-01")
    return identity["id"]


def region_findings(check):
    return [finding for finding in check["findings"] if finding["rule"] == "region-needs"]


def test_a_failover_uses_the_group_and_identity_that_the_check_asked_for(
    lab, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    regional = {"location": "westeurope", "properties": {"isolationScope": "Regional"}}
    put(lab, lab.status["identity"]["id"], regional)
    with checked_estate(lab.home, lab.status, tmp_path) as estate:
        (finding,) = region_findings(estate.check())
        assert "has the isolation scope Regional" in finding["message"]

        identity = add_identity_in_north_europe(lab)
        assert region_findings(estate.check()) == []

        commands.set_clock(lab.home, speed=1, advance_seconds=3600)
        commands.disaster(lab.home, "region-lost")
        stated = ("--input", "region=westeurope", "--input", "incident_at=now")
        estate.machine.do("recover", "--way", "mhsm-region-failover", *stated, "--out", "plan.json")
    inputs = json.loads((tmp_path / "plan.json").read_bytes())["root"]["inputs"]
    assert (inputs["resource_group"], inputs["storage_identity"]) == ("north", identity)
