"""A read across subscriptions tells apart what is there, what is absent, and what is unknown."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from drengine.azure.cloud import AzureCloud
from drengine.azure.read_timeouts import Silence
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.gather import Listing
from drengine.estate.session_knowledge import (
    CREATES_TARGET,
    FAILED_OVER_FROM,
    IS_DAILY_CHECK,
    IndexedHsm,
    RecordedHsm,
    know_estate,
)
from drengine.recover.planner.options import AzureState
from drengine.recover.planner.read_azure import locate_hsm

pytestmark = pytest.mark.expensive

HOST = "prod.managedhsm.azure.net"
READER = {"value": [{"actions": ["*/read"], "notActions": []}]}
SUBSCRIPTIONS = {"value": [{"subscriptionId": "hub"}, {"subscriptionId": "other"}]}
HSM_ID = "/subscriptions/hub/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/prod"
DELETED = {"name": "prod", "properties": {"mhsmId": HSM_ID, "location": "westeurope"}}
TAKEN = {"nameAvailable": False, "reason": "AlreadyExists"}


def refusal(status: int, code: str) -> tuple[int, dict[str, Any]]:
    return status, {"error": {"code": code, "message": "refused at 04:17:09"}}


FORBIDDEN, ABSENT = refusal(403, "AuthorizationFailed"), refusal(404, "ResourceNotFound")


@pytest.fixture
def respond(azure, new_reply):
    """Script a tenant with empty lists and a reader; the first matching part of a path differs."""

    def script(responses: dict[str, Any]) -> None:
        def answer(arrival: Any) -> Any:
            path = arrival.target.partition("?")[0] + "$"
            usual = {"/subscriptions$": SUBSCRIPTIONS, "/permissions$": READER, "/prod$": ABSENT}
            matching = (one for part, one in (*responses.items(), *usual.items()) if part in path)
            response = next(matching, {"value": [], "data": []})
            status, body = response if isinstance(response, tuple) else (200, response)
            return new_reply(status, body=body)

        azure.script = answer

    return script


@pytest.mark.parametrize("code", ["DisallowedOperation", "DisallowedProvider"])
async def test_a_subscription_that_can_hold_no_resource_is_no_gap(cloud, respond, code):
    respond({"/other/": refusal(400, code)})
    users = await cloud.consumers.using(HOST, ["hub", "other"])
    assert (users.unread, users.subscriptions) == ((), ("hub", "other"))
    assert (await cloud.hsms.survey()).gaps == {}


@pytest.mark.parametrize(
    "responses",
    [
        {"/other/": FORBIDDEN},
        {"/other/": refusal(500, "InternalServerError")},
        {"/other/providers/Microsoft.Authorization/permissions": {"value": []}},
        {"/other/providers/Microsoft.Authorization/permissions": FORBIDDEN},
    ],
    ids=["refused", "failing", "filtered", "permissions unknown"],
)
async def test_a_subscription_that_is_not_read_whole_is_one_gap(cloud, respond, responses):
    respond(responses)
    users = await cloud.consumers.using(HOST, ["hub", "other"])
    assert (len(users.unread), users.subscriptions) == (1, ("hub",))
    assert "04:17" not in users.unread[0]
    assert list((await cloud.hsms.survey()).gaps) == ["other"]


async def test_empty_entries_and_foreign_hosts_hide_no_storage_account(cloud, respond):
    def account(host: str) -> dict[str, Any]:
        return {"properties": {"primaryEndpoints": {"blob": f"https://{host}/"}}}

    accounts = [
        {},
        account("a.z24.blob.storage.azure.net"),
        account("b.blob.core.windows.net"),
    ]
    respond({"/hub/providers/Microsoft.Storage": {"value": accounts}, "/other/": FORBIDDEN})
    listing = await cloud.subscription.blob_addresses(everywhere=True)
    assert (listing.entries, list(listing.gaps)) == (["https://b.blob.core.windows.net"], ["other"])


async def test_a_deleted_hsm_that_the_list_omits_is_found_by_a_direct_read(cloud, respond):
    respond({"/deletedManagedHSMs/prod": DELETED})
    trace = await cloud.hsms.trace("prod", HSM_ID, "West Europe")
    assert trace.deleted.hsm_id == HSM_ID


NO_CHECK = {"NameAvailability": FORBIDDEN}
NO_DIRECT_READ = {"/deletedManagedHSMs/prod": FORBIDDEN}


@pytest.mark.parametrize(
    ("responses", "is_gone"),
    [
        ({"NameAvailability": {"nameAvailable": True}, **NO_DIRECT_READ}, True),
        ({"NameAvailability": TAKEN}, True),
        ({"NameAvailability": TAKEN, **NO_DIRECT_READ}, False),
        ({**NO_CHECK, **NO_DIRECT_READ}, True),
        ({**NO_CHECK, **NO_DIRECT_READ, "/other/": FORBIDDEN}, True),
        ({**NO_CHECK, **NO_DIRECT_READ, "/permissions": {"value": []}}, False),
        ({**NO_CHECK, "/hub/": FORBIDDEN}, False),
    ],
    ids=[
        "its name is available",
        "direct reads return 404",
        "its name is in use",
        "the lists are whole",
        "only a bystander is unreadable",
        "the lists are filtered",
        "its subscription is unreadable",
    ],
)
async def test_an_hsm_is_gone_only_with_evidence(cloud, respond, responses, is_gone):
    respond(responses)
    trace = await cloud.hsms.trace("prod", HSM_ID, "westeurope")
    assert (trace.is_gone, bool(trace.why_unknown)) == (is_gone, not is_gone)


async def test_a_direct_read_outranks_a_name_check_that_calls_the_name_available(cloud, respond):
    respond({"/deletedManagedHSMs/prod": DELETED, "NameAvailability": {"nameAvailable": True}})
    assert not (await cloud.hsms.trace("prod", HSM_ID, "westeurope")).is_gone


async def test_the_tenant_is_not_searched_for_an_hsm_that_is_proved_gone(azure, cloud, respond):
    respond(NO_CHECK)
    assert (await cloud.hsms.trace("prod", HSM_ID, "westeurope")).is_gone
    assert [request.target for request in azure.authorised() if "/other/" in request.target] == []


LIVE = {"id": HSM_ID, "name": "prod", "location": "westeurope"}
INVENTORY: Any = {"hsm": {**LIVE, "uri": f"https://{HOST}/", "purge_protection": True}}
DOWN = refusal(503, "ServiceUnavailable")
FAILING_LISTS = {
    "/managedHSMs$": refusal(502, "ProviderError"),
    "/deletedManagedHSMs$": refusal(502, "ProviderError"),
}
FREE = {"NameAvailability": {"nameAvailable": True}}
lists_fail_or_omit = pytest.mark.parametrize("lists", [FAILING_LISTS, {}], ids=["fail", "omit"])


def know(cloud: Any, signed_ids: tuple[str, ...] = (), **inputs: Any) -> None:
    inputs = {"source_hsm": "prod", **inputs}
    cloud.know(know_estate(inputs, INVENTORY, subscription="hub", signed_ids=signed_ids))


async def test_an_hsm_whose_id_is_known_is_read_with_one_request(azure, cloud, respond):
    respond({"/managedHSMs/prod$": LIVE, **FAILING_LISTS})
    know(cloud)
    assert (await cloud.hsms.trace("prod")).live.id == HSM_ID
    assert [request.target.partition("?")[0] for request in azure.authorised()] == [HSM_ID]


async def test_a_listed_hsm_or_an_available_name_needs_no_search_of_the_tenant(
    azure, cloud, respond
):
    respond({"/managedHSMs$": {"value": [LIVE]}, **FREE})
    assert (await cloud.hsms.trace("prod")).live.id == HSM_ID
    assert (await cloud.hsms.trace("new")).is_gone
    assert [request.target for request in azure.authorised() if "/other/" in request.target] == []


@pytest.mark.parametrize("error", [FORBIDDEN, refusal(502, "ProviderError")])
async def test_a_soft_deleted_hsm_is_found_at_its_recorded_place_without_a_list(
    cloud, respond, error
):
    respond({"/deletedManagedHSMs/prod": DELETED, "HSMs$": error})
    know(cloud)
    assert (await cloud.hsms.trace("prod")).deleted.hsm_id == HSM_ID


INDEXED = {"Microsoft.ResourceGraph": {"data": [{"id": HSM_ID, "name": "prod"}]}}


async def test_an_hsm_that_a_failing_list_hides_is_read_by_its_id_in_resource_graph(cloud, respond):
    respond({"/managedHSMs/prod$": LIVE, **INDEXED, **FAILING_LISTS})
    assert (await cloud.hsms.find("prod")).id == HSM_ID
    listing = await cloud.hsms.listing()
    assert ([hsm.id for hsm in listing.entries], bool(listing.gaps)) == ([HSM_ID], True)


async def test_a_failing_list_hides_no_hsm_outside_the_lost_region(cloud, respond):
    regions = {"prod": "northeurope", "lost": "westeurope", "beside-it": "westeurope"}
    rows = [
        {
            "id": HSM_ID.replace("prod", name),
            "name": name,
            "location": region,
            "subscriptionId": "hub",
        }
        for name, region in regions.items()
    ]
    respond({"/managedHSMs/": LIVE, "Microsoft.ResourceGraph": {"data": rows}})
    listing = Listing({}, {"hub": AzureError("no response", status=502, transient=True)})
    assert [hsm.id for hsm in await cloud.hsms.unlisted(listing, "lost")] == [HSM_ID]


@pytest.mark.parametrize(("silent_region", "ids"), [("", [HSM_ID]), ("westeurope", [])])
async def test_hsms_of_other_subscriptions_are_read_unless_their_region_is_silent(
    cloud, respond, silent_region, ids
):
    row = {"id": HSM_ID, "name": "prod", "location": "westeurope", "subscriptionId": "hub"}
    respond({"/managedHSMs/": LIVE, "Microsoft.ResourceGraph": {"data": [row]}})
    assert [hsm.id for hsm in await cloud.hsms.in_other_subscriptions(silent_region)] == ids


async def test_an_outdated_id_in_resource_graph_does_not_show_that_an_hsm_is_absent(cloud, respond):
    respond({**INDEXED, **FAILING_LISTS})
    with pytest.raises(AzureError, match="ProviderError"):
        await cloud.hsms.find("prod")


async def test_a_failed_sign_in_is_not_taken_for_a_filtered_list(cloud, respond):
    respond({"/managedHSMs$": refusal(401, "InvalidAuthenticationToken")})
    with pytest.raises(NotAuthorized):
        await cloud.hsms.trace("prod")


async def test_a_failed_list_never_shows_that_an_hsm_is_absent(cloud, respond):
    respond({**FAILING_LISTS, "NameAvailability": TAKEN})
    trace = await cloud.hsms.trace("prod")
    assert (trace.is_gone, trace.failure.status) == (False, 502)
    with pytest.raises(AzureError, match="ProviderError"):
        await cloud.hsms.find("prod")


@lists_fail_or_omit
async def test_a_silent_region_means_neither_that_an_hsm_is_lost_nor_that_its_name_is_free(
    cloud, respond, lists
):
    respond({"/prod$": DOWN, **FREE, **lists})
    know(cloud)
    trace = await cloud.hsms.trace("prod")
    assert (trace.is_silent, trace.live, trace.is_name_available) == (True, None, None)
    assert not trace.is_gone
    assert "written_off" in trace.failure.hint
    with pytest.raises(AzureError, match="503"):
        await cloud.hsms.find("prod")


@lists_fail_or_omit
@pytest.mark.parametrize("stated", [{"written_off": "prod"}, {"lost_region": "West Europe"}])
async def test_the_inventory_stands_in_once_a_person_has_stated_the_loss(
    cloud, respond, lists, stated
):
    respond({"/prod$": DOWN, **lists})
    know(cloud, **stated)
    trace = await cloud.hsms.trace("prod")
    assert isinstance(trace.live, RecordedHsm)
    assert (trace.is_silent, trace.failure, trace.live.purge_protection) == (True, None, True)
    assert await cloud.hsms.find("prod") == trace.live
    assert (await cloud.hsms.listing()).entries == [trace.live]


PROPERTIES = {"hsmUri": f"https://{HOST}/", "regions": [{"name": "northeurope"}]}
ACTIVE = {**PROPERTIES, "securityDomainProperties": {"activationStatus": "Active"}}
IN_GRAPH = {"Microsoft.ResourceGraph": {"data": [{**LIVE, "properties": ACTIVE}]}}


@pytest.mark.parametrize(("error", "status"), [(None, "Active"), (AzureError("no route"), "")])
async def test_a_follow_up_without_an_inventory_finds_an_hsm_that_lists_its_keys_active(
    cloud, respond, monkeypatch, error, status
):
    monkeypatch.setattr(type(cloud.hsm(f"https://{HOST}/")), "ask", AsyncMock(side_effect=error))
    in_graph = {"Microsoft.ResourceGraph": {"data": [{**LIVE, "properties": PROPERTIES}]}}
    respond({"/prod$": DOWN, **in_graph, **FAILING_LISTS})
    inputs = {"source_hsm": "prod", "target_hsm": "prod", FAILED_OVER_FROM: "westeurope"}
    cloud.know(know_estate(inputs, {}, subscription="hub"))
    assert (
        await cloud.hsms.get("/subscriptions/hub/resourceGroups/g", "prod")
    ).activation_status == status
    assert (await cloud.hsms.find("prod")).activation_status == status


@pytest.mark.parametrize("stated", [{"written_off": "prod"}, {"lost_region": "westeurope"}])
async def test_without_an_inventory_resource_graph_stands_in_after_a_stated_loss(
    cloud, respond, stated
):
    respond({"/prod$": DOWN, **IN_GRAPH, **FAILING_LISTS})
    with pytest.raises(AzureError, match="502"):
        await cloud.hsms.find("prod")
    cloud.know(know_estate({"source_hsm": "prod", **stated}, {}, subscription="hub"))
    hsm = await cloud.hsms.find("prod")
    assert (type(hsm), hsm.id, hsm.regions) == (IndexedHsm, HSM_ID, ("northeurope",))


@pytest.mark.parametrize(("by_id", "region"), [(ABSENT, "westeurope"), (DOWN, "uksouth")])
async def test_resource_graph_does_not_stand_in_for_an_hsm_that_is_gone_or_elsewhere(
    cloud, respond, by_id, region
):
    respond({"/prod$": by_id, **IN_GRAPH, **FAILING_LISTS})
    cloud.know(know_estate({"source_hsm": "prod", "lost_region": region}, {}, subscription="hub"))
    assert await cloud.hsms.find("prod") is None


@pytest.mark.parametrize("typed_id", ["", HSM_ID])
async def test_recover_finds_a_silent_hsm_without_an_inventory(cloud, respond, typed_id):
    respond({"/prod$": DOWN, **IN_GRAPH, **FAILING_LISTS})
    where: Any = None
    unread: list[str] = []
    state = await locate_hsm(cloud, AzureState(where), "prod", typed_id, {}, 10**12, unread)
    assert ([hsm.location for hsm in state.live], state.is_name_available) == (["westeurope"], None)
    assert unread[-1].startswith("prod is shown as Resource Graph has it")


async def test_the_loss_of_another_region_lets_no_inventory_stand_in(cloud, respond):
    respond({"/prod$": DOWN})
    know(cloud, lost_region="northeurope")
    assert (await cloud.hsms.trace("prod")).live is None


async def test_azure_outranks_the_inventory_of_an_hsm_that_is_declared_lost(cloud, respond):
    respond({"/deletedManagedHSMs/prod": DELETED})
    know(cloud, written_off="prod")
    assert (await cloud.hsms.trace("prod")).deleted.hsm_id == HSM_ID


async def test_a_404_for_another_id_than_the_signed_one_proves_nothing(cloud, respond):
    respond({"NameAvailability": TAKEN})
    know(cloud, (HSM_ID.replace("/g/", "/signed/"),))
    assert (await cloud.hsms.trace("prod")).why_unknown


async def test_a_failed_list_is_a_gap_and_hides_no_known_hsm(cloud, respond):
    respond({"/managedHSMs/prod$": LIVE, **FAILING_LISTS})
    know(cloud)
    listing = await cloud.hsms.listing()
    assert ([hsm.id for hsm in listing.entries], len(listing.gaps)) == ([HSM_ID], 1)


@pytest.mark.parametrize(("response", "down_region"), [(ABSENT, ""), (DOWN, "westeurope")])
async def test_a_lost_hsm_takes_its_region_along_only_if_its_read_fails(
    new_session, respond, response, down_region
):
    respond({"/prod$": response})
    inputs = {"source_hsm": "prod", "written_off": "prod"}
    estate = know_estate(inputs, INVENTORY, subscription="hub")
    session = new_session()
    silence = Silence(lost_region=estate.lost_region, hsm_region=estate.hsm_region)
    session.transport.silence = silence
    async with AzureCloud(session) as cloud:
        cloud.know(estate)
        await cloud.hsms.find("prod")
    assert silence.down_region == down_region


async def test_no_record_stands_in_for_an_hsm_that_was_seen_missing(cloud, respond):
    know(cloud, written_off="prod")
    respond({})
    assert await cloud.hsms.find("prod") is None
    respond({"/prod$": DOWN})
    assert await cloud.hsms.find("prod") is None
    assert (await cloud.hsms.listing()).entries == []


@pytest.mark.parametrize("group", ["g", "new"])
async def test_no_record_stands_in_for_an_hsm_that_is_rebuilt_under_its_name(cloud, respond, group):
    respond({"/prod$": DOWN})
    group = f"/subscriptions/hub/resourceGroups/{group}"
    rebuild = {"target_hsm": "prod", "resource_group": group, CREATES_TARGET: True}
    know(cloud, written_off="prod", **rebuild)
    with pytest.raises(AzureError, match="503"):
        await cloud.hsms.get(group, "prod")
    with pytest.raises(AzureError, match="503"):
        await cloud.hsms.find("prod")


@pytest.mark.parametrize(("region", "is_recorded"), [("westeurope", True), ("northeurope", False)])
async def test_a_follow_up_inherits_the_region_of_its_failover(cloud, respond, region, is_recorded):
    respond({"/prod$": DOWN})
    inventory: Any = {"hsm": {**INVENTORY["hsm"], "regions": ["northeurope"]}}
    inputs = {"source_hsm": "prod", "target_hsm": "prod", "recovery": "r-1"}
    cloud.know(know_estate({**inputs, FAILED_OVER_FROM: region}, inventory, subscription="hub"))
    assert isinstance((await cloud.hsms.trace("prod")).live, RecordedHsm) is is_recorded


@pytest.mark.parametrize(
    ("regions", "is_check", "responds", "is_recorded"),
    [
        (["northeurope"], True, True, True),
        (["northeurope"], True, False, False),
        (["northeurope"], False, True, False),
        ([], True, True, False),
    ],
)
async def test_the_daily_check_accepts_the_record_of_an_hsm_whose_second_region_serves(
    cloud, respond, monkeypatch, regions, is_check, responds, is_recorded
):
    async def ask(_self: Any) -> None:
        if not responds:
            raise AzureError("no route", transient=True)

    monkeypatch.setattr(type(cloud.hsm(f"https://{HOST}/")), "ask", ask)
    respond({"/prod$": DOWN})
    inventory: Any = {"hsm": {**INVENTORY["hsm"], "regions": regions}}
    inputs = {"source_hsm": "prod", IS_DAILY_CHECK: is_check}
    cloud.know(know_estate(inputs, inventory, subscription="hub"))
    assert isinstance((await cloud.hsms.trace("prod")).live, RecordedHsm) is is_recorded


@pytest.mark.parametrize(
    ("unread", "is_check", "expected"),
    [(["/mi-west"], True, True), (["/mi-west"], False, False), ([], True, False)],
)
def test_reads_of_the_daily_check_have_a_deadline_while_resources_stay_unread(
    unread, is_check, expected
):
    inventory: Any = {**INVENTORY, "kept": dict.fromkeys(unread, "2027-01-01T00:00:00Z")}
    inputs = {"source_hsm": "successor", IS_DAILY_CHECK: is_check}
    assert know_estate(inputs, inventory, subscription="hub").expects_outage is expected
