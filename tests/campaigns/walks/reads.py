"""Decide from the lab's log and state what a check could know. Pure.

An outage may be called unread only if the lab withheld a part of each of its proofs. Two things
can't be read although the lab responds: who is in a group of Entra ID, and whether a store that
gives no response is only private.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from campaigns.walks.state import IDENTITY, KEY, ROLE, STORE, ConsumerState, GroupState, LabState

_REFUSALS = (403, 429)
_GRAPH = r"/microsoft\.resourcegraph/resources$"
_GROUPS = "/instancefailovergroups"
_STORE_LISTS = r"/microsoft\.keyvault(/locations/[^/]+)?/(deleted)?(vaults|managedhsms)$"
_STORE_READS = r"^management\..*/(vaults|managedhsms)(/[^/]+)?$"


@dataclass(frozen=True)
class Reads:
    """One account's reads, each as its lower-case host and path, by its last response.

    Attributes:
        withheld: refused, throttled, failed, or left without a response.
        served: successful. A 404 is neither withheld nor served.
    """

    withheld: frozenset[str] = frozenset()
    served: frozenset[str] = frozenset()
    throttled: frozenset[str] = frozenset()

    @classmethod
    def of_log(cls, calls: Iterable[Mapping[str, Any]], principal: str) -> Reads:
        """A connection that the lab refuses has no principal and no path."""
        last = {
            f"{call['host']}{call['path']}".lower(): call["status"]
            for call in calls
            if call["principal"] == principal or call["effect"] == "proxy.refused"
        }
        return cls(
            frozenset(read for read, code in last.items() if code in _REFUSALS or code >= 500),
            frozenset(read for read, code in last.items() if code < 300),
            frozenset(read for read, code in last.items() if code == 429),
        )

    def withholds(self, *patterns: str) -> bool:
        return any(re.search(pattern, read) for read in self.withheld for pattern in patterns)

    def serves(self, *patterns: str) -> bool:
        return any(re.search(pattern, read) for read in self.served for pattern in patterns)


def is_provable(consumer: ConsumerState, state: LabState, reads: Reads) -> bool:
    """Whether the reads that the lab has served, or would serve, prove a consumer's outage."""
    links = {link for link in consumer.broken if not _is_link_hidden(link, consumer, state, reads)}
    if is_hidden(consumer, reads):
        # Resource Graph still shows the key of a resource that has it in its own document.
        is_nominated = not consumer.is_sql and reads.serves(_GRAPH)
        return is_nominated and bool(links & {STORE, KEY})
    if consumer.is_inaccessible and not reads.withholds(rf"{consumer.id}/databases$"):
        return True
    return bool(links) or not consumer.stores.isdisjoint(list_provably_silent(state, reads))


def list_provably_silent(state: LabState, reads: Reads) -> frozenset[str]:
    """A store that gives no response may be private, unless Resource Manager has lost it, too.

    A 429 in place of a 503 shows neither the store's silence, nor that Resource Manager lost it.
    """
    throttling = {read.partition(".")[0] for read in reads.throttled}
    is_search_throttled = any(re.search(_STORE_READS, read) for read in reads.throttled)
    lost = frozenset() if is_search_throttled else state.lost_stores
    return (lost | state.failing_stores) - throttling


def is_hidden(consumer: ConsumerState, reads: Reads) -> bool:
    """Whether the lab withheld that a consumer exists, or which key it uses."""
    if consumer.is_silent or reads.withholds(rf"{consumer.id}(/keys|/encryptionprotector.*)?$"):
        return True
    kind = consumer.id.partition("/providers/")[2].rpartition("/")[0]
    own_list = f"/providers/{kind}$"
    if reads.serves(own_list, rf"{consumer.id}(/|$)"):
        return False
    return reads.withholds(own_list, _GRAPH, "/subscriptions$")


def is_lost_primary_provable(group: GroupState, state: LabState, reads: Reads) -> bool:
    """The secondary must show the group, and a throttled read of the primary isn't silence."""
    primary = state.find(group.primary)
    if is_hidden(state.find(group.secondary), reads):
        return False
    if reads.withholds(_GROUPS) and not reads.serves(_GROUPS):
        return False
    return not any(primary.id in read for read in reads.throttled)


def has_unproved_secondary(store: str, state: LabState, reads: Reads) -> bool:
    """Whether a lost secondary's role is withheld. No database of it can show that it has one."""
    users = (row for row in state.consumers if store in row.stores)
    return any(row.awaits_reseeding for row in users) and _are_roles_hidden(store, state, reads)


def has_reason_to_be_unread(name: str, state: LabState, reads: Reads) -> bool:
    """Whether the lab withheld anything about a consumer or store; for another scope, anything."""
    own = rf"(?<![\w-]){re.escape(name)}(?![\w-])"
    consumer = state.find(name)
    if consumer.stores:
        links = (IDENTITY, ROLE)
        return (
            is_hidden(consumer, reads)
            or (consumer.is_instance and reads.withholds(_GROUPS))
            or reads.withholds(own)
            or any(_is_link_hidden(link, consumer, state, reads) for link in links)
        )
    if name in state.stores:
        return name in state.silent_stores or reads.withholds(own, _STORE_LISTS, _GRAPH)
    return bool(reads.withheld or state.lost_regions)


def _is_link_hidden(link: str, consumer: ConsumerState, state: LabState, reads: Reads) -> bool:
    if link == IDENTITY:
        return reads.withholds(rf"/userassignedidentities/[^/]*{consumer.name}$")
    if link == STORE:
        return any(_is_store_hidden(store, state, reads) for store in consumer.stores)
    if link == KEY:
        return any(_is_key_hidden(store, consumer, state, reads) for store in consumer.stores)
    if ROLE in consumer.broken and consumer.may_be_in_group:
        return True
    if _is_link_hidden(IDENTITY, consumer, state, reads):
        return True  # nobody knows whose permission to look for
    return any(_are_roles_hidden(store, state, reads) for store in consumer.stores)


def _is_store_hidden(store: str, state: LabState, reads: Reads) -> bool:
    """Whether Resource Manager withheld that a store exists, or is deleted."""
    own = rf"/(deleted)?(vaults|managedhsms)/{store}$"
    if store in state.lost_stores or reads.withholds(own):
        return True
    return not reads.serves(own) and reads.withholds(_STORE_LISTS, _GRAPH)


def _is_key_hidden(store: str, consumer: ConsumerState, state: LabState, reads: Reads) -> bool:
    """A vault's key can be read in the vault, and through Resource Manager."""
    if reads.serves(
        *(rf"(^|/){store}[./].*keys/{key}(/versions|/\w+$|$)" for key in consumer.keys)
    ):
        return False
    return store in state.silent_stores or reads.withholds(rf"^{store}\.", rf"/{store}/keys")


def _are_roles_hidden(store: str, state: LabState, reads: Reads) -> bool:
    """An HSM has its roles itself. Those of a vault are in Resource Manager."""
    if store in state.hsms:
        return store in state.silent_stores or reads.withholds(rf"^{store}\..*(assignments|:443)$")
    of_roles = r"^management\..*/role(assignments|definitions)"
    return _is_store_hidden(store, state, reads) or reads.withholds(of_roles)
