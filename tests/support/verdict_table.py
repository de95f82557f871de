"""Enumerate the states of one consumer and its key store, and what a reader would get of each.

A row says what is true. Its store has a second consumer, `NEIGHBOUR`, with the same key and an
identity of its own, so only a fault of the store or the key affects that.
"""

from dataclasses import dataclass, replace
from itertools import product
from types import SimpleNamespace

from drengine.common.errors import AzureError, NotAuthorized
from drengine.estate.access.reading import (
    AccessReading,
    Barrier,
    ConsumerAccess,
    KeyRead,
    RolesRead,
    Unread,
)
from drengine.estate.access.vault_reading import VaultRead, VaultRole
from drengine.estate.azure_resources import Consumer, Database, DeletedHsm, KeyIdentity, Protector
from drengine.estate.consumers import kinds
from drengine.estate.silence import Responsiveness
from drengine.present.reading import KeyUser, TenantReading
from support.access_readings import GROUP, NOW, healthy, role
from support.tenant_readings import tenant_of
from support.vault_readings import DELETED, VAULT, healthy_vault

EVENT_HUBS, MENTION = "microsoft.eventhub/namespaces", "microsoft.logic/workflows"
WITH_DATABASES = (kinds.MANAGED_INSTANCE, kinds.SQL_SERVER, kinds.SQL_DATABASE)
WITH_STATE = (kinds.POSTGRES_SERVER, kinds.COSMOS_ACCOUNT)
WITHOUT_STATE = (kinds.STORAGE_ACCOUNT, kinds.DISK_SET, EVENT_HUBS)
WITHOUT_IDENTITY = (kinds.AKS_CLUSTER, MENTION)
"""Azure doesn't show which identity these use for their key."""

STORES = ("hsm", "vault with policies", "vault with roles")
KEY_FAULTS = ("key disabled", "key expired", "key deleted")
OWN_FAULTS = ("identity deleted", "role removed")
SHARED_FAULTS = ("firewall closed", "store deleted", "store silent", *KEY_FAULTS)
FAULTS = [
    (),
    *((fault,) for fault in (*OWN_FAULTS, *SHARED_FAULTS)),
    *(("role removed", fault) for fault in ("identity deleted", *SHARED_FAULTS)),
    *(("identity deleted", fault) for fault in ("store silent", "key disabled")),
    ("firewall closed", "key disabled"),
    ("store silent", "key disabled"),
]
UNREAD_PARTS = ("nothing", "consumer", "identity", "store", "keys", "roles")
NEIGHBOUR = f"{GROUP}/providers/{kinds.DISK_SET}/neighbour"

_REASON_CODES = {
    "role removed": "AzureKeyVaultMissingPermissions",
    "key disabled": "AkvKeyDisabled",
    "key deleted": "AkvKeyDeleted",
    "store deleted": "AkvKeyDeleted",
    "firewall closed": "AkvKeyOperationNotAllowedByFirewall",
}
_POLICY = {"keys": ["get", "list", "wrapKey", "unwrapKey"]}
_REFUSED = Unread(Barrier.ROLE, "403", responsiveness=Responsiveness.RESPONDS)
_SHUT_OUT = replace(_REFUSED, barrier=Barrier.FIREWALL)
_THROTTLED = Unread(Barrier.OTHER, "429", is_transient=True)
_SILENT = replace(_THROTTLED, detail="503", responsiveness=Responsiveness.SILENT)
_DELETED_HSM = DeletedHsm("contoso", "westeurope", DELETED.deletion_date, "2027-04-15", True, "")


@dataclass(frozen=True)
class Row:
    """One state. `databases` is "online", "inaccessible", or "blamed" if SQL gives a reason."""

    service: str
    store: str
    faults: tuple[str, ...]
    unread: str
    databases: str

    @property
    def consumer_id(self) -> str:
        return f"{GROUP}/providers/{self.service}/shop"

    @property
    def is_down(self) -> bool:
        return self.databases != "online"

    @property
    def barrier(self) -> Unread | None:
        """What keeps this machine from everything inside the store."""
        if "store silent" in self.faults:
            return _SILENT
        return _SHUT_OUT if "firewall closed" in self.faults else None


