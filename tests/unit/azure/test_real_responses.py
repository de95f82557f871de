"""drengine's own readers understand the responses that real Azure gave to other projects."""

import inspect
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field, is_dataclass
from typing import Any

import pytest
from support.recordings import needs_recordings
from unit.azure.recorded_cloud import SUBSCRIPTION, body_of, index, recorded_cloud

from drengine.actions.inventory import read_endpoints, read_settings
from drengine.azure import consumers, hsm_data, hsms, sql, subscription
from drengine.azure.cloud import AzureCloud
from drengine.common.errors import DrError
from drengine.engine.state.operations import Operation, OperationKind
from drengine.estate.azure_resources import StorageTarget
from drengine.estate.hsm.private_endpoints import count_free_addresses
from drengine.estate.request_failures import Failure, why_failed

pytestmark = needs_recordings

GROUP = f"/subscriptions/{SUBSCRIPTION}/resourceGroups/g/providers"
INSTANCE = f"{GROUP}/Microsoft.Sql/managedInstances/m"
SERVER = f"{GROUP}/Microsoft.Sql/servers/s"
ACCOUNT = f"{GROUP}/Microsoft.Storage/storageAccounts/a"
ENDPOINT = f"{GROUP}/Microsoft.Network/privateEndpoints/e"
CONTAINER = "https://a.blob.core.windows.net/c"
SINCE = "2023-01-01T00:00:00Z"
ALSO_READ = {
    "/networkInterfaces/": "network-interface",
    r"/privateEndpoints/[^/]+\?": "private-endpoint",
    "/roleDefinitions/": "role-definition",
    "ShortTerm": "mi-retention-short",
    "LongTerm": "sql-retention-long",
    r"/roleAssignments\?.*principalId": "role-assignments",
}
"""The recordings for the further requests that some readers send."""

Reader = Callable[[AzureCloud, str], Any]


@dataclass(frozen=True)
class Case:
    """A reader, and what it must make of a recording.

    Attributes:
        expected: a dictionary lists only the members that matter, and indexes a list by position.
            A compiled pattern must occur in the text.
        url: which of the reader's requests gets the recording; by default, all.
    """

    read: Reader
    expected: Any = field(default=None)
    url: str = ""


def hsm_of(cloud: AzureCloud, recording: str) -> Any:
    """Return the client of the HSM that a recording names, because readers check the host."""
    text = json.dumps([body_of(recording), index()[recording]["headers"]])
    host = re.search(r"https://[\w-]+\.managedhsm\.azure\.net", text)
    return cloud.hsm(host[0] if host else "https://h.managedhsm.azure.net")


def path_of(recording: str) -> str:
    return str(index()[recording]["path"])


def parsed(parse: Callable[[Any], Any]) -> Reader:
    return lambda _, recording: parse(body_of(recording))


def each_parsed(parse: Callable[[Any], Any]) -> Reader:
    return lambda _, recording: [parse(document) for document in body_of(recording)["value"]]


def get_hsm(cloud: AzureCloud, _: str) -> Any:
    return cloud.hsms.get("g", "h")


def change_hsm(cloud: AzureCloud, recording: str) -> Any:
    return cloud.hsms._start("changing", index()[recording]["method"], path_of(recording), {})


def poll_resource_manager(cloud: AzureCloud, recording: str) -> Any:
    url = f"https://management.azure.com{path_of(recording)}"
    return cloud.operations.poll(Operation(OperationKind.ARM, url, resource=INSTANCE))


def poll_hsm(cloud: AzureCloud, recording: str) -> Any:
    uri = "https://h.managedhsm.azure.net"
    job = Operation(OperationKind.HSM_JOB, uri + path_of(recording), resource=uri)
    return cloud.operations.poll(job)


def read_consumer(kind: str) -> Reader:
    listed = consumers.parse_consumer({"id": ACCOUNT, "name": "a", "type": kind})
    return lambda cloud, _: cloud.consumers.read(listed)


def read_endpoint(cloud: AzureCloud, _: str) -> Any:
    return read_endpoints.read_endpoint(cloud, "h", ENDPOINT)


