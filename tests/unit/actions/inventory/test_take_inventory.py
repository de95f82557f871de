"""What an inventory reads by id, reports and keeps when a read fails."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_locations import UnknownLocations
from support.fake_reads import context, target

from drengine.actions.inventory.take_inventory import take_inventory
from drengine.common.errors import AzureError, InputError, NotAuthorized, Throttled
from drengine.estate.hsm.private_endpoints import Endpoint
from drengine.estate.hsm.standby import OF_TAG, STATE_TAG

NETWORK = "/subscriptions/hub/resourceGroups/net/providers/Microsoft.Network"
ENDPOINT, SUBNET = f"{NETWORK}/privateEndpoints/pe", f"{NETWORK}/virtualNetworks/hub/subnets/a"
ZONE = f"{NETWORK}/privateDnsZones/privatelink.managedhsm.azure.net"
RECORD = {"properties": {"ttl": 60, "aRecords": [{"ipv4Address": "10.0.0.4"}]}}
STANDBY = {"id": "/subscriptions/dr/resourceGroups/rg/providers/x/y/spare", "name": "spare"}
YESTERDAY = "2026-11-19T04:17:00Z"
BY_HAND = Endpoint(ENDPOINT, "source", "westeurope", SUBNET, "10.0.0.4", records={ZONE: 30})
PREVIOUS = {"taken_at": YESTERDAY, "hsm": {"name": "source"}, "endpoints": [BY_HAND.to_json()]}
REFUSED = NotAuthorized(
    "arm answered 403 AuthorizationFailed",
    operation="reading",
    quotation="request 4711",
    status=403,
)
UNKNOWN = f"the DNS record of the private endpoint {ENDPOINT} is not known"


def answers(value: Any) -> Any:
    async def read(*_: Any) -> Any:
        if isinstance(value, AzureError):
            raise value
        return value

    return read


def take(previous: Any = None, **azure: Any) -> tuple[dict[str, Any], dict[str, str]]:
    """Take the inventory of an HSM with one endpoint, whose zone Resource Graph doesn't show."""
    addresses = [{"ipAddresses": ["10.0.0.4"]}]
    endpoint = {"properties": {"subnet": {"id": SUBNET}, "customDnsConfigs": addresses}}
    hsm = target(name="source", activation_status="Active", private_endpoints=(ENDPOINT,))

    async def get(resource: str) -> Any:
        return endpoint if resource == ENDPOINT else await answers(azure.get("record", RECORD))()

    async def instances(subscription: str) -> Any:
        return await answers(azure.get("lists", {}).get(subscription, []))()

    hsms = list(azure.get("hsms", [hsm]))

    async def locate(_: Any, *, standbys_of: str) -> None:
        hsms.extend(await answers(azure.get("elsewhere", {}).get(standbys_of, []))())

    async def list_hsms() -> Any:
        return list(hsms)

    consumers = FakeConsumers()
    consumers.subscriptions = answers(["s", "other"])  # type: ignore[method-assign]
    data = SimpleNamespace(keys=answers([]), role_assignments=answers([]), settings=answers({}))
    cloud: Any = SimpleNamespace(
        consumers=consumers,
        hsm=lambda _: data,
        hsms=SimpleNamespace(all=list_hsms, locate=locate, get=answers(azure.get("hsm"))),
        resources=SimpleNamespace(get=get, children=answers([]), named=answers([])),
        sql=SimpleNamespace(instances=instances),
        subscription=UnknownLocations(),
    )
    notes: dict[str, str] = {}
    taking = take_inventory(
        cloud,
        context(cloud).where,
        hsm_name="source",
        security_domain=None,
        taken_at="2026-11-20T04:17:00Z",
        entropy=bytes,
        notes=notes,
        previous=previous,
    )
    return asyncio.run(taking), notes


def test_an_endpoint_without_zone_group_or_visible_record_is_reported():
    _, notes = take()
    assert list(notes) == [
        f"{UNKNOWN}: it has no DNS zone group, and no readable private DNS zone has its address"
    ]


def test_a_recorded_record_is_read_by_id_although_resource_graph_hides_its_zone():
    inventory, notes = take(PREVIOUS)
    assert (inventory["endpoints"][0]["records"], notes) == ({ZONE: 60}, {})
    assert "kept" not in inventory


def test_a_refused_record_is_kept_and_reported_without_the_id_of_the_request():
    inventory, notes = take(PREVIOUS, record=REFUSED)
    assert inventory["endpoints"][0]["records"] == {ZONE: 30}
    assert inventory["kept"] == {f"{ENDPOINT.lower()}#records": YESTERDAY}
    assert list(notes) == [f"{UNKNOWN}: reading: arm answered 403 AuthorizationFailed"]


def test_what_is_not_recorded_has_a_subject_that_no_wording_changes():
    def subjects(message, **response):
        return list(take(PREVIOUS, record=AzureError(message, **response))[1].values())

    path = f"{ENDPOINT.lower()}#records"
    assert subjects("refused", status=403, service_code="Denied") == [f"{path} 403 Denied"]
    assert subjects("connection reset") == subjects("no response") == [f"{path} {AzureError.code}"]


def test_the_first_inventory_records_a_standby_in_another_subscription():
    standby = target(**STANDBY, tags={OF_TAG: "source", STATE_TAG: "ready"})
    inventory, _ = take(elsewhere={"source": [standby]})
    assert [entry["id"] for entry in inventory["standbys"]] == [STANDBY["id"]]


def test_an_outage_of_the_standbys_subscription_is_noted_and_stops_no_inventory():
    outage = AzureError("no response", transient=True)
    _, notes = take(PREVIOUS, elsewhere={"source": outage})
    assert list(notes) == ["standbys in other subscriptions may be missing: no response"]


def test_a_record_that_answers_404_is_gone():
    inventory, _ = take(PREVIOUS, record=None)
    assert inventory["endpoints"][0]["records"] == {}


@pytest.mark.parametrize(("answer", "standbys"), [(REFUSED, [STANDBY]), (None, [])])
def test_a_standby_that_no_list_has_is_gone_only_if_its_own_read_says_so(answer, standbys):
    inventory, _ = take({**PREVIOUS, "standbys": [STANDBY]}, hsm=answer)
    assert inventory["standbys"] == standbys


@pytest.mark.parametrize(
    "error",
    [AzureError("connection reset", transient=True), Throttled("429", status=429, transient=True)],
)
def test_a_broken_list_is_a_gap_except_in_the_own_subscription_of_a_first_inventory(error):
    assert take(lists={"other": error})[0]["gaps"] == [error.message]
    assert take(PREVIOUS, lists={"s": error})[0]["gaps"] == [error.message]
    with pytest.raises(AzureError, match=error.message):
        take(lists={"s": error})


def test_an_hsm_that_no_list_has_is_not_said_not_to_exist():
    with pytest.raises(InputError, match="was not found; Azure lists only the HSMs that you can"):
        take(hsms=[])