def list_rows() -> list[Row]:
    services = (*WITH_DATABASES, *WITH_STATE, *WITHOUT_STATE, *WITHOUT_IDENTITY)
    states = ("online", "inaccessible", "blamed")
    rows = (Row(*values) for values in product(services, STORES, FAULTS, UNREAD_PARTS, states))
    return list(filter(_is_possible, rows))


def _is_possible(row: Row) -> bool:
    if row.is_down and row.service not in (*WITH_DATABASES, *WITH_STATE):
        return False
    has_reason = row.service == kinds.MANAGED_INSTANCE and _REASON_CODES.keys() & set(row.faults)
    if row.databases == "blamed" and not has_reason:
        return False
    if row.service in WITHOUT_IDENTITY and "identity deleted" in row.faults:
        return False
    if row.service in WITHOUT_IDENTITY and row.unread in ("consumer", "identity"):
        return False  # only the search shows it
    return not (row.store == "vault with policies" and row.unread == "roles")


def read_tenant(row: Row) -> TenantReading:
    """Return what a scan reads. The log shows that the key was lost five minutes ago."""
    reading = read_store(row)
    lost_ms = {row.consumer_id.lower(): 1000 * (NOW - 300)} if row.is_down else {}
    access, neighbour = reading.consumers
    users = (KeyUser(access.resource, (), _list_databases(row)), KeyUser(neighbour.resource))
    if row.unread == "consumer" or row.service == kinds.SQL_DATABASE:
        users = (KeyUser(access.resource), users[1])
    return replace(tenant_of(reading, key_lost_ms=lost_ms), users=users)


def read_store(row: Row) -> AccessReading:
    intact = healthy() if row.store == "hsm" else healthy_vault()
    base = intact.consumers[0].resource
    neighbour = replace(base, id=NEIGHBOUR, type=kinds.DISK_SET, name="neighbour")
    neighbour = replace(neighbour, principals=("other",), identity=KeyIdentity("other"))
    reading = AccessReading(
        *(intact.key_store_name, intact.host, intact.read_ms),
        consumers=(_read_consumer(row, base), ConsumerAccess(neighbour)),
        keys=_read_keys(row, intact.keys[0]),
    )
    holders = ["other"] if "role removed" in row.faults else ["other", "own"]
    network = {"defaultAction": "Deny", "bypass": "None"} if "firewall closed" in row.faults else {}
    if row.store == "hsm":
        return _with_hsm(row, reading, replace(intact.hsm, network=network), holders)
    return _with_vault(row, reading, replace(intact.vault.live, network=network), holders)


def _describe_consumer(row: Row, base: Consumer) -> Consumer:
    has_state = row.service in (*WITH_STATE, kinds.SQL_DATABASE)
    return replace(
        base,
        id=row.consumer_id,
        type=row.service,
        principals=("own",),
        state="Inaccessible" if row.is_down and has_state else "Ready",
        identity=None if row.service in WITHOUT_IDENTITY else base.identity,
    )


def _list_databases(row: Row) -> tuple[Database, ...]:
    if row.service not in WITH_DATABASES:
        return ()
    codes = [_REASON_CODES[fault] for fault in row.faults if fault in _REASON_CODES]
    code = codes[0] if row.databases == "blamed" else ""
    return (Database("orders", "Inaccessible" if row.is_down else "Online", code),)


