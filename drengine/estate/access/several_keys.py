"""Combine the chains to a consumer's keys in one store into one chain. Pure.

Rules:
- each key is judged with its own identity;
- if a service needs all its keys, each link is as bad as it is for the worst of them;
- if any one is enough, the best key counts. The causes of the others stay on its links as warnings;
- if that key may be in another store, the broken links of this one are unread;
- if no source says what the loss of a key does, its broken links are unread, unless Azure reports
  the consumer as inaccessible;
- a key that Azure reports as invalid is never said to work.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

from drengine.common.addresses import uri_host
from drengine.estate.access.chain import AccessCause, Link, LinkResult, LinkState
from drengine.estate.access.reading import AccessReading, ConsumerAccess
from drengine.estate.consumers.kinds import NeededKeys

type Links = dict[Link, LinkResult]

_EFFECT_UNKNOWN: Final = "it isn't known whether it stays online without its geo-backup key"


def judge_keys(access: ConsumerAccess, judge: Callable[[ConsumerAccess], Links]) -> Links:
    """Return a consumer's links. `judge` returns those to one key."""
    needs = access.key_use.needs if access.key_use else NeededKeys.ALL
    chains = [_weigh(of_key, judge(of_key), needs) for of_key in access.split_by_key()]
    if len(chains) == 1 and not access.spare_store:
        return chains[0]
    worst = {link: _find_worst([links[link] for links in chains]) for link in Link}
    unbroken = [links for links in chains if not _count(links, LinkState.BROKEN)]
    if access.spare_store and not unbroken:
        return _doubt(worst, f"it may now depend on its key in {access.spare_store}")
    if needs is not NeededKeys.ANY or not unbroken:
        return worst
    best = min(unbroken, key=lambda links: _count(links, LinkState.UNREAD))
    failed = {link: worst[link].causes for link in Link if worst[link].state is LinkState.BROKEN}
    return best | {link: replace(best[link], causes=causes) for link, causes in failed.items()}


def with_spare_stores(reading: AccessReading, failed: Collection[tuple[str, str]]) -> AccessReading:
    """Return a store's reading, in which each consumer knows of a key elsewhere that is enough.

    Parameters:
        failed: the lower-case id of a consumer and a host, for each store where all its keys fail.
    """

    def mark(access: ConsumerAccess) -> ConsumerAccess:
        if access.is_down or not (access.key_use and access.key_use.needs is NeededKeys.ANY):
            return access
        consumer = access.resource
        hosts = sorted({uri_host(key.uri) for key in consumer.keys} - {reading.host})
        spares = (host for host in hosts if (consumer.id.lower(), host) not in failed)
        return replace(access, spare_store=next(spares, ""))

    return replace(reading, consumers=tuple(map(mark, reading.consumers)))


def _weigh(access: ConsumerAccess, links: Links, needs: NeededKeys) -> Links:
    """Return the links to one key, with what the row and Azure's status say about that key."""
    key = access.slot_key
    if key is None or access.is_down:
        return links
    if not _count(links, LinkState.BROKEN):
        if key.is_invalid and links[Link.KEY].state is LinkState.OK:
            return {**links, Link.KEY: LinkResult.unread("Azure reports its key as invalid")}
        return links
    if key.is_backup and needs is NeededKeys.MAIN:
        return _doubt(links, _EFFECT_UNKNOWN)
    return links


def _doubt(links: Links, why: str) -> Links:
    """Return the links with the broken ones unread, and their causes only possible."""
    return links | {
        link: LinkResult.unread(f"{outcome.evidence}; {why}", *outcome.causes)
        for link, outcome in links.items()
        if outcome.state is LinkState.BROKEN
    }


def _count(links: Links, state: LinkState) -> int:
    return sum(outcome.state is state for outcome in links.values())


def _find_worst(outcomes: Sequence[LinkResult]) -> LinkResult:
    """Return the worst state of one link, with each cause once: keys share a store or a policy."""
    state = LinkResult.worst(list(outcomes)).state
    alike = [outcome for outcome in outcomes if outcome.state is state]
    causes: dict[str, AccessCause] = {
        cause.id: cause for outcome in alike for cause in outcome.causes
    }
    if state is LinkState.BROKEN:
        return LinkResult.broken(*causes.values())
    return replace(alike[0], causes=tuple(causes.values()))
