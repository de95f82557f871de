"""The unmodified az reads back what drengine writes when it undeletes and protects a private HSM."""

import asyncio
import os
import shlex
import subprocess
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from support import launcher
from support.fake_reads import context, ours

from drengine.actions.follow_up.restore_resources import KINDS
from drengine.estate.recovery.missing_resources import Next
from drengine.lab import commands

HSM = "contoso--hsm"
ZONE = "privatelink.managedhsm.azure.net"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def lab(running_lab: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """The lab that a drill in the landing zone leaves."""
    folder = tmp_path_factory.mktemp("undelete")
    drill = ("drill", "mhsm-recover-deleted", "--estate", "landing-zone", "--keep")
    done = subprocess.run(
        launcher.command(*drill, "--out", "evidence"),
        cwd=folder,
        env={"PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder)},
        capture_output=True,
        text=True,
        check=False,
    )
    (home,) = folder.glob("drengine-drill-*/lab")
    try:
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr
        yield running_lab(home)
    finally:
        commands.down(home)


@pytest.mark.parametrize(
    ("region", "groups", "zone_subscription", "zone_group"),
    [("westeurope", 1, "connectivity", "rg-hub-westeurope"), ("northeurope", 0, "dns", "rg-dns")],
)
def test_az_reads_back_endpoint_zone_group_record_and_connection(
    lab: Any, az: Any, *, region: str, groups: int, zone_subscription: str, zone_group: str
) -> None:
    ids = {entry["name"]: entry["id"] for entry in lab.status["subscriptions"]}
    hubs = ids["connectivity"]
    assert hubs in [one["id"] for one in az("account list")]
    place = f"--subscription {hubs} -g rg-hub-{region}"
    (endpoint,) = az(f"network private-endpoint list {place}")
    written = [row["target"] for row in commands.log(lab.home) if row["effect"] == "network.put"]
    assert endpoint["id"] in written
    assert (endpoint["location"], endpoint["tags"]["cost-center"]) == (region, "4711")
    card = az(f"network nic show --ids {endpoint['networkInterfaces'][0]['id']}")
    zone = f"--subscription {ids[zone_subscription]} -g {zone_group} -z {ZONE}"
    record = az(f"network private-dns record-set a show {zone} -n {HSM}")
    assert record["aRecords"] == [{"ipv4Address": card["ipConfigurations"][0]["privateIPAddress"]}]
    named = f"--endpoint-name {endpoint['name']}"
    found = az(f"network private-endpoint dns-zone-group list {place} {named}")
    zones = [one["privateDnsZoneConfigs"][0]["privateDnsZoneId"] for one in found]
    assert zones == [record["id"].partition("/A/")[0]] * groups
    hsm = f"--hsm-name {HSM} -g {lab.status['resource_group']}"
    states = {
        one["privateEndpoint"]["id"]: one["privateLinkServiceConnectionState"]["status"]
        for one in az(f"keyvault private-endpoint-connection list {hsm}")
    }
    assert states[endpoint["id"]] == "Approved"


def test_az_reads_back_audit_log_role_and_lock_and_runs_the_printed_commands(
    lab: Any, az: Any
) -> None:
    hsm = az(f"keyvault show --hsm-name {HSM} -g {lab.status['resource_group']}")["id"]
    (setting,) = az(f"monitor diagnostic-settings list --resource {hsm}")
    assert setting["workspaceId"].endswith("/workspaces/log-security")
    assert setting["logs"] == [{"category": "AuditEvent", "enabled": True}]
    (role,) = az(f"role assignment list --scope {hsm} --fill-principal-name false")
    assert (role["roleDefinitionName"], role["principalType"]) == ("Reader", "Group")
    (lock,) = (one for one in az(f"lock list --resource {hsm}") if one["id"].startswith(hsm))
    assert lock["level"] == "CanNotDelete"
    az(f"lock delete --ids {lock['id']}")

    logs = {
        "workspaceId": f"{setting['workspaceId']}-2",
        "logAnalyticsDestinationType": "Dedicated",
        "logs": [{"categoryGroup": "audit", "enabled": True}],
        "metrics": [{"category": "AllMetrics", "enabled": True}],
    }
    assigned = {name: role[name] for name in ("roleDefinitionId", "principalId", "principalType")}
    assigned["condition"] = "@Resource[name] StringEquals 'a b'"
    inventory = {
        "diagnostic_settings": [{"name": "second one", "properties": logs}],
        "azure_roles": [{"properties": assigned}],
        "locks": [{"name": "keep", "properties": {"level": "CanNotDelete", "notes": "don't"}}],
    }

    async def get(_: str, name: str = "") -> Any:
        return ours(id=hsm) if name else None

    async def children(path: str) -> Any:
        return lab.call("GET", f"https://management.azure.com{path}?api-version=2022-04-01")[2][
            "value"
        ]

    port = SimpleNamespace(get=get, children=children)
    ctx = context(SimpleNamespace(hsms=port, resources=port), inventory=inventory)

    async def compared(kind: str) -> Any:
        return await KINDS[kind].compare(ctx)

    for kind in ("diagnostics", "azure-roles", "locks"):
        (change,) = asyncio.run(compared(kind))
        assert change.next is not Next.NOTHING
        for line in change.commands:
            az("", *shlex.split(line)[1:])
        assert [one.next for one in asyncio.run(compared(kind))] == [Next.NOTHING]
