"""Limit a plan's groups to the instances that depend on one vault.

The two instances of a failover group may have linked the keys of two vaults, and each uses one.
"""

from collections.abc import Collection, Iterator, Sequence

from drengine.actions.lookup.storage import try_read
from drengine.actions.shapes.groups import PlannedGroup
from drengine.azure.ports import Cloud
from drengine.common.addresses import is_on_host
from drengine.common.gather import each
from drengine.estate.consumers.database_status import is_inaccessible
from drengine.estate.consumers.key_users import InstanceWithKeys, KeyUsers


async def find_dependents(cloud: Cloud, users: KeyUsers) -> set[str]:
    """Return the instances whose protector, or an inaccessible database's key, is in the vault."""

    async def depends(user: InstanceWithKeys) -> bool:
        if is_on_host(user.protector.uri, users.host):
            return True
        databases, _ = await try_read(cloud.sql.inaccessible(user.instance.id))
        return any(is_on_host(database.reason_key, users.host) for database in databases or ())

    answers = zip(users.instances, await each(depends, users.instances), strict=True)
    return {user.instance.id.lower() for user, is_dependent in answers if is_dependent}


def limit_groups(
    groups: Sequence[PlannedGroup], dependents: Collection[str]
) -> Iterator[PlannedGroup]:
    """Yield the groups with a dependent instance, without a partner that has its own outage."""
    for group in groups:
        own = [member for member in group["members"] if member["id"].lower() in dependents]
        others = [member for member in group["members"] if member not in own]
        statuses = (database["status"] for member in others for database in member["databases"])
        is_unread = any("unread" in member for member in others)  # its region may be lost
        if own and group["failover_group"] and (is_unread or any(map(is_inaccessible, statuses))):
            (member,), name = own, group["failover_group"]["name"]
            yield {
                "name": member["name"],
                "id": member["id"],
                "failover_group": None,
                "members": [{**member, "role": "Standalone"}],
                "elsewhere": {
                    "failover_group": name,
                    "role": member["role"],
                    "partner": others[0]["id"],
                },
            }
        elif own:
            yield group