async def read_diagnostics(cloud: AzureCloud, recording: str) -> Any:
    scope = re.split("(?i)/providers/microsoft.insights", body_of(recording)["value"][0]["id"])[0]
    return (await read_settings.read_extensions(cloud, scope, {}))["diagnostic_settings"]


async def search_graph(cloud: AzureCloud, _: str) -> Any:
    rows = await cloud.consumers._tenant.query("searching", "resources")
    return [consumers.parse_graph_row(row, "h.managedhsm.azure.net") for row in rows]


def read_last_change(cloud: AzureCloud, recording: str) -> Any:
    return cloud.subscription.last_change(body_of(recording)["value"][0]["resourceId"], SINCE)


def fail_over(cloud: AzureCloud, _: str) -> Any:
    group = sql.parse_failover_group(body_of("failover-group"))
    return cloud.sql.start_failover(group, data_loss=False)


def read_key(cloud: AzureCloud, recording: str) -> Any:
    return hsm_of(cloud, recording).newest("k")


async def sign_sas(cloud: AzureCloud, _: str) -> str:
    return (await cloud.storage.delegated_sas(CONTAINER, "rl", 1_700_000_000_000)).reveal()


def ends(text: str) -> re.Pattern[str]:
    return re.compile(f"{re.escape(text)}$")


def has(text: str) -> re.Pattern[str]:
    return re.compile(re.escape(text))


def arm_job(start: str) -> dict[str, Any]:
    return {"kind": "arm", "job": has(start), "url": has("https://management.azure.com/")}


RUNNING, SUCCEEDED = {"state": "running"}, {"state": "succeeded", "error_code": ""}
DISK_SET, STORAGE = "microsoft.compute/diskencryptionsets", "microsoft.storage/storageaccounts"
RETENTION = {"days": 14, "weekly": "P1W", "monthly": "P1M", "yearly": "P2M", "week_of_year": 12}

HSMS = {
    "hsm.2026": Case(
        get_hsm,
        {"sku": "Standard_B1v2", "public_access": "Disabled", "network": {"defaultAction": "Deny"}},
    ),
    "hsm.two-regions": Case(get_hsm, {"all_regions": ("eastus2", "uksouth")}),
    "hsm.private-endpoint": Case(get_hsm, {"private_endpoints": {0: has("/privateEndpoints/")}}),
    "hsm.not-activated": Case(
        get_hsm, {"activation_status": "NotActivated", "soft_delete_days": 7}
    ),
    "hsm-list": Case(lambda c, _: c.hsms.all(), {0: {"name": "clitest-mhsm-000002"}}),
    "hsm-list.partially-deleted": Case(
        lambda c, _: c.hsms.all(), {0: {"is_being_deleted": False}, 2: {"is_being_deleted": True}}
    ),
    "hsm-regions": Case(
        lambda c, _: c.hsms.regions("g", "h"), {"eastus2": "Succeeded", "uksouth": "Succeeded"}
    ),
    "hsm-deleted-list": Case(
        lambda c, _: c.hsms.deleted(), [{"scheduled_purge_date": "2023-11-08T05:12:09Z"}]
    ),
    "hsm-deleted": Case(
        parsed(hsms.parse_deleted_hsm), {"location": "uksouth", "purge_protection": False}
    ),
    "hsm-name.taken": Case(
        lambda c, _: c.hsms.check_name("h"), {"available": False, "reason": "AlreadyExists"}
    ),
    "hsm-name.free": Case(lambda c, _: c.hsms.check_name("h"), {"available": True}),
    "hsm-put.202": Case(change_hsm, arm_job("d1a3b7e8")),
    "hsm-patch.202": Case(change_hsm, arm_job("19b52ad0")),
    "hsm-delete.202": Case(lambda c, _: c.hsms.start_delete("g", "h"), arm_job("5af9ca66")),
    "hsm-purge.202": Case(lambda c, _: c.hsms.start_purge("uksouth", "h"), arm_job("c785b634")),
    "hsm-operation.running": Case(poll_resource_manager, RUNNING),
    "hsm-operation.done": Case(poll_resource_manager, SUCCEEDED),
    "error.group-not-found": Case(get_hsm, None),
}

