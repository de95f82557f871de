"""Read where the resource groups and identities are that a failover would use.

After the loss of a region, its identities can't be read, and the list of identities may fail. So an
inventory records them. A read that fails is no finding: the daily job may lack the permission.
"""

from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final

from drengine.azure.ports import Subscription
from drengine.common.azure_ids import group_of, part_of_id
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.estate.azure_permissions import find_missing_actions
from drengine.estate.azure_resources import ManagedIdentity
from drengine.estate.backup_folders import recorded_container
from drengine.estate.differences.failover_needs import surviving_resources
from drengine.estate.inventory import IdentityEntry, Inventory, LocationsEntry, objects_in

_READ_IDENTITIES: Final = "Microsoft.ManagedIdentity/userAssignedIdentities/read"


async def read_locations(
    subscription: Subscription, inventory: Inventory, previous: Inventory
) -> LocationsEntry:
    """Return the member `locations` for an inventory that has all its other members.

    What can't be read is taken from the previous inventory.
    """
    recorded = previous.get("locations") or {}
    reader = _IdentityReader(subscription)
    identities = await reader.read_backup_identities(inventory)
    if not reader.is_complete:
        earlier = {entry["id"].lower(): entry for entry in objects_in(recorded.get("identities"))}
        identities = _with_earlier(identities, earlier)
    resource_ids = [inventory["hsm"]["id"], *surviving_resources(inventory), *identities]
    groups = sorted({group_of(resource_id).lower() for resource_id in resource_ids})
    regions = {
        **(recorded.get("resource_groups") or {}),
        **await _read_regions(subscription, groups),
    }
    return {
        "resource_groups": {group: regions[group] for group in groups if group in regions},
        "identities": [identities[key] for key in sorted(identities)],
        "is_complete": reader.is_complete,
    }


def _with_earlier(
    identities: dict[str, IdentityEntry], earlier: dict[str, IdentityEntry]
) -> dict[str, IdentityEntry]:
    """Add the earlier identities, and their roles, to those of an incomplete read."""
    merged = dict(earlier)
    for key, entry in identities.items():
        wrote_before = bool(earlier.get(key, entry).get("writes_backups"))
        merged[key] = {**entry, "writes_backups": entry["writes_backups"] or wrote_before}
    return merged


async def _read_regions(subscription: Subscription, groups: list[str]) -> dict[str, str]:
    """Return lower-case id -> region for the readable groups in these groups' subscriptions."""
    subscriptions = sorted({part_of_id(group, "subscriptions") for group in groups})
    listing = await subscription.resource_groups(subscriptions)
    return {group.id.lower(): group.location for group in listing.entries}


@dataclass(slots=True)
class _IdentityReader:
    """Reads identities, and notes whether one may have been missed."""

    subscription: Subscription
    is_complete: bool = True

    async def read_backup_identities(self, inventory: Inventory) -> dict[str, IdentityEntry]:
        """Return the HSM's identities and those with a role on its backups, by lower-case id."""
        assigned = await each(
            lambda identity: self._try(self.subscription.identity(identity), None),
            inventory["hsm"].get("identities") or (),
        )
        identities = [identity for identity in assigned if identity]
        writers: frozenset[str] = frozenset()
        if account := inventory.get("backup_account"):
            reading = self.subscription.blob_writers(account["id"], recorded_container(inventory))
            writers = await self._try(reading, writers)
            listed = await self._list_identities(inventory["hsm"]["id"])
            identities += [identity for identity in listed if identity.principal in writers]
        else:
            self.is_complete = False
        return {
            identity.id.lower(): {
                "id": identity.id,
                "location": identity.location,
                "principal": identity.principal,
                "isolation_scope": identity.isolation_scope,
                "writes_backups": identity.principal in writers,
            }
            for identity in identities
        }

    async def _list_identities(self, hsm_id: str) -> list[ManagedIdentity]:
        listing = await self.subscription.identities()
        # Azure leaves out of a list what the caller may not read.
        scope = f"/subscriptions/{part_of_id(hsm_id, 'subscriptions')}"
        permissions = await self._try(self.subscription.permissions(scope), ())
        if listing.gaps or find_missing_actions(permissions, [_READ_IDENTITIES]):
            self.is_complete = False
        return listing.entries

    async def _try[T](self, read: Awaitable[T], otherwise: T) -> T:
        try:
            return await read
        except AzureError:
            self.is_complete = False
            return otherwise
