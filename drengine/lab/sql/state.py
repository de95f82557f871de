"""The stored documents of SQL Managed Instances and SQL Database servers, and their lookup.

"Instance" means either: both link keys, have a protector and lose databases in the same way.

Kinds: `arm.mi`, `arm.sql-server`, `arm.mi.key`, `arm.mi.database` by lower-case resource id,
`arm.fog` by lower-case id of the view that created it, `sql.fqdn` from host name to instance.

Rules:
- an instance's children have keys that begin with the instance's key and a slash;
- the service-managed key has no document: every instance has it.
"""

import base64
import secrets
from typing import Any, Final

from drengine.lab.arm.attached_identities import find_attached_principal
from drengine.lab.azure_regions import region_key
from drengine.lab.http_messages import LabFault
from drengine.lab.service import LabCall
from drengine.lab.sql.faults import fault
from drengine.lab.sql.keycalls import Caller
from drengine.lab.sql.names import PROVIDER, scope_of
from drengine.lab.store import Tx

INSTANCES: Final = "arm.mi"
SERVERS: Final = "arm.sql-server"
KEYS: Final = "arm.mi.key"
DATABASES: Final = "arm.mi.database"
RETENTION: Final = "sql.retention"
GROUPS: Final = "arm.fog"
HOSTS: Final = "sql.fqdn"
SERVICE_KEYS: Final = "sql.service-key"
SERVICE_MANAGED: Final = "ServiceManaged"
VAULT_KEY: Final = "AzureKeyVault"
READY: Final = "Ready"
STOPPING: Final = "Stopping"
STOPPED: Final = "Stopped"
STARTING: Final = "Starting"
CREATING: Final = "Creating"
SEEDING: Final = "Creating"
"""The status of a secondary database that isn't complete yet."""

Doc = dict[str, Any]
NO_IDENTITY: Final[Doc] = {
    "type": "None",
    "principal_id": None,
    "user_assigned": [],
    "primary": None,
}


def not_found(kind: str, name: str) -> LabFault:
    """Return the 404 for a resource that does not exist."""
    return fault("ResourceNotFound", type=f"Microsoft.Sql/{kind}", name=name)


def kind_of(resource_id: str) -> str:
    """Return `SERVERS` for the id of a SQL server or of something in it, else `INSTANCES`."""
    return SERVERS if is_server(resource_id) else INSTANCES


def is_server(resource_id: str) -> bool:
    """Return whether an id is that of a SQL Database server or of something in it."""
    return f"{PROVIDER}/servers".lower() in resource_id.lower()


def find(tx: Tx, key: str) -> Doc | None:
    """Return the document of an instance, None if there is none."""
    return tx.get(kind_of(key), key)


def store(tx: Tx, key: str, doc: Doc) -> None:
    """Write the document of an instance."""
    tx.put(kind_of(key), key, doc)


def requested_instance(call: LabCall) -> tuple[str, Doc]:
    """Return the store key (the lower-case id) and document of the instance in a request's path.

    Raise a 404 if it doesn't exist.
    """
    path_parts = call.match
    key = (
        f"/subscriptions/{path_parts['sub']}/resourceGroups/{path_parts['rg']}"
        f"{PROVIDER}/{path_parts['type']}/{path_parts['mi']}"
    ).lower()
    doc = find(call.tx, key)
    if doc is None:
        raise not_found(path_parts["type"], path_parts["mi"])
    return key, doc


def instance(tx: Tx, key: str) -> Doc:
    """Return the document of an instance, or raise a 404."""
    doc = find(tx, key)
    if doc is None:
        raise not_found("managedInstances", key.rsplit("/", 1)[-1])
    return doc


def state_of(doc: Doc) -> str:
    """Return an instance's state: Creating, Ready, Stopping, Stopped or Starting."""
    return str(doc.get("state", READY))


def require_running(doc: Doc) -> None:
    """Raise a 400 if an instance is starting, stopping or stopped; a 409 if it is new."""
    if state_of(doc) == CREATING:
        raise LabFault(409, "ConflictingServerOperation", f"'{doc['name']}' is being created.")
    if state_of(doc) == STARTING:
        raise fault("ManagedInstanceStarting", server=doc["name"])
    if state_of(doc) != READY:
        raise fault("ManagedInstanceStoppingOrStopped", server=doc["name"])


def databases(tx: Tx, instance_key: str) -> list[tuple[str, Doc]]:
    """Return store key and document of each database of an instance, sorted by name."""
    return list(tx.find(DATABASES, f"{instance_key}/"))


def database_key(instance_key: str, name: str) -> str:
    """Return the document key of a database."""
    return f"{instance_key}/databases/{name.lower()}"