HSM_DATA = {
    "data-keys": Case(lambda c, n: hsm_of(c, n).key_names(), ["key1-000003"]),
    "data-deleted-keys": Case(lambda c, n: hsm_of(c, n).deleted_key_names(), ["key1-000003"]),
    "data-key-versions": Case(
        lambda c, n: hsm_of(c, n).versions("k"), [{"enabled": True}, {"enabled": False}]
    ),
    "data-key": Case(read_key, {"kty": "RSA-HSM", "e": "AQAB", "key_ops": {3: "unwrapKey"}}),
    "data-key.disabled": Case(read_key, {"enabled": False, "key_ops": ("decrypt", "encrypt")}),
    "data-key.ec": Case(read_key, {"kty": "EC-HSM", "crv": "P-256", "x": has("UE02")}),
    "data-key.aes": Case(read_key, {"kty": "oct-HSM", "n": ""}),
    "data-decrypt": Case(
        lambda c, n: hsm_of(c, n).decrypt(body_of(n)["kid"], "RSA-OAEP", b"x"), b"abcdef"
    ),
    "data-roles": Case(
        lambda c, n: hsm_of(c, n).role_assignments(),
        {2: {"scope": "/", "role": has("a290e904")}, 3: {"scope": "/keys"}},
    ),
    "data-role-definitions": Case(
        lambda c, n: hsm_of(c, n).key_operations(),
        {"33413926-3206-4cdd-b39a-83574fe37a17": {"wrap", "unwrap"}},
    ),
    "data-role-put": Case(
        lambda c, n: hsm_of(c, n).put_role_assignment(hsm_data._parse_role_assignment(body_of(n)))
    ),
    "data-settings": Case(
        lambda c, n: hsm_of(c, n).settings(), {"AllowKeyManagementOperationsThroughARM": "false"}
    ),
    "data-backup.202": Case(
        lambda c, n: hsm_of(c, n).start_backup(StorageTarget(CONTAINER)), {"job": has("d1790a73")}
    ),
    "data-backup.running": Case(poll_hsm, RUNNING),
    "data-backup.done": Case(poll_hsm, SUCCEEDED | {"result": ends("-2023112206463630")}),
    "data-restore.202": Case(
        lambda c, n: hsm_of(c, n).start_restore(StorageTarget(CONTAINER), "f"),
        {"job": has("c73b2f21")},
    ),
    "data-restore.done": Case(poll_hsm, SUCCEEDED),
    "data-exchange-key": Case(
        lambda c, n: hsm_of(c, n).transfer_key(), {"x5t_256": has("EYpOgZ46")}
    ),
    "data-upload.202": Case(
        lambda c, n: hsm_of(c, n).start_upload(b"{}"), {"url": has("/upload/pending")}
    ),
    "data-upload.done": Case(poll_hsm, SUCCEEDED),
}

