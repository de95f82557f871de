"""The hubs of a landing zone: who reaches the HSM by which path, and the log of open HSMs."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.lab import private_access
from drengine.lab.arm import network as resources
from drengine.lab.arm import resource as hsms
from drengine.lab.hsm import network, regions, state
from drengine.lab.settings import Settings
from drengine.lab.sql import state as sql
from drengine.lab.store import Store, Tx

GROUP = "/subscriptions/s/resourceGroups/g/providers"
HUB = "/subscriptions/c/resourceGroups/rg-hub-northeurope/providers/Microsoft.Network"
RECORD = f"{HUB}/privateDnsZones/privatelink.managedhsm.azure.net/A/prod"


def add_hsm(tx: Tx, name: str, **properties: Any) -> str:
    arm_id = f"{GROUP}/{hsms.PROVIDER}/{name}"
    own = {"initialAdminObjectIds": ["a"], **properties}
    body = {"location": "westeurope", "tags": {"cost": "7"}, "properties": own}
    hsms.create(tx, hsms.new_resource(body, arm_id, "t"), who="a", reachable_ms=0, ready_ms=0)
    return arm_id


def add_instance(tx: Tx, name: str, region: str) -> dict[str, Any]:
    arm_id = f"{GROUP}/Microsoft.Sql/managedInstances/{name}"
    found = {"id": arm_id, "name": name, "location": region}
    tx.put(sql.INSTANCES, arm_id.lower(), found)
    return found


@pytest.fixture
def tx(store: Store) -> Iterator[Tx]:
    with store.transaction() as opened:
        add_instance(opened, "west", "westeurope")
        add_instance(opened, "north", "northeurope")
        private_access.build_hub_and_spoke(opened, add_hsm(opened, "prod"), "c")
        yield opened


def path(tx: Tx, who: str, hsm: str = "prod") -> str:
    host = f"{hsm}.managedhsm.azure.net"
    vnet = f"{GROUP}/Microsoft.Network/virtualNetworks/vnet-{who}".lower()
    try:
        if who == "operator":
            return "private" if network.operator_origin(tx, host, Settings()).private else "public"
        return "private" if network.route(tx, vnet, host) else "public"
    except network.NoRoute as none:
        return none.code


def test_instances_and_operator_reach_the_hsm_through_their_hub(tx: Tx) -> None:
    assert [path(tx, who) for who in ("west", "north", "operator")] == ["private"] * 3
    found = [one for _, one in tx.find(network.RESOURCE)]
    endpoints = [one for one in found if one["type"].endswith("/privateEndpoints")]
    assert [one["tags"] for one in endpoints] == [{"cost": "7", "managed-by": "network"}] * 2
    assert sum(one["type"].endswith("/privateDnsZoneGroups") for one in found) == 1


def test_the_operator_goes_the_public_way_to_an_hsm_without_an_endpoint(tx: Tx) -> None:
    add_hsm(tx, "new")
    assert path(tx, "operator", "new") == "public"


def test_a_missing_or_stale_record_cuts_off_its_own_region_only(tx: Tx) -> None:
    tx.delete(network.RESOURCE, RECORD.lower())
    assert (path(tx, "operator"), path(tx, "west")) == (network.NO_NAME, "private")
    resources.put_resource(tx, RECORD, {"properties": {"aRecords": [{"ipv4Address": "10.9.9.9"}]}})
    assert (path(tx, "operator"), path(tx, "west")) == (network.NO_ROUTE, "private")


def test_an_endpoint_is_lost_with_its_region(tx: Tx) -> None:
    tx.put(regions.OUTAGE, "westeurope", {})
    assert (path(tx, "west"), path(tx, "north")) == (network.NO_ROUTE, "private")


def test_a_later_hsm_and_a_later_instance_join_the_hubs(tx: Tx) -> None:
    standby = add_hsm(tx, "standby")
    private_access.add_endpoints(tx, standby, [add_instance(tx, "late", "uksouth")])
    assert [path(tx, who, "standby") for who in ("west", "late", "operator")] == ["private"] * 3
    own = (tx.get(hsms.HSM, standby.lower()) or {})["resource"]["properties"]
    assert (own["publicNetworkAccess"], own["networkAcls"]["defaultAction"]) == ("Disabled", "Deny")


def deny_but(*ranges: str) -> dict[str, Any]:
    return {"networkAcls": {"defaultAction": "Deny", "ipRules": [{"value": x} for x in ranges]}}


@pytest.mark.parametrize(
    ("phase", "properties", "rows"),
    [
        (state.ACTIVE, {}, 1),
        (state.NOT_ACTIVATED, {}, 0),
        (state.ACTIVE, {"publicNetworkAccess": "Disabled"}, 0),
        (state.ACTIVE, deny_but("203.0.113.10"), 0),
        (state.ACTIVE, deny_but("0.0.0.0/1", "128.0.0.0/1"), 1),
    ],
)
def test_an_activated_hsm_that_accepts_every_address_is_logged(
    tx: Tx, phase: str, properties: dict[str, Any], rows: int
) -> None:
    add_hsm(tx, "new", **properties)
    state.store(tx, {**(tx.get(state.HSM, "new") or {}), "phase": phase})
    network.log_if_open(tx, "new")
    assert tx.count_effects().get("hsm.open-with-keys new", 0) == rows
