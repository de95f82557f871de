"""The landing zone's network in a running lab, as the operator and the instances meet it."""

import time
from collections.abc import Iterator
from functools import cache
from typing import Any

import pytest

from drengine.lab import commands, estatefile

pytestmark = pytest.mark.slow

HSM = "contoso--hsm"
ARM = "https://management.azure.com"
KEYS = f"https://{HSM}.managedhsm.azure.net/keys?api-version=7.5"


@pytest.fixture(scope="module")
def zone(start_lab: Any) -> Iterator[Any]:
    found = estatefile.read(estatefile.find("landing-zone"))
    yield from start_lab(estate=found.spec, settings=found.settings)


@cache  # the list fails while a region is lost
def find(lab: Any, path: str, name: str) -> str:
    """Return the id of the resource with a name, from a list in each subscription that has one."""
    subscriptions = lab.call("GET", f"{ARM}/subscriptions?api-version=2022-12-01")[2]["value"]
    version = "2025-01-01" if "Sql" in path else "2023-07-01"
    urls = (f"{ARM}{one['id']}/providers/{path}?api-version={version}" for one in subscriptions)
    found = (one["id"] for url in urls for one in lab.call("GET", url)[2].get("value", ()))
    return str(next(one for one in found if name in one))


def outcome(lab: Any, method: str, url: str, body: object = None) -> Any:
    """Send a request and wait for its operation; return the error's code, None without one."""
    status, headers, found = lab.call(method, url, body)
    assert status == 202, found
    poll = headers.get("azure-asyncoperation") or headers["location"]
    end = time.monotonic() + 30
    while status == 202 or found.get("status") == "InProgress":
        assert time.monotonic() < end
        time.sleep(0.02)
        status, _, found = lab.call("GET", poll)
        found = found or {}
    return found.get("error", {}).get("code")


def validate(lab: Any, instance: str) -> Any:
    path = find(lab, "Microsoft.Sql/managedInstances", instance)
    url = f"{ARM}{path}/encryptionProtector/current/revalidate?api-version=2025-01-01"
    return outcome(lab, "POST", url)


def change_hsm(lab: Any, **properties: object) -> None:
    path = find(lab, "Microsoft.KeyVault/managedHSMs", f"/{HSM}")
    outcome(lab, "PATCH", f"{ARM}{path}?api-version=2023-07-01", {"properties": properties})


def test_without_its_record_the_operator_cannot_connect_but_the_other_region_can(zone: Any) -> None:
    dns = find(zone, "Microsoft.Network/privateDnsZones", "rg-dns")
    url = f"{ARM}{dns}/A/{HSM}?api-version=2024-06-01"
    record = zone.call("GET", url)[2]
    assert zone.call("DELETE", url)[0] == 200
    with pytest.raises(ConnectionError, match="502"):
        zone.call("GET", KEYS)
    assert validate(zone, "sqlmi-b") == "AkvHostNotResolvingFromNode"
    assert validate(zone, "sqlmi-a") is None
    zone.call("PUT", url, record)
    assert zone.call("GET", KEYS)[0] == 200


def test_an_extended_hsm_serves_through_the_endpoint_of_the_region_that_is_up(zone: Any) -> None:
    change_hsm(zone, regions=[{"name": "northeurope"}])
    assert [validate(zone, name) for name in ("sqlmi-a", "sqlmi-b")] == [None, None]
    commands.disaster(zone.home, "region-lost", "westeurope")
    assert (zone.call("GET", KEYS)[0], validate(zone, "sqlmi-b")) == (200, None)
    commands.disaster(zone.home, "region-back", "westeurope")


def test_a_standby_is_private_too_and_opening_an_hsm_is_logged(zone: Any) -> None:
    commands.disaster(zone.home, "standby-apart")
    assert zone.call("GET", KEYS.replace(HSM, f"{HSM}-standby"))[0] == 200
    assert "hsm.open-with-keys" not in zone.effects()
    # A policy requires the default Deny.
    rules = {"defaultAction": "Deny", "ipRules": [{"value": "0.0.0.0/1"}, {"value": "128.0.0.0/1"}]}
    change_hsm(zone, publicNetworkAccess="Enabled", networkAcls=rules)
    assert commands.effects(zone.home)[f"hsm.open-with-keys {HSM}"] == 1