INSTANCES = {
    "mi-list": Case(
        lambda c, _: c.sql.instances(),
        {0: {"state": "Ready", "identity": {"has_system_assigned": True}}},
    ),
    "mi.user-identity": Case(
        lambda c, _: c.sql.get(INSTANCE),
        {"identity": {"principal": has("3203b238"), "resource_id": ends("ManagedIdentity")}},
    ),
    "mi.creating": Case(lambda c, _: c.sql.get(INSTANCE), {"state": "Creating", "principals": ()}),
    "mi-databases": Case(
        lambda c, _: c.sql.databases(INSTANCE),
        [{"status": "Online", "restorable_since": has("2023-04-11")}, {"restorable_since": ""}],
        "/databases",
    ),
    "mi-operations": Case(lambda c, _: c.sql.busy(INSTANCE), ["UpsertManagedServer"]),
    "mi-dropped-databases": Case(
        lambda c, _: c.sql.backups(sql.parse_instance(body_of("mi.creating"))),
        [{"database": "MIDBShortTermRetention000003", "since": "2023-04-11T18:02:18.947Z"}],
        "Dropped",
    ),
    "mi-retention-short": Case(lambda c, _: c.sql.retention(INSTANCE, "d"), RETENTION, "ShortTerm"),
    "sql-retention-long": Case(lambda c, _: c.sql.retention(INSTANCE, "d"), RETENTION, "LongTerm"),
    "mi-keys": Case(
        lambda c, _: c.sql.keys(INSTANCE),
        [{"type": "ServiceManaged"}, {"type": "AzureKeyVault", "thumbprint": has("9BC52788")}],
    ),
    "mi-protector.service-managed": Case(
        lambda c, _: c.sql.protector(INSTANCE), {"type": "ServiceManaged", "uri": ""}, "Protector"
    ),
    "mi-protector.key": Case(
        lambda c, _: c.sql.protector(INSTANCE),
        {"uri": has("/keys/sqltdebyok000004/951ca8f9"), "auto_rotation": False},
        "Protector",
    ),
    "mi-protector-put.202": Case(
        lambda c, _: c.sql.put_protector(INSTANCE, "k"), arm_job("8905b93c")
    ),
    "sql-operation.running": Case(poll_resource_manager, RUNNING | {"retry_after_ms": 1000}),
    "sql-operation.done": Case(poll_resource_manager, SUCCEEDED),
    "failover-group": Case(
        parsed(sql.parse_failover_group),
        {"location": "westcentralus", "state": "CATCH_UP", "primary": ends("/mi-primary-wcus")},
    ),
    "failover.202": Case(fail_over, arm_job("3634fe73")),
}

OTHER_CONSUMERS = {
    "server-list": Case(
        each_parsed(consumers.parse_consumer), {0: {"principals": {0: has("4c8e091e")}}}
    ),
    "server.user-identity": Case(
        parsed(consumers.parse_consumer),
        {"identity": {"principal": has("587e5f6c"), "has_system_assigned": False}},
    ),
    "server-keys": Case(
        lambda c, _: c.consumers.keys(SERVER),
        [{"thumbprint": has("4736F42C")}, {"type": "ServiceManaged"}],
    ),
    "server-protector": Case(
        lambda c, _: c.consumers.protector(SERVER), {"uri": has("/keys/sqlenckey/dbb08af9")}
    ),
    "server-protector.auto-rotation": Case(
        lambda c, _: c.consumers.protector(SERVER), {"auto_rotation": True}
    ),
    "server-databases": Case(
        lambda c, _: c.consumers.databases(SERVER), [{"name": "db1", "status": "Online"}]
    ),
    "server-protector-put.202": Case(
        lambda c, _: c.consumers.put_protector(SERVER, "k"), arm_job("baf281d9")
    ),
    "server-key-put.202": Case(
        lambda c, _: c.consumers.put_key(SERVER, "k", "https://h.managedhsm.azure.net/keys/k/v"),
        arm_job("662bcd97"),
    ),
    "storage-list": Case(
        lambda c, _: c.subscription.blob_addresses(),
        {"by_subscription": {SUBSCRIPTION: {2: "https://kairu.blob.core.windows.net"}}},
        r"storageAccounts\?",
    ),
    "storage.customer-key": Case(
        read_consumer(STORAGE), {"key_uri": ends("/keys/testkey"), "used_uri": has("/8a67c8a0")}
    ),
    "storage.sas-policy": Case(
        parsed(subscription.parse_storage_account), {"sku": "Standard_RAGRS", "shuts_out": False}
    ),
    "storage-scopes": Case(
        each_parsed(
            lambda scope: consumers.parse_encryption_scope(body_of("storage.customer-key"), scope)
        ),
        {0: {"name": "clitest000002/myencryption", "state": "Enabled"}},
    ),
    "storage-container": Case(lambda c, _: c.subscription.encryption_scope_key(ACCOUNT, "c")),
    "storage-lifecycle": Case(
        lambda c, _: c.subscription.lifecycle_rules(ACCOUNT), [{"deletes": True, "days": 90}]
    ),
    "storage-lifecycle.404": Case(lambda c, _: c.subscription.lifecycle_rules(ACCOUNT), []),
    "disk-set": Case(read_consumer(DISK_SET), {"key_uri": has("/keys/key2-000006/71c0e3b2")}),
    "disk-set.two-identities": Case(
        read_consumer(DISK_SET), {"principals": [has("dca0bfd9"), has("f3a8910e")]}
    ),
    "disk-set.404": Case(read_consumer(DISK_SET), None),
    "graph": Case(search_graph, [{"type": "microsoft.devcenter/projects"}, {"name": "VSVendors"}]),
    "graph.page": Case(search_graph, [{"resource_group": "AmirMGTests"}, {"key_uri": ""}]),
}

