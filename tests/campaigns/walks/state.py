"""Read from the lab's own store what is down. Nothing here asks drengine."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import urlsplit

from campaigns.estates import vault_truth
from drengine.lab import faults, service_documents
from drengine.lab.arm import resource as hsms
from drengine.lab.arm.vaults import stored_name
from drengine.lab.consumers import key_use
from drengine.lab.consumers.estate import STORE_KINDS
from drengine.lab.hsm import keystore, regions, roles
from drengine.lab.hsm import state as stores
from drengine.lab.sql import activity
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx

STORE, KEY, IDENTITY, ROLE = "store", "key", "identity", "role"
_ONLINE, _INACCESSIBLE = "Online", "Inaccessible"


@dataclass(frozen=True)
class ConsumerState:
    """One consumer.

    Attributes:
        id: its resource id, in lower case.
        stores, keys: the names of those that it can't work without.
        broken: the links to them that don't work.
        is_silent: it doesn't respond, because its region is down.
        databases, offline: the names of its databases, and of those that aren't online.
        awaits_reseeding: each of its inaccessible databases is a secondary that can't heal.
        may_be_in_group: its store admits a principal that only Entra ID could tell from a group.
    """

    name: str
    stores: frozenset[str]
    id: str = ""
    keys: frozenset[str] = frozenset()
    broken: frozenset[str] = frozenset()
    is_inaccessible: bool = False
    is_silent: bool = False
    databases: frozenset[str] = frozenset()
    offline: frozenset[str] = frozenset()
    awaits_reseeding: bool = False
    may_be_in_group: bool = False

    @property
    def lacks_key(self) -> bool:
        return bool(self.broken)

    @property
    def needs_key(self) -> bool:
        """A secondary that has its key again, and only awaits reseeding, is no outage."""
        return self.lacks_key or (self.is_inaccessible and not self.awaits_reseeding)

    @property
    def is_sql(self) -> bool:
        return "/microsoft.sql/" in self.id

    @property
    def is_instance(self) -> bool:
        return "/managedinstances/" in self.id


@dataclass(frozen=True)
class GroupState:
    name: str
    primary: str
    secondary: str


@dataclass(frozen=True)
class LabState:
    """The lab at one moment.

    Attributes:
        hsms, vaults: their names, also of deleted ones.
        lost_stores: the silent stores that Resource Manager can't reach either.
        failing_stores: the silent stores that respond with a 503.
        idle_mentions: the resources that only name a key, which is gone or disabled. They may use
            it, so an outage may list them, and need not.
    """

    consumers: tuple[ConsumerState, ...]
    groups: tuple[GroupState, ...] = ()
    silent_stores: frozenset[str] = frozenset()
    hsms: frozenset[str] = frozenset()
    lost_regions: frozenset[str] = frozenset()
    idle_mentions: frozenset[str] = frozenset()
    vaults: frozenset[str] = frozenset()
    lost_stores: frozenset[str] = frozenset()
    failing_stores: frozenset[str] = frozenset()
    is_throttled: bool = False

    @property
    def stores(self) -> frozenset[str]:
        return self.hsms | self.vaults

    def find(self, name: str) -> ConsumerState:
        """Return a consumer; a resource that uses no key counts as a healthy one."""
        consumers = (consumer for consumer in self.consumers if consumer.name == name)
        return next(consumers, ConsumerState(name, frozenset()))

    def has_silent_store(self, consumer: ConsumerState) -> bool:
        return bool(consumer.stores & self.silent_stores)

    def is_down(self, consumer: ConsumerState) -> bool:
        return consumer.lacks_key or consumer.is_inaccessible or consumer.is_silent

    def list_without_primary(self) -> list[GroupState]:
        """Return the groups whose secondary responds, and shows a primary that doesn't."""
        return [
            group
            for group in self.groups
            if self.find(group.primary).is_silent and not self.find(group.secondary).is_silent
        ]

    def list_left_behind(self, consumer: ConsumerState) -> list[str]:
        """Return the databases of a primary's lost partner that never got to the primary."""
        partners = (self.find(row.secondary) for row in self.groups if row.primary == consumer.name)
        lost = {name for partner in partners if partner.is_silent for name in partner.databases}
        has_arrived = (
            consumer.databases
            if consumer.is_inaccessible
            else consumer.databases - consumer.offline
        )
        return sorted(lost - has_arrived)

    def describe(self) -> str:
        flags = ("lacks_key", "is_inaccessible", "is_silent")
        down = [
            f"{row.name} {flag}" for row in self.consumers for flag in flags if getattr(row, flag)
        ]
        down += [f"{store} is_silent" for store in sorted(self.silent_stores)]
        primaries = [f"{group.primary} is primary" for group in self.groups]
        return ", ".join([*(down or ["nothing is down"]), *primaries])