def _read_consumer(row: Row, base: Consumer) -> ConsumerAccess:
    consumer = _describe_consumer(row, base)
    principal = "" if "identity deleted" in row.faults else "own"
    if row.unread == "identity" or consumer.identity is None:
        principal = None
    if row.unread == "consumer":
        return ConsumerAccess(consumer, _THROTTLED, principal, is_listed=True)
    inaccessible = _list_databases(row) if row.is_down else ()
    return ConsumerAccess(consumer, identity_principal=principal, inaccessible=inaccessible)


def _read_keys(row: Row, key: KeyRead) -> tuple[KeyRead, ...]:
    if "store deleted" in row.faults:
        return (KeyRead(key.uri, _THROTTLED),) if row.unread == "store" else ()
    if row.unread == "keys":
        return (KeyRead(key.uri, _THROTTLED if row.barrier else _REFUSED),)
    if row.barrier:
        return (KeyRead(key.uri, row.barrier),)
    if "key deleted" in row.faults:
        return (KeyRead(key.uri, purge_date="2027-04-15"),)
    version = replace(
        key.version,
        enabled="key disabled" not in row.faults,
        exp=NOW - 1 if "key expired" in row.faults else None,
    )
    return (replace(key, version=version, newest=version),)


def _with_hsm(row: Row, reading: AccessReading, hsm, holders: list[str]) -> AccessReading:
    is_deleted = "store deleted" in row.faults
    unread = _REFUSED if row.unread == "roles" else row.barrier
    if not is_deleted:
        roles = RolesRead(unread=unread) if unread else RolesRead(tuple(map(role, holders)))
        reading = replace(reading, roles=roles)
    if row.unread == "store":
        return replace(reading, why_hsm_unknown="429")
    return replace(reading, deleted_hsm=_DELETED_HSM) if is_deleted else replace(reading, hsm=hsm)


def _with_vault(row: Row, reading: AccessReading, live, holders: list[str]) -> AccessReading:
    if row.unread == "store":
        vault = VaultRead(why_unknown="429")
    elif "store deleted" in row.faults:
        vault = VaultRead(deleted=DELETED)
    elif row.store == "vault with policies":
        vault = VaultRead(replace(live, policies=dict.fromkeys(holders, _POLICY)))
    else:
        vault = VaultRead(replace(live, uses_roles=True, policies={}))
        if row.unread == "roles":
            vault = replace(vault, roles_unread="429")
        else:
            vault = replace(vault, roles=tuple(VaultRole(holder, VAULT) for holder in holders))
    return replace(reading, vault=vault)


def serve(row: Row) -> SimpleNamespace:
    """Return a cloud that responds as in a row with an HSM, for the reader of a result."""
    reading = read_store(row)
    access = reading.consumers[0]
    consumer = access.resource

    def respond(value, unread=None):
        async def read(*_):
            if unread:
                error = NotAuthorized if unread is _REFUSED else AzureError
                raise error("it failed", status=int(getattr(unread, "detail", 429)))
            return value

        return read

    databases = _list_databases(row)
    instance = SimpleNamespace(**consumer.to_json(), identity=consumer.identity, is_stopped=False)
    key = reading.keys[0] if reading.keys else KeyRead(consumer.key_uri, _THROTTLED)
    hsm = SimpleNamespace(
        versions=respond([key.version] if key.version else [], key.unread),
        version=respond(None),
        purge_date=respond(key.purge_date),
        role_assignments=respond(reading.roles.assignments, reading.roles.unread and _REFUSED),
    )
    return SimpleNamespace(
        sql=SimpleNamespace(
            get=respond(instance),
            protector=respond(Protector("row", "AzureKeyVault", consumer.key_uri, "", False)),
            inaccessible=respond(databases if row.is_down else (), access.unread),
        ),
        consumers=SimpleNamespace(
            read=respond(consumer), databases=respond(databases, access.unread)
        ),
        subscription=SimpleNamespace(
            principal_of=respond(access.identity_principal, row.unread == "identity")
        ),
        hsms=SimpleNamespace(find=respond(reading.hsm, row.unread == "store")),
        hsm=lambda _: hsm,
    )
