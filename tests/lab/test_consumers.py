"""What else uses keys of an HSM: found by Resource Graph, and moved to another HSM."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.lab import commands
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec

pytestmark = pytest.mark.expensive

ARM = "https://management.azure.com"
SQL = "2021-11-01"
OLD, NEW = "contoso--hsm", "contoso--hsm-dr"
ESTATE = EstateSpec(
    keys=(KeySpec("data"), KeySpec("big", size=4096), KeySpec("sign", kty="EC-HSM", crv="P-256")),
    groups=(),
    standalone=(InstanceSpec("sqlmi-a", "westeurope", ("db",), "data"),),
    disk_encryption_sets=(
        ConsumerSpec("des-dc", "westeurope", "data"),
        ConsumerSpec("des-far", "uksouth", "data", resource_group="far"),
    ),
    storage_accounts=(ConsumerSpec("contoso-files", "westeurope", "big"),),
    sql_servers=(InstanceSpec("contoso-sql", "westeurope", ("app",), "data"),),
)
QUERY = """resources
| where type !startswith 'microsoft.keyvault/'
| extend p = tostring(properties)
| where p contains 'HOST.managedhsm.azure.net'
| extend keyUri = extract(@'(?i)https://HOST\\.managedhsm\\.azure\\.net[^"\\s]*', 0, p)
| project id, type, location, subscriptionId, keyUri
| order by id asc"""


def start(start_lab: Any, **settings: str) -> Iterator[Any]:
    """Start a lab whose keys are in a second HSM, too; the first one is purged."""
    for lab in start_lab(estate=ESTATE, settings=settings):
        commands.disaster(lab.home, "recovered-elsewhere")
        yield lab


@pytest.fixture(scope="module")
def lab(start_lab: Any) -> Iterator[Any]:
    yield from start(start_lab)


@pytest.fixture(scope="module")
def lost(start_lab: Any) -> Iterator[Any]:
    for lab in start(start_lab):
        commands.disaster(lab.home, "hsm-purged")
        yield lab


@pytest.fixture(scope="module")
def other(start_lab: Any) -> Iterator[Any]:
    """A lab with the other value of both open settings."""
    chosen = {"disk_set_without_old_key": "refuse", "storage_without_old_key": "accept"}
    for lab in start(start_lab, **chosen):
        commands.disaster(lab.home, "hsm-purged")
        yield lab


def url(
    lab: Any, kind: str, name: str, group: str = "contoso-dr", version: str = "2023-04-02"
) -> str:
    place = f"{ARM}/subscriptions/{lab.status['subscription']}/resourceGroups/{group}"
    return f"{place}/providers/{kind}/{name}?api-version={version}"


def key_uri(lab: Any, name: str = "data", hsm: str = NEW) -> str:
    _, _, found = lab.call("GET", f"https://{hsm}.managedhsm.azure.net/keys/{name}?api-version=7.5")
    return str(found["key"]["kid"])


def move_disks(lab: Any, uri: str, name: str = "des-dc", group: str = "contoso-dr") -> Any:
    where = url(lab, "Microsoft.Compute/diskEncryptionSets", name, group)
    return lab.call("PATCH", where, {"properties": {"activeKey": {"keyUrl": uri}}})


def move_account(lab: Any, vault: str, key: str = "big") -> Any:
    where = url(lab, "Microsoft.Storage/storageAccounts", "contoso-files")
    properties = {"keyvaulturi": vault, "keyname": key, "keyversion": ""}
    encryption = {"keySource": "Microsoft.Keyvault", "keyvaultproperties": properties}
    return lab.call("PATCH", where, {"properties": {"encryption": encryption}})


def search(lab: Any, host: str, **options: Any) -> Any:
    body = {
        "subscriptions": [lab.status["subscription"]],
        "query": QUERY.replace("HOST", host),
        "options": options,
    }
    where = f"{ARM}/providers/Microsoft.ResourceGraph/resources?api-version=2022-10-01"
    status, _, found = lab.call("POST", where, body)
    assert status == 200, found
    return found


def test_resource_graph_finds_what_names_a_host_page_by_page(lab: Any) -> None:
    first = search(lab, OLD, **{"$top": 2})
    rest = search(lab, OLD, **{"$top": 2, "$skipToken": first["$skipToken"]})
    assert (first["totalRecords"], first["count"], rest["count"]) == (4, 2, 2)
    assert "$skipToken" not in rest
    rows = [*first["data"], *rest["data"]]
    assert [(row["id"].rpartition("/")[2], row["type"]) for row in rows] == [
        ("des-dc", "microsoft.compute/diskencryptionsets"),
        ("contoso-sql", "microsoft.sql/servers"),
        ("contoso-files", "microsoft.storage/storageaccounts"),
        ("des-far", "microsoft.compute/diskencryptionsets"),
    ]
    assert rows[0]["keyUri"] == key_uri(lab, hsm=OLD)
    assert [row["type"] for row in search(lab, NEW)["data"]] == ["microsoft.sql/managedinstances"]


def test_a_disk_set_moves_when_its_operation_has_ended(lost: Any) -> None:
    uri = key_uri(lost)
    status, headers, accepted = move_disks(lost, uri)
    assert (status, accepted["properties"]["provisioningState"]) == (202, "Updating")
    assert accepted["properties"]["previousKeys"][0]["keyUrl"].startswith(f"https://{OLD}.")
    while (ended := lost.call("GET", headers["azure-asyncoperation"])[2])["status"] != "Succeeded":
        assert ended["status"] == "InProgress"
    _, _, found = lost.call("GET", url(lost, "Microsoft.Compute/diskEncryptionSets", "des-dc"))
    assert found == ended["properties"]["output"]
    assert found["properties"]["activeKey"] == {"keyUrl": uri}
    assert "previousKeys" not in found["properties"]


def test_the_databases_of_a_server_come_back_with_its_new_key(lost: Any) -> None:
    database = url(lost, "Microsoft.Sql/servers", "contoso-sql/databases/app", version=SQL)
    while lost.call("GET", database)[2]["properties"]["status"] == "Online":
        pass
    uri = key_uri(lost)
    name = f"{NEW}_data_{uri.rpartition('/')[2]}"
    key = {"serverKeyType": "AzureKeyVault", "uri": uri}
    protector = {"serverKeyType": "AzureKeyVault", "serverKeyName": name}
    for method, tail, properties in (
        ("PUT", f"keys/{name}", key),
        ("PUT", "encryptionProtector/current", protector),
        ("POST", "encryptionProtector/current/revalidate", None),
    ):
        where = url(lost, "Microsoft.Sql/servers", f"contoso-sql/{tail}", version=SQL)
        body = {"properties": properties} if properties else None
        status, headers, found = lost.call(method, where, body)
        assert status == 202, found
        while (ended := lost.call("GET", headers["azure-asyncoperation"])[2])[
            "status"
        ] != "Succeeded":
            assert ended["status"] == "InProgress", ended
    assert lost.call("GET", database)[2]["properties"]["status"] == "Online"
    rows = "https://contoso-sql.database.windows.net/databases/app/canary"
    assert len(lost.call("GET", rows)[2]["rows"]) == 3


def test_a_disk_set_takes_no_key_from_another_region(lost: Any) -> None:
    status, _, refused = move_disks(lost, key_uri(lost), "des-far", "far")
    assert status == 400
    assert "same region" in refused["error"]["message"]


def test_an_account_needs_its_old_key_to_move(lab: Any, lost: Any) -> None:
    vault = f"https://{NEW}.managedhsm.azure.net"
    status, _, refused = move_account(lost, vault)
    assert (status, refused["error"]["code"]) == (404, "HttpResourceNotFound")
    assert f"https://{OLD}.managedhsm.azure.net/keys/big/" in refused["error"]["message"]
    status, _, found = move_account(lab, vault)
    properties = found["properties"]["encryption"]["keyvaultproperties"]
    assert (status, properties["keyvaulturi"]) == (200, vault)
    assert properties["currentVersionedKeyIdentifier"] == key_uri(lab, "big")


def test_each_open_question_has_its_other_answer(other: Any) -> None:
    status, _, refused = move_disks(other, key_uri(other))
    assert (status, refused["error"]["code"]) == (400, "KeyVaultAccessForbidden")
    assert f"https://{OLD}." in refused["error"]["message"]
    assert move_account(other, f"https://{NEW}.managedhsm.azure.net")[0] == 200


def test_keys_that_cannot_be_used_are_refused(lab: Any) -> None:
    uri = key_uri(lab)
    vault = f"https://{NEW}.managedhsm.azure.net"
    codes = [
        move_disks(lab, f"{uri[:-1]}x")[2]["error"]["code"],
        move_disks(lab, uri.rpartition("/")[0])[2]["error"]["code"],
        move_disks(lab, key_uri(lab, "sign"))[2]["error"]["code"],
        move_account(lab, vault, "sign")[2]["error"]["code"],
        # the first HSM has no purge protection
        move_disks(lab, key_uri(lab, "big", OLD))[2]["error"]["code"],
        move_account(lab, f"https://{OLD}.managedhsm.azure.net", "data")[2]["error"]["code"],
    ]
    assert codes == [
        *("KeyVaultAccessForbidden", "InvalidParameter", "BadRequest", "BadRequest"),
        *("BadRequest", "KeyVaultPolicyError"),
    ]


def test_an_identity_without_a_role_can_use_no_key(lab: Any) -> None:
    where = (
        f"https://{NEW}.managedhsm.azure.net/keys/providers/Microsoft.Authorization/roleAssignments"
    )
    _, _, found = lab.call("GET", f"{where}?api-version=7.5")
    accounts = url(lab, "Microsoft.Storage/storageAccounts", "contoso-files")
    sets = url(lab, "Microsoft.Compute/diskEncryptionSets", "des-dc")
    owners = [lab.call("GET", one)[2]["identity"]["principalId"] for one in (accounts, sets)]
    for one in found["value"]:
        if one["properties"]["principalId"] in owners:
            assert lab.call("DELETE", f"{where}/{one['name']}?api-version=7.5")[0] == 200
    assert move_disks(lab, key_uri(lab))[2]["error"]["code"] == "KeyVaultAccessForbidden"
    refused = move_account(lab, f"https://{NEW}.managedhsm.azure.net", "data")[2]
    assert refused["error"]["code"] == "KeyVaultAuthenticationFailure"
