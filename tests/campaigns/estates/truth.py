"""Read from the lab's own store which keys exist, who has them, and who is down."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlsplit

from campaigns.estates import vault_truth
from drengine.lab import service_documents
from drengine.lab.arm import resource as hsms
from drengine.lab.arm import scope
from drengine.lab.arm.vaults import stored_name
from drengine.lab.consumers import key_use
from drengine.lab.consumers.estate import STORE_KINDS
from drengine.lab.hsm import keystore, regions, roles
from drengine.lab.hsm.state import host_of
from drengine.lab.sql import activity
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx, reading

Version = tuple[str, str, str]
"""HSM or vault, key and version."""
_DISCARD_TAG = "drengine-discard-unreplicated-writes"


@dataclass(frozen=True, slots=True)
class User:
    """A resource that depends on keys of an HSM.

    Attributes:
        keys: every version that it has: in use, or linked for older backups.
        is_down: a database is not online, or the key that protects it can't be used.
        is_primary: it is a managed instance whose databases are not copies.
        needs: the versions that it can't work without.
        has_key: it can use these now, whether or not its databases have noticed.
        group: the key of its failover group, if it is in one.
        protector: the version that Azure shows as its TDE protector, if it has one.
    """

    name: str
    principal: str
    is_readable: bool
    keys: frozenset[Version]
    is_down: bool = False
    is_primary: bool = False
    needs: frozenset[Version] = frozenset()
    has_key: bool = True
    is_secondary: bool = False
    is_stopped: bool = False
    is_in_lost_region: bool = False
    group: str = ""
    protector: Version | None = None


@dataclass(frozen=True, slots=True)
class Database:
    """A database of a managed instance.

    Attributes:
        is_cut_off: it is a secondary's copy that can never heal.
        takes_writes: it is online, and no secondary.
        is_written_off: its owner has tagged the instance to give up writes that no copy has.
    """

    instance: str
    name: str
    is_online: bool = True
    is_cut_off: bool = False
    takes_writes: bool = False
    is_written_off: bool = False


@dataclass(frozen=True, slots=True)
class Truth:
    """The lab at one moment.

    Attributes:
        usable: the enabled versions of HSMs and vaults that exist.
        with_role: the principals that have a role on some HSM.
        server_databases: those of SQL Database servers. `instance` is the user of their key.
    """

    usable: frozenset[Version]
    users: tuple[User, ...]
    with_role: frozenset[str]
    databases: tuple[Database, ...] = ()
    server_databases: tuple[Database, ...] = ()


def read_truth(home: Path) -> Truth:
    """Return what is true in a lab now."""
    with reading(home / "lab.db", 2**62) as tx:  # a key counts before the API lists it
        usable = frozenset(_usable(tx))
        with_role = frozenset(one["principal"] for _, one in tx.find(roles.ASSIGNMENT))
        databases = (tuple(_databases(tx)), tuple(_server_databases(tx)))
        return Truth(usable, tuple(_users(tx, usable)), with_role, *databases)


def _usable(tx: Tx) -> Iterator[Version]:
    names = (document["resource"]["name"].lower() for _, document in tx.find(hsms.HSM))
    stores = {name: name for name in names}
    for vault in vault_truth.read_vaults(tx):
        if not vault_truth.is_deleted(tx, vault):
            stores[vault] = stored_name(vault)
    for hsm, stored in stores.items():
        for _, key in tx.find(keystore.KEY, f"{stored}/"):
            enabled = (one for one in key["versions"] if one["attributes"]["enabled"])
            yield from ((hsm, key["name"], one["version"]) for one in enabled)


def _users(tx: Tx, usable: frozenset[Version]) -> Iterator[User]:
    unreadable = {one["id"] for one in scope.subscriptions(tx) if not one["readable"]}
    vaults = vault_truth.read_vaults(tx)

    def can_use(principal: str, version: Version) -> bool:
        hsm, key, _ = version
        if hsm in vaults:
            return version in usable and vault_truth.may_use(tx, vaults[hsm], principal, key)
        return (
            version in usable
            and bool(regions.serving_region(tx, host_of(hsm)))
            and roles.is_allowed(tx, hsm, principal, "/keys/unwrap/action", f"/keys/{key}")
        )

    def user(key: str, doc: sql.Doc, principal: str, uris: Iterable[str]) -> User:
        needs = frozenset(map(_version, uris))
        has_key = all(can_use(principal, version) for version in needs)
        return User(
            name=doc["name"],
            principal=principal,
            is_readable=key.split("/")[2] not in unreadable,
            keys=needs,
            needs=needs,
            has_key=has_key,
            is_down=not has_key,
            is_in_lost_region=regions.is_down(tx, doc["location"]),
        )

    for key, doc in (*tx.find(sql.INSTANCES), *tx.find(sql.SERVERS)):
        databases = [row for _, row in sql.databases(tx, key)]
        needed = [row["key_uri"] for row in databases if row["key_uri"]]
        linked = [row["resolved_uri"] for _, row in sql.linked_keys(tx, key)]
        # A late recovery dissolves a failover group; its secondary still holds only lost copies.
        lost_as = [row["inaccessible"]["role"] for row in databases if row["inaccessible"]]
        role = sql.role_of(tx, key, doc)
        is_secondary = role == "Secondary" or (role != "Primary" and "Secondary" in lost_as)
        server = user(key, doc, sql.caller_of(tx, doc).principal_id, needed)
        protector = sql.protector_key(tx, key, doc)
        yield replace(
            server,
            keys=server.needs | frozenset(map(_version, linked)),
            is_down=server.is_down or any(row["status"] != "Online" for row in databases),
            is_primary=not sql.is_server(key) and not is_secondary,
            is_secondary=is_secondary,
            is_stopped=sql.state_of(doc) != sql.READY,
            group=(sql.group_of(tx, doc) or [""])[0],
            protector=_version(protector["resolved_uri"]) if protector else None,
        )
    for key, doc in (row for kind in STORE_KINDS for row in tx.find(kind)):
        if held := doc.get("held"):
            other = user(key, doc, key_use.caller_of(tx, doc).principal_id, [held["uri"]])
            yield replace(other, is_down=other.is_down or doc.get("down_ms") is not None)


def _databases(tx: Tx) -> Iterator[Database]:
    for key, doc in tx.find(sql.INSTANCES):
        for _, row in sql.databases(tx, key):
            is_online = row["status"] == "Online"
            yield Database(
                instance=doc["name"],
                name=row["name"],
                is_online=is_online,
                is_cut_off=activity.needs_reseeding(row),
                takes_writes=is_online and sql.role_of(tx, key, doc) != "Secondary",
                is_written_off=_DISCARD_TAG in (doc.get("tags") or {}),
            )


def _server_databases(tx: Tx) -> Iterator[Database]:
    for key, doc in tx.find(sql.SERVERS):
        for _, row in sql.databases(tx, key):
            yield Database(doc["name"], row["name"], is_online=row["status"] == "Online")
        for _, keyed in tx.find(service_documents.KIND, f"{key}/databases/"):
            yield Database(keyed["name"], keyed["name"], is_online=keyed["down_ms"] is None)


def _version(uri: str) -> Version:
    parts = urlsplit(uri.lower())
    _, _, key, version = parts.path.split("/")
    return parts.netloc.partition(".")[0], key, version


def live_logs(home: Path) -> str:
    """Return what a DBA reads on the instances: the key that each database's log needs."""
    with reading(home / "lab.db", 0) as tx:
        return "\n".join(
            f"{doc['name']}/{row['name']}|{row['thumbprint']}"
            for key, doc in tx.find(sql.INSTANCES)
            for _, row in sql.databases(tx, key)
        )


def versions_of(home: Path, hsm: str, key: str) -> list[str]:
    """Return the versions of a key, the oldest first."""
    with reading(home / "lab.db", 0) as tx:
        found = tx.require(keystore.KEY, keystore.document_key(hsm, key), LookupError(key))
    return [one["version"] for one in found["versions"]]
