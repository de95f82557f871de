"""What makes the lab's tenant untidy: filtered lists, odd subscriptions, a late activity log."""

from collections.abc import Iterator
from typing import Any

import pytest
from support.lab_identity import add_identity

from drengine.lab import commands
from drengine.lab.spec import DnsZoneAccountSpec, EstateSpec, SubscriptionSpec

pytestmark = pytest.mark.expensive

ARM = "https://management.azure.com"
HSMS = "providers/Microsoft.KeyVault/managedHSMs"
ACCOUNTS = "providers/Microsoft.Storage/storageAccounts"
ESTATE = EstateSpec(
    subscriptions=(
        *(SubscriptionSpec(kind, kind=kind) for kind in ("legacy", "restricted", "disabled")),
        SubscriptionSpec("network"),
        SubscriptionSpec("dns"),
    ),
    connectivity_subscription="network",
    dns_subscription="dns",
    dns_zone_accounts=(DnsZoneAccountSpec("web-assets", "westeurope", "web"),),
)


@pytest.fixture(scope="module")
def lab(start_lab: Any) -> Iterator[Any]:
    yield from start_lab(estate=ESTATE)


def scope(lab: Any, name: str = "main") -> str:
    ids = {entry["name"]: entry["id"] for entry in lab.status["subscriptions"]}
    return f"/subscriptions/{ids[name]}"


def send(lab: Any, path: str, who: str = "", method: str = "GET", body: Any = None) -> Any:
    version = "2026-05-15" if "Microsoft.KeyVault" in path else "2025-01-01"
    url = f"{ARM}{path}?api-version={version}"
    status, _, response = lab.call(method, url, body, token=lab.token(ARM, who))
    return status, response


def names(lab: Any, path: str, who: str = "") -> list[str]:
    status, response = send(lab, path, who)
    assert status == 200, response
    return sorted(entry["name"] for entry in response["value"])


def refusal(lab: Any, *request: Any) -> tuple[int, str]:
    status, response = send(lab, *request)
    return status, response["error"]["code"]


def test_a_reader_of_one_resource_group_gets_filtered_lists_and_no_refusal(lab: Any) -> None:
    main = scope(lab)
    reader = add_identity(lab.home, [("Reader", f"{main}/resourceGroups/web")])
    assert names(lab, f"{main}/{HSMS}") == ["contoso--hsm"]
    assert names(lab, f"{main}/{HSMS}", reader) == []
    assert names(lab, f"{main}/{ACCOUNTS}", reader) == ["web-assets"]
    assert names(lab, f"{main}/resourceGroups", reader) == ["web"]
    query = "resources | where type == 'microsoft.storage/storageaccounts' | project name"
    body = {"query": f"{query} | order by id asc"}
    graph = send(lab, "/providers/Microsoft.ResourceGraph/resources", reader, "POST", body)
    assert graph[1]["data"] == [{"name": "web-assets"}]
    permissions = f"{main}/providers/Microsoft.Authorization/permissions"
    assert send(lab, permissions, reader) == (200, {"value": []})


def test_a_subscription_without_any_role_is_not_listed_and_refuses(lab: Any) -> None:
    reader = add_identity(lab.home, [("Reader", scope(lab, "dns"))])
    listed = send(lab, "/subscriptions", reader)[1]["value"]
    assert [entry["displayName"] for entry in listed] == ["dns"]
    assert refusal(lab, f"{scope(lab)}/{HSMS}", reader) == (403, "AuthorizationFailed")


def test_a_custom_role_allows_only_its_actions(lab: Any) -> None:
    main, custom = scope(lab), {"HSM reader": ["Microsoft.KeyVault/managedHSMs/read"]}
    reader = add_identity(lab.home, [("HSM reader", main)], custom)
    assert names(lab, f"{main}/{HSMS}", reader) == ["contoso--hsm"]
    assert names(lab, f"{main}/{ACCOUNTS}", reader) == []


def test_a_blob_role_on_a_container_does_not_open_another_container(lab: Any) -> None:
    account = f"{scope(lab)}/resourceGroups/contoso-dr/{ACCOUNTS}/contoso-restore-points"
    kit = f"{account}/blobServices/default/containers/drengine-kit"
    reader = add_identity(lab.home, [("Storage Blob Data Reader", kit)])

    def list_blobs(container: str) -> int:
        url = f"https://contoso-restore-points.blob.core.windows.net/{container}"
        token = lab.token("https://storage.azure.com", reader)
        return int(lab.call("GET", f"{url}?restype=container&comp=list", token=token)[0])

    assert (list_blobs("drengine-kit"), list_blobs("hsm-backups")) == (200, 403)


def test_odd_subscriptions_are_listed_and_refuse_what_their_kind_forbids(lab: Any) -> None:
    states = {x["displayName"]: x["state"] for x in send(lab, "/subscriptions")[1]["value"]}
    assert states["Access to Azure Active Directory"] == "Enabled"
    assert states["disabled"] == "Disabled"
    assert refusal(lab, f"{scope(lab, 'legacy')}/{HSMS}") == (400, "DisallowedOperation")
    assert refusal(lab, f"{scope(lab, 'restricted')}/{HSMS}") == (400, "DisallowedProvider")
    assert names(lab, f"{scope(lab, 'restricted')}/providers/Microsoft.Sql/servers") == []
    assert names(lab, f"{scope(lab, 'disabled')}/{HSMS}") == []
    write = (f"{scope(lab, 'disabled')}/resourceGroups/new", "", "PUT", {"location": "westeurope"})
    assert refusal(lab, *write) == (409, "ReadOnlyDisabledSubscription")


def test_another_teams_account_has_a_dns_zone_endpoint(lab: Any) -> None:
    account = send(lab, f"{scope(lab)}/resourceGroups/web/{ACCOUNTS}/web-assets")[1]
    address = "https://web-assets.z24.blob.storage.azure.net/"
    assert account["properties"]["primaryEndpoints"] == {"blob": address}


def test_the_hand_written_record_is_in_the_subscription_for_dns(lab: Any) -> None:
    zones = f"{scope(lab, 'dns')}/resourceGroups/rg-dns/providers/Microsoft.Network/privateDnsZones"
    assert names(lab, f"{zones}/privatelink.managedhsm.azure.net/A") == ["contoso--hsm"]


def test_a_deleted_hsm_is_hidden_without_the_permission_and_logged_late(start_lab: Any) -> None:
    # The lag is far longer than any test, so only the advance of the clock ends it.
    for lab in start_lab(settings={"activity_log_lag": 1_200_000}):
        main = scope(lab)
        reader = add_identity(lab.home, [("Reader", f"{main}/resourceGroups/contoso-dr")])
        provider = f"{main}/providers/Microsoft.KeyVault"
        deleted = f"{provider}/locations/westeurope/deletedManagedHSMs/contoso--hsm"
        assert send(lab, deleted)[0] == 404
        commands.disaster(lab.home, "hsm-deleted")
        assert (send(lab, deleted)[0], send(lab, deleted, reader)[0]) == (200, 403)
        assert names(lab, f"{provider}/deletedManagedHSMs") == ["contoso--hsm"]
        assert names(lab, f"{provider}/deletedManagedHSMs", reader) == []

        log = f"{main}/providers/Microsoft.Insights/eventtypes/management/values"
        assert send(lab, log)[1]["value"] == []
        commands.set_clock(lab.home, advance_seconds=1_200_000)
        operations = {event["operationName"]["value"] for event in send(lab, log)[1]["value"]}
        assert "Microsoft.KeyVault/managedHSMs/delete" in operations