SUBSCRIPTIONS = {
    "keyvault-provider": Case(
        lambda c, _: c.subscription.hsm_offer(),
        {"registration": "Registered", "regions": {0: "australiacentral"}},
    ),
    "vault-list": Case(
        lambda c, _: c.vaults.all(),
        {1: {"uri": "https://cmkvaultstacklet.vault.azure.net", "purge_protection": True}},
    ),
    "subscription": Case(lambda c, _: c.subscription.tenant_of(SUBSCRIPTION), has("5fe75c1e")),
    "locations": Case(lambda c, _: c.subscription.geographies(), {"westeurope": "Europe"}),
    "resource-groups": Case(
        lambda c, _: c.subscription.resource_groups([SUBSCRIPTION]),
        {"by_subscription": {SUBSCRIPTION: [{"location": "westeurope"}]}},
    ),
    "identity": Case(
        lambda c, n: c.subscription.identity(path_of(n)), {"principal": has("4b26bb")}
    ),
    "identity-list": Case(
        lambda c, _: c.subscription.identities(),
        {"by_subscription": {SUBSCRIPTION: [{"principal": has("de8a864a")}]}},
    ),
    "identity.404": Case(lambda c, n: c.subscription.identity(path_of(n)), None),
    "locks": Case(
        lambda c, _: c.subscription.locks(SUBSCRIPTION),
        {0: {"kind": "CanNotDelete lock", "scope": ends("/emerald-city-bookstore")}},
    ),
    "role-assignments": Case(
        lambda c, _: c.subscription.blob_writers(ACCOUNT, CONTAINER), frozenset(), "roleAssignments"
    ),
    "role-definition": Case(
        lambda c, _: c.subscription.permissions_of("p", ACCOUNT),
        {0: {"actions": ("Microsoft.Resources/subscriptions/resourceGroups/read",)}},
        "roleDefinitions",
    ),
    "permissions": Case(
        lambda c, _: c.subscription.permissions(ACCOUNT),
        {0: {"actions": ("*",), "not_actions": ()}},
    ),
    "permissions.2015": Case(
        lambda c, _: c.subscription.permissions(ACCOUNT),
        {0: {"not_actions": {1: "Microsoft.Authorization/*/Write"}}},
    ),
    "deny-assignment": Case(
        parsed(subscription.parse_deny_assignment),
        {"principals": ("01234567-89ab-cdef-0123-456789abcdef",), "is_inherited": True},
    ),
    "diagnostic-settings": Case(
        read_diagnostics, [{"properties": {"logs": {0: {"enabled": True}}}}], "diagnosticSettings"
    ),
    "diagnostic-settings.event-hub": Case(
        read_diagnostics, [{"properties": {"eventHubName": "cliehdb01"}}], "diagnosticSettings"
    ),
    "activity-log": Case(read_last_change, {"at": has("2023-08-23T13:00"), "is_deletion": False}),
    "activity-log.2018": Case(lambda c, _: c.sql.losses("g", SINCE), []),
    "metrics": Case(lambda c, _: c.subscription.outages(INSTANCE, SINCE, SINCE), []),
}

NETWORKS = {
    "private-endpoint": Case(
        read_endpoint, {"address": "10.0.0.4", "is_manual": False}, r"Endpoints/e\?"
    ),
    "private-endpoint.manual": Case(
        read_endpoint, {"connection": "aliasConnection", "is_manual": True}, r"Endpoints/e\?"
    ),
    "private-endpoint.404": Case(read_endpoint, {"unread": has("not exist")}, r"Endpoints/e\?"),
    "dns-zone-groups": Case(read_endpoint, {"zone_group": "clidnsgroup"}, "ZoneGroups"),
    "network-interface": Case(
        lambda c, _: read_endpoints.address_of(c, body_of("private-endpoint.manual")), "10.0.0.4"
    ),
    "dns-record": Case(
        parsed(lambda record: read_endpoints.addresses_in(record["properties"])), {"10.0.0.1"}
    ),
    "dns-zone": Case(lambda c, n: c.resources.get(path_of(n)), {"location": "global"}),
    "subnet": Case(parsed(count_free_addresses), 250),
}

