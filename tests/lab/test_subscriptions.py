"""A lab with several subscriptions, one of them unreadable, and a Resource Graph that lags."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.lab import commands
from drengine.lab.spec import (
    ConsumerSpec,
    EstateSpec,
    GroupSpec,
    InstanceSpec,
    KeySpec,
    SubscriptionSpec,
)

pytestmark = pytest.mark.expensive

ARM = "https://management.azure.com"
SQL = "api-version=2021-11-01"
HSM = "https://contoso--hsm.managedhsm.azure.net"
ESTATE = EstateSpec(
    keys=(KeySpec("data"),),
    subscriptions=(SubscriptionSpec("pay"), SubscriptionSpec("hr", readable=False)),
    storage_subscription="pay",
    standby_subscription="pay",
    groups=(
        GroupSpec(
            "fog", InstanceSpec("mi-a", "westeurope", ("db",), "data"), "mi-b", "northeurope", "pay"
        ),
    ),
    standalone=(InstanceSpec("mi-a", "westeurope", ("staff",), "data", subscription="hr"),),
    disk_encryption_sets=(ConsumerSpec("disks", "westeurope", "data", subscription="pay"),),
    sql_servers=(InstanceSpec("contoso-sql", "westeurope", ("app",), "data", subscription="hr"),),
)
USERS = """resources | where type !startswith 'microsoft.keyvault/'
| extend p = tostring(properties) | where p contains 'contoso--hsm.managedhsm.azure.net'
| extend keyUri = extract(@'x', 0, p) | project id, name, subscriptionId | order by id asc"""
HSMS = (
    "resources | where type == 'microsoft.keyvault/managedhsms'"
    " | project id, name, subscriptionId | order by id asc"
)


@pytest.fixture(scope="module")
def lab(start_lab: Any) -> Iterator[Any]:
    for one in start_lab(estate=ESTATE, settings={"source_network": "private"}):
        commands.set_clock(one.home, speed=0)
        yield one


def path(lab: Any, name: str) -> str:
    (found,) = (one["id"] for one in lab.status["subscriptions"] if one["name"] == name)
    return f"{ARM}/subscriptions/{found}"


def listed(lab: Any, subscription: str, kind: str) -> list[str]:
    _, _, found = lab.call("GET", f"{path(lab, subscription)}/providers/{kind}?{SQL}")
    return [one["name"] for one in found["value"]]


def graph(lab: Any, query: str) -> set[str]:
    where = f"{ARM}/providers/Microsoft.ResourceGraph/resources?api-version=2022-10-01"
    names = {one["id"]: one["name"] for one in lab.status["subscriptions"]}
    rows = lab.call("POST", where, {"query": query})[2]["data"]
    return {f"{names[row['subscriptionId']]}/{row['name']}" for row in rows}


def test_each_subscription_lists_its_own_resources(lab: Any) -> None:
    assert listed(lab, "main", "Microsoft.Sql/managedInstances") == ["mi-a"]
    assert listed(lab, "pay", "Microsoft.Sql/managedInstances") == ["mi-b"]
    assert listed(lab, "pay", "Microsoft.Compute/diskEncryptionSets") == ["disks"]
    assert listed(lab, "pay", "Microsoft.Storage/storageAccounts") == [
        "contoso-backups",
        "contoso-restore-points",
    ]
    assert listed(lab, "main", "Microsoft.Storage/storageAccounts") == []


def test_a_failover_group_is_in_the_subscription_of_each_member(lab: Any) -> None:
    group = "resourceGroups/contoso-dr/providers/Microsoft.Sql/locations/northeurope"
    tail = f"{group}/instanceFailoverGroups/fog?{SQL}"
    assert lab.call("GET", f"{path(lab, 'main')}/{tail}")[0] == 404
    found = lab.call("GET", f"{path(lab, 'pay')}/{tail}")[2]
    assert found["properties"]["replicationRole"] == "Secondary"


def test_an_unreadable_subscription_shows_only_in_the_roles_of_the_hsm(lab: Any) -> None:
    found = lab.call("GET", f"{ARM}/subscriptions?api-version=2022-12-01")[2]["value"]
    assert [one["displayName"] for one in found] == ["drengine lab", "pay"]
    status, _, body = lab.call("GET", f"{path(lab, 'hr')}/providers/Microsoft.Sql/servers?{SQL}")
    assert (status, body["error"]["code"]) == (403, "AuthorizationFailed")
    assert not [one for one in graph(lab, USERS) if one.startswith("hr/")]
    roles = f"{HSM}/keys/providers/Microsoft.Authorization/roleAssignments?api-version=7.5"
    assigned = [one["properties"] for one in lab.call("GET", roles)[2]["value"]]
    users = [one for one in assigned if "33413926" in one["roleDefinitionId"]]
    assert len({one["principalId"] for one in users}) == 5


def test_resource_graph_shows_a_new_instance_late(lab: Any) -> None:
    first = {"main/mi-a", "pay/mi-b", "pay/disks"}
    assert graph(lab, USERS) == first
    commands.disaster(lab.home, "instance-added", "pay/mi-new")
    assert listed(lab, "pay", "Microsoft.Sql/managedInstances") == ["mi-b", "mi-new"]
    commands.set_clock(lab.home, advance_seconds=59)
    assert graph(lab, USERS) == first
    assert listed(lab, "pay", "Microsoft.Sql/managedInstances") == ["mi-b", "mi-new"]
    commands.set_clock(lab.home, advance_seconds=2)
    assert graph(lab, USERS) == {*first, "pay/mi-new"}


def test_resource_graph_shows_a_purged_hsm_for_a_while(lab: Any) -> None:
    commands.disaster(lab.home, "standby-apart")
    commands.disaster(lab.home, "hsm-purged")
    assert graph(lab, HSMS) == {"main/contoso--hsm", "pay/contoso--hsm-standby"}
    commands.set_clock(lab.home, advance_seconds=61)
    assert graph(lab, HSMS) == {"pay/contoso--hsm-standby"}