def read_state(tx: Tx, reader: str) -> LabState:
    """Return the lab's state for the principal `reader`, who knows that it is no group itself."""
    lab = _Stores(tx)
    users = [*_list_sql_users(tx), *_list_other_users(tx)]
    non_groups = {reader, *(user.principal for user in users)}
    groups = (
        GroupState(
            doc["name"], *(doc[role].rpartition("/")[2] for role in ("primary", "secondary"))
        )
        for _, doc in tx.find(sql.GROUPS)
    )
    lost = {hsm for hsm in lab.hsms if regions.serving_region(tx, stores.host_of(hsm)) is None}
    vaults = {name: tx.get(stores.HSM, stored_name(name)) or {} for name in lab.vaults}
    lost |= {
        name for name in vaults if regions.is_down(tx, vaults[name]["location"], regions.VAULT_PART)
    }
    outages = {name: vault["outage"] for name, vault in vaults.items() if vault.get("outage")}
    # Microsoft has failed a read-only vault over, so it responds although its region is down.
    read_only = {name for name in outages if outages[name] == stores.READ_ONLY}
    mentions = (doc for _, doc in tx.find(service_documents.KIND) if "names" in doc)
    return LabState(
        tuple(_describe(user, lab, non_groups) for user in users),
        tuple(groups),
        silent_stores=frozenset({*lost, *outages} - read_only),
        hsms=lab.hsms,
        lost_regions=frozenset(region for region, _ in tx.find(regions.OUTAGE)),
        idle_mentions=frozenset(doc["name"] for doc in mentions if lab.find_loss(doc["names"])),
        vaults=frozenset(vaults),
        lost_stores=frozenset(lost - read_only),
        failing_stores=frozenset(name for name in outages if outages[name] == stores.UNAVAILABLE),
        is_throttled=bool(tx.count(faults.RULE)),
    )


class _User(NamedTuple):
    """A consumer as the lab stores it. `statuses` is by database."""

    doc: sql.Doc
    principal: str
    uris: list[str]
    statuses: Mapping[str, str]
    is_inaccessible: bool
    awaits_reseeding: bool = False


def _list_sql_users(tx: Tx) -> Iterator[_User]:
    for key, doc in (*tx.find(sql.INSTANCES), *tx.find(sql.SERVERS)):
        databases = [row for _, row in sql.databases(tx, key)]
        protector = sql.protector_key(tx, key, doc)
        uris = [row["key_uri"] for row in databases if row["key_uri"]]
        uris += [protector["resolved_uri"]] if protector else []
        down = [row for row in databases if row["status"] == _INACCESSIBLE]
        yield _User(
            doc,
            sql.caller_of(tx, doc).principal_id,
            uris,
            {row["name"]: row["status"] for row in databases},
            is_inaccessible=bool(down),
            awaits_reseeding=bool(down) and all(map(activity.needs_reseeding, down)),
        )


def _list_other_users(tx: Tx) -> Iterator[_User]:
    for _, doc in (row for kind in STORE_KINDS for row in tx.find(kind)):
        if held := doc.get("held"):
            is_down, statuses = bool(doc.get("down_ms")), {}
            if sql.is_server(doc["id"]):  # a database with a key of its own
                statuses = {doc["name"]: _INACCESSIBLE if is_down else _ONLINE}
            principal = key_use.caller_of(tx, doc).principal_id
            yield _User(doc, principal, [held["uri"]], statuses, is_down)


def _describe(user: _User, lab: _Stores, non_groups: set[str]) -> ConsumerState:
    resource_id = user.doc["id"].lower()
    broken = {lab.find_loss(uri) for uri in user.uris} - {""}
    if user.uris and not user.principal:
        broken.add(IDENTITY)
    elif STORE not in broken and not all(lab.may_use(user.principal, uri) for uri in user.uris):
        broken.add(ROLE)
    strangers = lab.principals - non_groups
    part = regions.SQL_PART if "/microsoft.sql/" in resource_id else regions.OTHER_PART
    return ConsumerState(
        user.doc["name"],
        frozenset(map(_store_of, user.uris)),
        resource_id,
        keys=frozenset(map(_key_of, user.uris)),
        broken=frozenset(broken),
        is_inaccessible=user.is_inaccessible,
        is_silent=regions.is_down(lab.tx, user.doc["location"], part),
        databases=frozenset(user.statuses),
        offline=frozenset(name for name, status in user.statuses.items() if status != _ONLINE),
        awaits_reseeding=user.awaits_reseeding,
        may_be_in_group=any(lab.may_use(other, uri) for other in strangers for uri in user.uris),
    )


class _Stores:
    """The lab's HSMs and vaults, and all principals that have a role or policy somewhere."""

    def __init__(self, tx: Tx) -> None:
        self.tx, self.vaults = tx, vault_truth.read_vaults(tx)
        self._live_hsms = {doc["resource"]["name"].lower() for _, doc in tx.find(hsms.HSM)}
        self.hsms = frozenset(self._live_hsms | {name for name, _ in tx.find(hsms.DELETED)})
        self.principals = {grant.principal for grant in vault_truth.list_grants(tx)}
        self.principals |= {role["principal"] for _, role in tx.find(roles.ASSIGNMENT)}

    def find_loss(self, uri: str) -> str:
        """Return `STORE` or `KEY` if that is deleted or disabled; otherwise nothing."""
        store = stored = _store_of(uri)
        exists = store in self._live_hsms
        if store in self.vaults:
            exists, stored = not vault_truth.is_deleted(self.tx, store), stored_name(store)
        if not exists:
            return STORE
        key = self.tx.get(keystore.KEY, keystore.document_key(stored, _key_of(uri))) or {}
        enabled = {
            row["version"] for row in key.get("versions", ()) if row["attributes"]["enabled"]
        }
        return "" if uri.lower().rpartition("/")[2] in enabled else KEY

    def may_use(self, principal: str, uri: str) -> bool:
        store, key = _store_of(uri), _key_of(uri)
        if store in self.vaults:
            return vault_truth.may_use(self.tx, self.vaults[store], principal, key)
        return roles.is_allowed(self.tx, store, principal, "/keys/unwrap/action", f"/keys/{key}")


def _store_of(uri: str) -> str:
    return urlsplit(uri).netloc.partition(".")[0].lower()


def _key_of(uri: str) -> str:
    return uri.lower().split("/")[-2]
