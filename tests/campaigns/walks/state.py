"""Read from the lab's own store what is down. Nothing here asks drengine."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import urlsplit

from campaigns.estates import vault_truth
from drengine.lab import service_documents
from drengine.lab.arm import resource as hsms
from drengine.lab.arm.vaults import stored_name
from drengine.lab.consumers import key_use
from drengine.lab.consumers.estate import STORE_KINDS
from drengine.lab.hsm import keystore, regions, roles
from drengine.lab.hsm import state as stores
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx


@dataclass(frozen=True)
class ConsumerState:
    """One consumer.

    Attributes:
        stores: those of the keys that it can't work without.
        lacks_key: one of these is gone or disabled, or refuses its identity.
        is_silent: it doesn't respond, because its region is down.
    """

    name: str
    stores: frozenset[str]
    lacks_key: bool = False
    is_inaccessible: bool = False
    is_silent: bool = False


@dataclass(frozen=True)
class GroupState:
    name: str
    primary: str
    secondary: str


@dataclass(frozen=True)
class LabState:
    """The lab at one moment.

    Attributes:
        hsms: the names of all HSMs, also of deleted ones.
        idle_mentions: the resources that only name a key, which is gone or disabled. They may use
            it, so an outage may list them, and need not.
    """

    consumers: tuple[ConsumerState, ...]
    groups: tuple[GroupState, ...] = ()
    silent_stores: frozenset[str] = frozenset()
    hsms: frozenset[str] = frozenset()
    lost_regions: frozenset[str] = frozenset()
    idle_mentions: frozenset[str] = frozenset()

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

    def describe(self) -> str:
        flags = ("lacks_key", "is_inaccessible", "is_silent")
        down = [
            f"{row.name} {flag}" for row in self.consumers for flag in flags if getattr(row, flag)
        ]
        down += [f"{store} is_silent" for store in sorted(self.silent_stores)]
        primaries = [f"{group.primary} is primary" for group in self.groups]
        return ", ".join([*(down or ["nothing is down"]), *primaries])


def read_state(tx: Tx) -> LabState:
    vaults = vault_truth.read_vaults(tx)
    live_hsms = {document["resource"]["name"].lower() for _, document in tx.find(hsms.HSM)}
    all_hsms = live_hsms | {name for name, _ in tx.find(hsms.DELETED)}

    def is_usable(uri: str) -> bool:
        store, (_, _, name, version) = _store_of(uri), urlsplit(uri).path.lower().split("/")
        exists, stored = store in live_hsms, store
        if store in vaults:
            exists, stored = not vault_truth.is_deleted(tx, store), stored_name(store)
        key = tx.get(keystore.KEY, keystore.document_key(stored, name)) or {"versions": []}
        enabled = {row["version"] for row in key["versions"] if row["attributes"]["enabled"]}
        return exists and version in enabled

    def can_use(principal: str, uri: str) -> bool:
        store, name = _store_of(uri), uri.lower().split("/")[-2]
        if not (principal and is_usable(uri)):
            return False
        if store in vaults:
            return vault_truth.may_use(tx, vaults[store], principal, name)
        return roles.is_allowed(tx, store, principal, "/keys/unwrap/action", f"/keys/{name}")

    def consumer(
        doc: sql.Doc, principal: str, uris: list[str], part: str, statuses: Iterable[str] = ()
    ) -> ConsumerState:
        return ConsumerState(
            doc["name"],
            frozenset(map(_store_of, uris)),
            lacks_key=not all(can_use(principal, uri) for uri in uris),
            is_inaccessible="Inaccessible" in statuses,
            is_silent=regions.is_down(tx, doc["location"], part),
        )

    consumers = []
    for key, doc in (*tx.find(sql.INSTANCES), *tx.find(sql.SERVERS)):
        databases = [row for _, row in sql.databases(tx, key)]
        protector = sql.protector_key(tx, key, doc)
        uris = [row["key_uri"] for row in databases if row["key_uri"]]
        uris += [protector["resolved_uri"]] if protector else []
        principal, statuses = (
            sql.caller_of(tx, doc).principal_id,
            [row["status"] for row in databases],
        )
        consumers.append(consumer(doc, principal, uris, regions.SQL_PART, statuses))
    for _, doc in (row for kind in STORE_KINDS for row in tx.find(kind)):
        if held := doc.get("held"):
            principal = key_use.caller_of(tx, doc).principal_id
            part = regions.SQL_PART if sql.is_server(doc["id"]) else regions.OTHER_PART
            statuses = ["Inaccessible"] if doc.get("down_ms") else []
            consumers.append(consumer(doc, principal, [held["uri"]], part, statuses))
    groups = (
        GroupState(
            doc["name"], *(doc[role].rpartition("/")[2] for role in ("primary", "secondary"))
        )
        for _, doc in tx.find(sql.GROUPS)
    )
    silent = {hsm for hsm in all_hsms if regions.serving_region(tx, stores.host_of(hsm)) is None}
    silent |= {name for name in vaults if _is_vault_silent(tx, name)}
    lost_regions = frozenset(region for region, _ in tx.find(regions.OUTAGE))
    mentions = (doc for _, doc in tx.find(service_documents.KIND) if "names" in doc)
    return LabState(
        tuple(consumers),
        tuple(groups),
        frozenset(silent),
        frozenset(all_hsms),
        lost_regions,
        frozenset(doc["name"] for doc in mentions if not is_usable(doc["names"])),
    )


def _store_of(uri: str) -> str:
    return urlsplit(uri).netloc.partition(".")[0].lower()


def _is_vault_silent(tx: Tx, name: str) -> bool:
    vault = tx.get(stores.HSM, stored_name(name)) or {}
    is_out = vault.get("outage") in (stores.SILENT, stores.UNAVAILABLE)
    return is_out or regions.is_down(tx, vault["location"], regions.VAULT_PART)
