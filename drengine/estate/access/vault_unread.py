"""Say how people can settle what a vault's diagnosis leaves open. Pure.

Only SQL reports a lost key. A disk or a storage account can be down although no cause is known.
"""

from collections.abc import Iterator

from drengine.estate.access.chain import Diagnosis, Link, LinkState
from drengine.estate.access.reading import AccessReading, Barrier
from drengine.estate.access.vault_reading import VaultResource
from drengine.estate.access.vault_requests import (
    KEY_READING,
    READER,
    policy_removal_command,
    reading_command,
    role_removal_command,
)
from drengine.estate.access.vault_role import list_grant_causes, manual_grant_command
from drengine.estate.consumers.kinds import uses_shared_identity


def advise_on_unread_links(
    reading: AccessReading, diagnosis: Diagnosis, principal: str
) -> Iterator[str]:
    """Yield a line with a command for the unread keys, and for each grant that may be missing."""
    vault = reading.vault
    if vault is None or vault.live is None:
        return
    if any(key.why_unknown and key.why_unknown.barrier is Barrier.ROLE for key in reading.keys):
        grant = reading_command(vault.live, principal)
        yield f"To check the keys, give this account access to read them, and try again: {grant}"
        yield f"Afterwards, remove that access: {_removal_command(vault.live, principal)}"
    for chain in diagnosis.chains:
        if chain.links[Link.ROLE].state is LinkState.UNREAD:
            for cause in list_grant_causes(reading, vault, vault.live, chain.access):
                condition = f"If {chain.consumer.name} is down, and a security officer agrees"
                yield f"{condition}, {cause.remedy}: {cause.command}"
            if chain.verdict.is_outage and uses_shared_identity(chain.consumer):
                yield (
                    f"If {chain.consumer.name} has lost its permission, and a security officer"
                    " agrees, grant it to the enterprise application Azure Cosmos DB, with that"
                    f" application's object id: {manual_grant_command(vault.live, chain.access)}"
                )


def _removal_command(vault: VaultResource, principal: str) -> str:
    if vault.uses_roles:
        return role_removal_command(principal, READER, vault.id)
    added = [name for name in KEY_READING if not vault.policy_allows(principal, (name,))]
    return policy_removal_command(vault, principal, added)
