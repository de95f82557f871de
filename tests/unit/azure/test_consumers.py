"""The search for consumers finds each kind that uses a key, and asks no more than it must."""

from collections import Counter
from typing import Any

import pytest

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.azure.consumers import keys_in, parse_graph_row
from drengine.common.errors import InternalError
from drengine.estate.consumers.kinds import DISK_SET, KINDS, STORAGE_ACCOUNT

pytestmark = pytest.mark.expensive

HOST = "lab--hsm.managedhsm.azure.net"
GROUP = "/subscriptions/s/resourceGroups/rg/providers"
KID = f"https://{HOST}/keys/k/{'1' * 32}"
PATCHED = (DISK_SET, STORAGE_ACCOUNT)


def resource(kind: str, name: str, **more: Any) -> dict[str, Any]:
    place = {"resourceGroup": "rg", "subscriptionId": "s", "location": "northeurope"}
    return {"id": f"{GROUP}/{kind}/{name}", "type": kind, "name": name, **place, **more}


def script(new_reply: Any, lists: dict[str, list[dict[str, Any]]]) -> Any:
    """Return a server's script: the rows of Resource Graph, and lists by the end of their path."""

    def answer(arrival: Any) -> Any:
        path = arrival.target.partition("?")[0]
        every = {**lists, "/permissions": [{"actions": ["*/read"]}]}
        rows = next((rows for end, rows in every.items() if path.endswith(end)), [])
        return new_reply(200, body={"data" if arrival.method == "POST" else "value": rows})

    return answer


async def test_gateways_use_keys_and_private_endpoints_only_name_the_address(
    azure, cloud, new_reply
):
    kinds = ("applicationGateways", "privateEndpoints", "privateDnsZones")
    rows = [resource(f"Microsoft.Network/{kind}", kind, keyUri=KID) for kind in kinds]
    subscriptions = [{"subscriptionId": "s"}]
    azure.script = script(new_reply, {"/resources": rows, "/subscriptions": subscriptions})

    found = await cloud.consumers.using(HOST, ["s"])

    assert [one.name for one in found.consumers] == ["applicationGateways"]


async def test_only_accounts_with_an_identity_are_asked_for_their_encryption_scopes(
    azure, cloud, new_reply
):
    kind = "Microsoft.Storage/storageAccounts"
    mine = {"type": "SystemAssigned", "principalId": "p"}
    accounts = [
        resource(kind, "none"),
        resource(kind, "removed", identity={"type": "None"}),
        resource(kind, "own", identity=mine),
    ]
    scope = {"name": "hr", "properties": {"keyVaultProperties": {"keyUri": KID}}}
    lists = {"/storageAccounts": accounts, "/encryptionScopes": [scope]}
    azure.script = script(new_reply, {**lists, "/subscriptions": [{"subscriptionId": "s"}]})

    found = await cloud.consumers.using(HOST, ["s"])

    assert [one.name for one in found.consumers] == ["own/hr"]
    asked = [one for one in azure.authorised() if "/encryptionScopes" in one.target]
    assert len(asked) == 1


def test_every_key_that_a_resource_names_is_found_in_either_form():
    properties = {
        "dataEncryption": {"primaryKeyURI": KID, "geoBackupKeyURI": f"https://{HOST}/keys/geo"},
        "keyVaultProperties": [{"keyVaultUri": f"https://{HOST}/", "keyName": "hub"}],
        "other": "https://other.managedhsm.azure.net/keys/k",
    }
    expected = [KID, f"https://{HOST}/keys/geo", f"https://{HOST}/keys/hub"]
    assert list(keys_in(properties, HOST)) == expected


async def test_storage_that_throttles_is_a_gap_and_a_quick_search_does_not_ask_it(
    azure, cloud, new_reply
):
    mine = {"type": "SystemAssigned", "principalId": "p"}
    account = resource("Microsoft.Storage/storageAccounts", "own", identity=mine)
    listed = script(new_reply, {"/storageAccounts": [account]})
    throttled = new_reply(429, body={"error": {"code": "TooManyRequests"}})
    azure.script = lambda one: throttled if "/encryptionScopes" in one.target else listed(one)

    assert (await cloud.consumers.using(HOST, ["s"], scopes=False)).unread == ()
    (error,) = (await cloud.consumers.using(HOST, ["s"])).errors.values()
    assert (error.status, error.transient) == (429, False)


