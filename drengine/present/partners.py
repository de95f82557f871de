"""Find the instances that have a secondary's databases, also if its group is gone. Pure."""

from collections.abc import Collection, Sequence
from typing import Final

from drengine.common.azure_ids import group_of, region_key
from drengine.estate.azure_resources import FailoverGroup, Instance
from drengine.estate.consumers.database_status import is_inaccessible, is_online
from drengine.estate.consumers.key_users import key_and_version
from drengine.present.reading import KeyUser

GROUPS_PATH: Final = "/instanceFailoverGroups"
"""With an instance's id before it, this is the key in `errors` of its list of failover groups."""


def find_primaries(
    user: KeyUser,
    users: Sequence[KeyUser],
    groups: Sequence[FailoverGroup],
    instances: Sequence[Instance],
    failed_reads: Collection[str],
) -> set[str]:
    """Return the lower-case ids of a secondary's primaries, or of those that it had.

    Azure removes a group whose primary heals after the auto-heal window. What stays is what a
    group needs: one DNS zone in two regions, a common key version, and the same databases.
    """
    own_id = user.consumer.id.lower()
    members = {member.lower() for group in groups for member in (group.primary, group.secondary)}
    if own_id in members:
        return {row.primary.lower() for row in groups if row.secondary.lower() == own_id}

    down = {row.name for row in user.databases if is_inaccessible(row.status)}
    unlisted = {group_of(path).lower() for path in failed_reads if path.endswith(GROUPS_PATH)}
    if not down or group_of(own_id).lower() in unlisted:
        return set()  # it may be the primary of a group that wasn't read
    zones = {instance.id.lower(): instance.fqdn.partition(".")[2].lower() for instance in instances}
    former = set()
    for other in users:
        other_id = other.consumer.id.lower()
        if other_id in members or not zones.get(own_id) or zones.get(other_id) != zones[own_id]:
            continue
        if region_key(other.consumer.location) == region_key(user.consumer.location):
            continue  # all instances of a subnet share a zone
        online = {row.name for row in other.databases if is_online(row.status)}
        if down & online and _list_versions(user) & _list_versions(other):
            former.add(other_id)
    return former


def _list_versions(user: KeyUser) -> set[tuple[str, str]]:
    return set(map(key_and_version, filter(None, (user.consumer.key_uri, *user.consumer.linked))))
