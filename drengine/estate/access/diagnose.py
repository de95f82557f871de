"""Give each link from each consumer to its key a state, and name the causes. Pure.

The probe, the daily check, the recovery options, the triage and the undelete all call `diagnose`.
They differ only in what they have read.

Rules:
- a passed key validation outranks the configuration, for that instance and key version;
- a link that was read outranks a database's reason code, which describes a past attempt;
- what this machine can't read is unread, and never the consumer's problem;
- `Online` proves nothing, because a database caches its key;
- one grant that a vault has lost makes each grant suspect that only a group could replace.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from drengine.estate.access.chain import (
    AccessCause,
    AccessChain,
    Diagnosis,
    Link,
    LinkResult,
    LinkState,
    Repairer,
)
from drengine.estate.access.identity import judge_identity
from drengine.estate.access.judge_consumer import judge_consumer
from drengine.estate.access.key import judge_key
from drengine.estate.access.key_store import judge_key_store
from drengine.estate.access.network import judge_network
from drengine.estate.access.reading import AccessReading, ConsumerAccess
from drengine.estate.access.reasons import link_of_code
from drengine.estate.access.role import judge_role
from drengine.estate.access.several_keys import judge_keys
from drengine.estate.access.vault_role import has_lost_grant, judge_vault_role
from drengine.estate.azure_resources import Consumer


def diagnose(reading: AccessReading) -> Diagnosis:
    """Return the chain of each consumer in a reading, and what has broken them."""
    chains = tuple(_judge_chain(reading, access) for access in reading.consumers)
    vault = reading.vault
    if vault and not vault.has_lost_grants and any(map(has_lost_grant, chains)):
        return diagnose(replace(reading, vault=replace(vault, has_lost_grants=True)))
    causes = _collect_causes(reading, chains, LinkState.BROKEN)
    if not chains:
        causes = judge_key_store(reading).causes
    certain = {cause.id for cause in causes}
    possible = _collect_causes(reading, chains, LinkState.UNREAD)
    possible = tuple(cause for cause in possible if cause.id not in certain)
    spare = _collect_causes(reading, chains, LinkState.OK)
    return Diagnosis(chains, causes, possible, reading.noun, spare_causes=spare)


def _judge_chain(reading: AccessReading, access: ConsumerAccess) -> AccessChain:
    codes = {database.reason_code for database in access.inaccessible}
    unknown = sorted(code for code in codes if code and link_of_code(code) is None)
    links = judge_keys(access, partial(_judge_key_chain, reading))
    return AccessChain(access, links, judge_consumer(reading, access, links), tuple(unknown))


def _judge_key_chain(reading: AccessReading, access: ConsumerAccess) -> dict[Link, LinkResult]:
    """Return the links to one key. Other reads can prove a fault of an unread consumer, no more."""
    if access.unread is None:
        return _judge_links(reading, access)
    unread = LinkResult.unread(f"it can't be read: {access.unread.detail}")
    # Unless it is listed, its key and its identity may have changed since they were recorded.
    links = _judge_links(reading, access) if access.is_listed else {}
    broken = {link: outcome for link, outcome in links.items() if outcome.state is LinkState.BROKEN}
    return {**dict.fromkeys(Link, unread), **broken, Link.KEY_STORE: judge_key_store(reading)}


def _judge_links(reading: AccessReading, access: ConsumerAccess) -> dict[Link, LinkResult]:
    hsm = judge_key_store(reading)
    identity = judge_identity(reading, access)
    if hsm.state is LinkState.BROKEN:
        unread = LinkResult.unread(f"it can't be checked without the {reading.noun}")
        return {**dict.fromkeys(Link, unread), Link.IDENTITY: identity, Link.KEY_STORE: hsm}

    network, key = judge_network(reading, access), judge_key(reading, access)
    is_explained = LinkState.BROKEN in (network.state, key.state)
    if identity.state is LinkState.BROKEN:
        role = LinkResult.unread("it can't be checked without the identity")
    elif reading.has_no_keys:  # a restore brings the roles back, too
        role = LinkResult.unread("it can't be checked while the HSM has no keys")
    elif reading.vault:
        role = judge_vault_role(reading, reading.vault, access, is_explained=is_explained)
    else:
        role = judge_role(reading, access, is_explained=is_explained)
    return dict(zip(Link, (identity, network, hsm, role, key), strict=True))


def _collect_causes(
    reading: AccessReading, chains: Sequence[AccessChain], state: LinkState
) -> tuple[AccessCause, ...]:
    """Return the causes of the links in one state, each once and with all its consumers."""
    causes: dict[str, AccessCause] = {}
    consumers: dict[str, dict[str, Consumer]] = {}
    for link in Link:
        for chain in (chain for chain in chains if chain.links[link].state is state):
            for cause in chain.links[link].causes:
                consumers.setdefault(cause.id, {})[chain.consumer.id] = chain.consumer
                first = causes.setdefault(cause.id, cause)
                if first.is_past or (cause.repair and not first.repair):
                    causes[cause.id] = cause
    return tuple(
        _choose_repairer(reading, replace(cause, consumers=tuple(consumers[cause.id].values())))
        for cause in causes.values()
    )


def _choose_repairer(reading: AccessReading, cause: AccessCause) -> AccessCause:
    """Give a repair to the run if it can send it. Resource Manager works outside the firewall."""
    cause = replace(cause, store=reading.noun)
    if cause.repair is None or (reading.vault and not reading.vault.id):
        return cause
    is_inside = cause.link is Link.KEY or (cause.link is Link.ROLE and not reading.vault)
    if reading.is_shut_out and is_inside:
        remedy = f"{cause.remedy}, from a machine that can reach the {reading.noun}"
        return replace(cause, remedy=remedy)
    return replace(cause, repairer=Repairer.RUN)
