"""Apply what operators have accepted in the kit to a probe's reading. Pure."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TypedDict

from drengine.estate.access.chain import AccessChain, CauseKind, Link, LinkResult, LinkState
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.judge_consumer import judge_consumer
from drengine.estate.access.reading import AccessReading, ConsumerAccess
from drengine.estate.consumers.key_users import key_and_version


class Revoked(TypedDict):
    """A revocation that is in force. `subject` is the principal, or the disabled `KEY/VERSION`."""

    id: str
    consumer: str
    subject: str
    text: str


class Accepted(TypedDict, total=False):
    """What operators have stated in the kit. Ids are in lower case.

    Attributes:
        group_members: the principals that have access through a group instead of their own role.
        removed: the ids of the private endpoints that are gone on purpose.
        two_copies: the keys that accept two copies; each ends with their fingerprint.
    """

    revocations: list[Revoked]
    group_members: list[str]
    removed: list[str]
    two_copies: list[str]


def without_returned(accepted: Accepted, returned: Collection[str]) -> Accepted:
    """Leave out the revocations whose access has returned, because they silence nothing."""
    revocations = accepted.get("revocations", ())
    return accepted | {"revocations": [row for row in revocations if row["id"] not in returned]}


def list_statements(accepted: Accepted) -> list[str]:
    """Return an id for each acceptance."""
    revocations = [revoked["id"] for revoked in accepted.get("revocations", ())]
    return [*revocations, *accepted.get("group_members", ()), *accepted.get("removed", ())]


def find_revoked_links(access: ConsumerAccess, accepted: Accepted) -> dict[Link, Revoked]:
    """Return the links of a consumer that were broken on purpose."""
    key, version = key_and_version(access.key_in_use)
    links = {}
    for revoked in accepted.get("revocations", ()):
        if revoked["consumer"] != access.resource.id.lower():
            continue
        if "/" not in revoked["subject"]:  # a principal, though the consumer may have a new one
            links[Link.ROLE] = revoked
        elif is_about_version(revoked, key, version):
            links[Link.KEY] = revoked
    return links


def is_about_version(revoked: Revoked, key: str, version: str) -> bool:
    """Return whether a revocation is of a key version; of any, if `version` is empty."""
    revoked_key, _, revoked_version = revoked["subject"].partition("/")
    return revoked_key == key and version in ("", revoked_version)


def list_returned(chains: Iterable[AccessChain], accepted: Accepted) -> Iterator[str]:
    """Yield the ids of the revocations whose link was read as ok."""
    for chain in chains:
        for link, revoked in find_revoked_links(chain.access, accepted).items():
            if chain.links[link].state is LinkState.OK:
                yield revoked["id"]


def diagnose_other_causes(reading: AccessReading, accepted: Accepted) -> Sequence[AccessChain]:
    """Return the chains, without the revocations and what follows from them."""
    consumers = tuple(
        replace(
            access, resource=replace(access.resource, state=""), inaccessible=(), validation=None
        )
        if find_revoked_links(access, accepted)
        else access
        for access in reading.consumers
    )
    chains = diagnose(replace(reading, consumers=consumers)).chains
    return [_without_revoked(reading, chain, accepted) for chain in chains]


def _without_revoked(reading: AccessReading, chain: AccessChain, accepted: Accepted) -> AccessChain:
    links = dict(chain.links)
    for link, revoked in find_revoked_links(chain.access, accepted).items():
        kinds = {cause.kind for cause in links[link].causes}
        if kinds <= {CauseKind.NO_ROLE, CauseKind.KEY_DISABLED}:
            links[link] = LinkResult.unread(revoked["text"])
    return replace(chain, links=links, verdict=judge_consumer(reading, chain.access, links))
