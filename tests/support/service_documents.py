"""Documents of each service with `key_use`, in the shapes that Azure's own have.

Only the members that a diagnosis reads are here, with this project's names. `SHAPES` gives each
source: a recording of Azure/azure-cli, a response in `shared/azure/responses`, or an example in
Azure/azure-rest-api-specs.
"""

from dataclasses import dataclass
from typing import Any

from support.access_readings import GROUP

TENANT = "tenant"
ZEROS = "00000000-0000-0000-0000-000000000000"
MAIN_HOST, GEO_HOST = "kv.vault.azure.net", "geo.vault.azure.net"
VERSION = "a" * 32
MAIN_KEY, GEO_KEY = (f"https://{host}/keys/tde/{VERSION}" for host in (MAIN_HOST, GEO_HOST))
VERSIONLESS = f"https://{MAIN_HOST}/keys/tde"

POSTGRES, MYSQL = (f"Microsoft.DBfor{name}/flexibleServers" for name in ("PostgreSQL", "MySQL"))
EVENT_HUBS, SERVICE_BUS = "Microsoft.EventHub/Namespaces", "Microsoft.ServiceBus/Namespaces"
COSMOS, DATABASE = "Microsoft.DocumentDB/databaseAccounts", "Microsoft.Sql/servers/databases"
INSTANCE, SERVER = "Microsoft.Sql/managedInstances", "Microsoft.Sql/servers"
DISK_SET, ACCOUNT = "Microsoft.Compute/diskEncryptionSets", "Microsoft.Storage/storageAccounts"
SCOPE = f"{ACCOUNT}/encryptionScopes"
REVOKED = "Access to your account is currently revoked because the key is gone; for more details"


def identity_id(principal: str) -> str:
    return f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/{principal}"


def attached(*principals: str, **more: str) -> dict[str, Any]:
    """Return `userAssignedIdentities`. Azure spells `resourcegroups` in lower case there."""
    return {
        identity_id(name).replace("resourceGroups", "resourcegroups"): {"principalId": name, **more}
        for name in principals
    }


def document(kind: str, identity: dict[str, Any] | None, **properties: Any) -> dict[str, Any]:
    place = {"id": f"{GROUP}/providers/{kind}/app", "name": "app", "location": "West Europe"}
    return {**place, "type": kind, "identity": identity, "properties": properties}


def flexible_server(kind: str, state: str = "Ready", *, geo: str = "", **more: str) -> dict:
    """Return a server whose main key is used by `own`, and its key `geo` by the identity `geo`."""
    principals = ("own", "geo") if geo else ("own",)
    identity = {"type": "UserAssigned", "tenantId": TENANT}
    identity["userAssignedIdentities"] = attached(*principals)
    if kind == MYSQL:
        identity |= {"principalId": ZEROS, "tenantId": ZEROS}
        identity["userAssignedIdentities"] = attached(*principals, tenantId=TENANT)
    keys = {"primaryKeyURI": MAIN_KEY, "primaryUserAssignedIdentityId": identity_id("own")}
    if geo:
        keys |= {"geoBackupKeyURI": geo, "geoBackupUserAssignedIdentityId": identity_id("geo")}
    encryption = {"type": "AzureKeyVault", **keys, **more}
    return document(kind, identity, state=state, dataEncryption=encryption)


def namespace(kind: str, *keys: str, status: str = "Active", is_activating: bool = False) -> dict:
    """Return a namespace with three identities, of which `own` uses its keys."""
    assigned = attached("another", "own")
    identity = {"type": "SystemAssigned, UserAssigned", "principalId": "system", "tenantId": TENANT}
    identity["userAssignedIdentities"] = (
        {name: {} for name in assigned} if is_activating else assigned
    )
    place = {"keyVaultUri": f"https://{MAIN_HOST}", "keyVersion": ""}
    user = {"identity": {"userAssignedIdentity": identity_id("own")}}
    entries = [{"keyName": key, **place, **user} for key in keys or ("tde",)]
    return document(kind, identity, status=status, encryption={"keyVaultProperties": entries})


@dataclass(frozen=True)
class Shape:
    """A healthy resource whose identity `own` uses the key `tde` in the vault `kv`.

    Attributes:
        direct: its own document, if that differs from its row in Resource Graph.
    """

    source: str
    row: dict[str, Any]
    direct: dict[str, Any] | None = None


_SYSTEM = {"type": "SystemAssigned", "principalId": "own", "tenantId": TENANT}
_USER = {"type": "UserAssigned", "userAssignedIdentities": attached("own")}
_BOTH = {
    **_USER,
    "type": "SystemAssigned,UserAssigned",
    "principalId": "system",
    "tenantId": TENANT,
}
_PRIMARY = {
    "state": "Ready",
    "keyId": MAIN_KEY,
    "primaryUserAssignedIdentityId": identity_id("own"),
}
_ACCOUNT_KEY = {
    "keyvaulturi": f"https://{MAIN_HOST}/",
    "keyname": "tde",
    "keyversion": "",
    "currentVersionedKeyIdentifier": MAIN_KEY,
}
_VALID = {"primaryEncryptionKeyStatus": "Valid", "geoBackupEncryptionKeyStatus": "Valid"}
_POSTGRES = flexible_server(POSTGRES)

SHAPES = {
    "instance": Shape("mi.user-identity", document(INSTANCE, _BOTH, **_PRIMARY)),
    "server": Shape("server.user-identity", document(SERVER, _USER, **_PRIMARY)),
    "disk set": Shape("disk-set", document(DISK_SET, _SYSTEM, activeKey={"keyUrl": MAIN_KEY})),
    "account": Shape(
        "storage.customer-key",
        document(ACCOUNT, _SYSTEM, encryption={"keyvaultproperties": _ACCOUNT_KEY}),
    ),
    "scope": Shape(
        "StorageAccountPatchEncryptionScope.json, API 2023-05-01",
        document(
            SCOPE,
            _SYSTEM,
            state="Enabled",
            keyVaultProperties={"keyUri": MAIN_KEY, "currentVersionedKeyIdentifier": MAIN_KEY},
        ),
    ),
    "database": Shape(
        "test_sql_per_db_cmk",
        document(DATABASE, _USER, status="Online", encryptionProtector=MAIN_KEY),
    ),
    "Cosmos DB": Shape(
        "test_cosmosdb_managed_service_identity",
        document(
            COSMOS, _SYSTEM, keyVaultKeyUri=VERSIONLESS, defaultIdentity="SystemAssignedIdentity"
        ),
    ),
    "PostgreSQL": Shape(
        "ServerUpdateWithDataEncryptionEnabled.json, API 2024-08-01",
        flexible_server(POSTGRES, geo=GEO_KEY, **_VALID),
    ),
    "PostgreSQL without dataEncryption": Shape(
        "test_postgres_flexible_server_cmk_mgmt",
        _POSTGRES,
        direct={**_POSTGRES, "properties": {"state": "Ready"}},
    ),
    "MySQL": Shape("test_mysql_flexible_server_byok_mgmt", flexible_server(MYSQL)),
    "Event Hubs": Shape("test_eh_namespace_encryption", namespace(EVENT_HUBS)),
    "Event Hubs that activates its identities": Shape(
        "test_eh_namespace_encryption",
        namespace(EVENT_HUBS, status="Activating", is_activating=True),
    ),
    "Service Bus": Shape("test_sb_namespace_encryption", namespace(SERVICE_BUS)),
    "Service Bus that changes its keys": Shape(
        "test_sb_namespace_encryption", namespace(SERVICE_BUS, status="Updating")
    ),
}