async def test_an_unlisted_account_whose_scopes_are_throttled_is_found_once(
    azure, cloud, new_reply
):
    key = {"keyvaulturi": f"https://{HOST}", "keyname": "k"}
    account = resource(
        "Microsoft.Storage/storageAccounts",
        "own",
        identity={"type": "SystemAssigned", "principalId": "p"},
        properties={"encryption": {"keySource": "Microsoft.Keyvault", "keyvaultproperties": key}},
        keyUri=KID,
    )
    listed = script(new_reply, {"/resources": [account]})
    replies = {"own": new_reply(body=account), "encryptionScopes": new_reply(429)}
    azure.script = lambda request: (
        replies.get(request.target.partition("?")[0].rpartition("/")[2]) or listed(request)
    )

    users = await cloud.consumers.using(HOST, ["s"])

    assert ([row.name for row in users.consumers], len(users.errors)) == (["own"], 1)


async def test_searches_for_a_lost_hsm_its_predecessor_and_its_successor_share_one_listing(
    azure, cloud, new_reply
):
    hosts = {name: f"{name}.managedhsm.azure.net" for name in ("lost", "earlier", "new")}
    identity = {"type": "SystemAssigned", "principalId": "p"}
    scopes = [
        {"name": name, "properties": {"keyVaultProperties": {"keyUri": f"https://{host}/keys/k"}}}
        for name, host in hosts.items()
    ]
    lists = {
        "/storageAccounts": [resource("Microsoft.Storage/storageAccounts", "a", identity=identity)],
        "/servers": [resource("Microsoft.Sql/servers", "server")],
        "/encryptionScopes": scopes,
    }
    azure.script = script(new_reply, lists)
    verdict = CachedReads(cloud)

    searches = [await verdict.consumers.using(hosts[name], ("s",)) for name in ("lost", "earlier")]
    searches.append(await verdict.keep_listing().consumers.using(hosts["new"], ("s",)))

    names = [[consumer.name for consumer in search.consumers] for search in searches]
    assert names == [["a/lost"], ["a/earlier"], ["a/new"]]
    paths = [arrival.target.partition("?")[0] for arrival in azure.authorised()]
    assert Counter(path.rpartition("/")[2] for path in paths) == {
        "resources": 3,  # Resource Graph is asked for each HSM
        "permissions": 1,
        "diskEncryptionSets": 1,
        "storageAccounts": 1,
        "encryptionScopes": 1,
        "servers": 1,
        "keys": 1,
    }


async def test_a_cache_can_search_through_another_cache(azure, cloud, new_reply):
    disks = resource("Microsoft.Compute/diskEncryptionSets", "disks")
    disks["properties"] = {"activeKey": {"keyUrl": KID}}
    azure.script = script(new_reply, {"/diskEncryptionSets": [disks]})

    consumers = CachedReads(CachedReads(cloud)).consumers
    searches = [await consumers.using(host, ("s",)) for host in (HOST, f"other-{HOST}")]

    names = [[consumer.name for consumer in search.consumers] for search in searches]
    assert names == [["disks"], []]


async def test_a_listing_with_a_transient_error_is_not_used_again(azure, cloud, new_reply):
    disks = resource("Microsoft.Compute/diskEncryptionSets", "disks")
    disks["properties"] = {"activeKey": {"keyUrl": KID}}
    listed = script(new_reply, {"/diskEncryptionSets": [disks]})
    failed = new_reply(500, body={"error": {"code": "InternalServerError"}})
    azure.script = lambda arrival: failed if "/diskEnc" in arrival.target else listed(arrival)
    verdict = CachedReads(cloud)
    assert (await verdict.consumers.using(HOST, ("s",))).consumers == ()

    azure.script = listed
    search = await verdict.keep_listing().consumers.using(HOST, ("s",))

    assert [consumer.name for consumer in search.consumers] == ["disks"]


def test_a_row_of_resource_graph_with_only_an_id_uses_no_key():
    row = {"id": "/subscriptions/theirs/resourceGroups/web/providers/Microsoft.Web/sites/shop"}
    site = parse_graph_row(row, "hsm.managedhsm.azure.net")
    assert (site.name, site.resource_group, site.subscription) == ("shop", "web", "theirs")
    assert site.key_uri == ""


@pytest.mark.parametrize("kind", sorted(name for name in KINDS if name not in PATCHED))
async def test_a_kind_without_a_patch_of_its_own_gets_no_other_kinds_request(azure, cloud, kind):
    consumer = parse_graph_row(resource(kind, "one", keyUri=KID), HOST)

    with pytest.raises(InternalError):
        await cloud.consumers.start_repoint(consumer, KID)

    assert azure.arrivals == []