BLOBS = {
    "blob-list": Case(
        lambda c, _: c.storage.list_blobs(StorageTarget(CONTAINER), ""),
        [{"size": 10, "modified_ms": 1_775_761_968_000, "archived": False}],
    ),
    "blob-containers": Case(
        lambda c, _: c.storage.containers("https://a.blob.core.windows.net"),
        [ends("/con1000003"), ends("/con2000004")],
    ),
    "blob-container": Case(lambda c, _: c.storage.holds(CONTAINER), []),
    "blob-delegation-key": Case(sign_sas, has("skoid=")),
}

READ = HSMS | HSM_DATA | INSTANCES | OTHER_CONSUMERS | SUBSCRIPTIONS | NETWORKS | BLOBS

REFUSED: dict[str, tuple[Reader, str, Failure]] = {
    "error.hsm-code-400": (
        lambda c, _: c.hsms.start_delete("g", "h"),
        "extended to regions",
        Failure.UNKNOWN,
    ),
    "error.403": (get_hsm, "AuthorizationFailed", Failure.ROLE),
    "error.503-html": (get_hsm, "503", Failure.PASSING),
    "error.parent-not-found": (
        lambda c, _: c.consumers.keys(SERVER),
        "ParentResourceNotFound",
        Failure.UNKNOWN,
    ),
    "activity-log.400": (lambda c, _: c.sql.losses("g", SINCE), "90 days", Failure.UNKNOWN),
    "graph.400": (search_graph, "InvalidQuery", Failure.UNKNOWN),
    "data-challenge.401": (lambda c, n: hsm_of(c, n).ask(), "401", Failure.SIGN_IN),
}


def project(value: Any, expected: Any) -> Any:
    """Return the parts of a value that `expected` names, in the same shape."""
    if isinstance(expected, re.Pattern):
        return expected if expected.search(str(value)) else value
    if isinstance(expected, dict):
        member = value.__getattribute__ if is_dataclass(value) else value.__getitem__
        return {name: project(member(name), part) for name, part in expected.items()}
    if isinstance(expected, list) and len(value) == len(expected):
        return [project(*pair) for pair in zip(value, expected, strict=True)]
    return value


async def feed(recording: str, read: Reader, url: str = "") -> Any:
    others = {pattern: name for pattern, name in ALSO_READ.items() if pattern != url}
    result = read(recorded_cloud({url: recording, **others}), recording)
    return await result if inspect.isawaitable(result) else result


@pytest.mark.parametrize("recording", READ)
async def test_a_recorded_response_gives_the_values_that_matter(recording: str) -> None:
    case = READ[recording]
    assert project(await feed(recording, case.read, case.url), case.expected) == case.expected


@pytest.mark.parametrize("recording", REFUSED)
async def test_a_recorded_refusal_gives_its_reason_and_its_kind(recording: str) -> None:
    read, reason, kind = REFUSED[recording]
    with pytest.raises(DrError, match=reason) as refusal:
        await feed(recording, read)
    assert why_failed(refusal.value) is kind


def test_every_recording_is_fed_to_a_reader() -> None:
    assert set(index()) == {*READ, *REFUSED}


async def test_a_server_that_was_deleted_after_it_was_listed_is_no_unchecked_scope() -> None:
    server = consumers.parse_consumer({"id": SERVER, "name": "s", "type": "microsoft.sql/servers"})
    with pytest.raises(DrError) as refusal:
        await feed("error.parent-not-found", lambda c, _: c.consumers.keys(SERVER))
    unread: dict[str, Any] = {}
    consumers._note_unread(unread, server, refusal.value)
    assert unread == {}