def linked_keys(tx: Tx, instance_key: str) -> list[tuple[str, Doc]]:
    """Return store key and document of each key linked to an instance, sorted by name.

    A new link is left out until its `visible_ms`.
    """
    rows = tx.find(KEYS, f"{instance_key}/")
    return [(key, doc) for key, doc in rows if doc["visible_ms"] <= tx.now_ms]


def linked_key_key(instance_key: str, name: str) -> str:
    """Return the document key of a linked key."""
    return f"{instance_key}/keys/{name.lower()}"


def network_of(doc: Doc) -> str:
    """Return the id of a managed instance's virtual network in lower case; empty for a server."""
    if is_server(doc["id"]):
        return ""
    return subnet_of(doc).lower().partition("/subnets/")[0]


def subnet_of(doc: Doc) -> str:
    """Return the id of a managed instance's subnet. One of the estate has a network of its own."""
    networks = f"{scope_of(doc['id']).path}/providers/Microsoft.Network/virtualNetworks"
    return str(doc.get("subnet") or f"{networks}/vnet-{doc['name']}/subnets/ManagedInstance")


def redundancy_of(doc: Doc) -> str:
    """Return where a managed instance stores its backups: Geo, GeoZone, Zone or Local."""
    return str(doc.get("backup_redundancy") or "Geo")


def attached_identities(tx: Tx, identity: Doc) -> Doc:
    """Return the `userAssignedIdentities` of an instance. Older labs stored only a list of ids."""
    attached = identity.get("user_assigned", [])
    if isinstance(attached, dict):
        return attached
    stored = {arm_id: tx.get("arm.identity", arm_id.lower()) or {} for arm_id in attached}
    parts = ("principalId", "clientId")
    return {arm_id: {part: doc.get(part) for part in parts} for arm_id, doc in stored.items()}


def caller_of(tx: Tx, doc: Doc) -> Caller:
    """Return the identity with which an instance calls the HSM; its principal may be empty.

    That is its primary user-assigned identity if it has one, else its system-assigned identity.
    """
    principal = doc["identity"].get("principal_id")
    primary = doc["identity"].get("primary")
    if primary:
        principal = find_attached_principal(tx, attached_identities(tx, doc["identity"]), primary)
    return Caller(doc["name"], principal or "", network_of(doc), doc["location"])


def protector_key(tx: Tx, instance_key: str, doc: Doc) -> Doc | None:
    """Return the linked key that is the protector, None when it is service-managed."""
    protector = doc["protector"]
    if protector["type"] == SERVICE_MANAGED:
        return None
    return tx.get(KEYS, linked_key_key(instance_key, protector["name"]))


def service_key(tx: Tx, instance_key: str) -> str:
    """Return an instance's service-managed key, creating it on first use."""
    stored = tx.get(SERVICE_KEYS, instance_key)
    if stored is None:
        stored = {"value": base64.b64encode(secrets.token_bytes(32)).decode()}
        tx.put(SERVICE_KEYS, instance_key, stored)
    return str(stored["value"])


def group_of(tx: Tx, doc: Doc) -> tuple[str, Doc] | None:
    """Return key and document of an instance's failover group, None if it has none."""
    key = doc.get("group")
    if not key:
        return None
    group = tx.get(GROUPS, key)
    return None if group is None else (key, group)


def candidate_groups(tx: Tx, resource_group: str) -> list[tuple[str, Doc]]:
    """Return the failover groups that may have a member in a resource group.

    This text search avoids parsing every group, of which there may be 1,000.
    """
    id_fragment = f"/resourcegroups/{resource_group.lower()}/"
    return list(tx.find(GROUPS, having=id_fragment if id_fragment.isascii() else ""))


def find_group(
    tx: Tx, subscription: str, resource_group: str, location: str, name: str
) -> tuple[str, Doc, str] | None:
    """Return a failover group as a region and resource group see it, or None if they have none.

    The result is the group's store key, its document, and the store key of its member there.
    A group exists in two regions, and in each under the resource group of its member.
    """
    for key, group in candidate_groups(tx, resource_group):
        if group["name"].lower() == name.lower():
            member = member_in(tx, group, subscription, resource_group, location)
            if member is not None:
                return key, group, member
    return None


def member_in(
    tx: Tx, group: Doc, subscription: str, resource_group: str, location: str
) -> str | None:
    """Return the key of a group's member in a region and resource group, None without one."""
    expected = (subscription.lower(), resource_group.lower(), region_key(location))
    for member in (group["primary"], group["secondary"]):
        stored = instance(tx, member)
        scope = scope_of(stored["id"])
        member_scope = (scope.subscription.lower(), scope.resource_group.lower())
        if (*member_scope, region_key(stored["location"])) == expected:
            return str(member)
    return None


def role_of(tx: Tx, key: str, doc: Doc) -> str:
    """Return an instance's role in its failover group: Primary, Secondary or Standalone."""
    group = group_of(tx, doc)
    if group is None:
        return "Standalone"
    return "Primary" if group[1]["primary"] == key else "Secondary"
