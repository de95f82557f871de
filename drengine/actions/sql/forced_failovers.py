"""Find out whether a failover group has failed over since an inventory recorded it.

After a forced failover, the former primary may have writes that were never replicated. Two sources
are needed: the roles miss a failover that was followed by a failback or by the deletion of the
group, and the activity log gets its entries late.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import SECONDARY, as_instance, short_name
from drengine.actions.sql.fail_over import is_primary
from drengine.errors import AzureError
from drengine.model.cloud import FailoverGroup
from drengine.model.fail_back import LoggedFailover
from drengine.model.gather import gather
from drengine.model.ids import group_of, is_same_id, part_of_id
from drengine.model.inventory import FailoverGroupEntry, Inventory, objects_in
from drengine.model.keep_known import last_read_at
from drengine.model.times import instant_ms, utc_seconds

GROUPS: Final = "Microsoft.Sql/locations/instanceFailoverGroups"
PLANNED: Final = f"{GROUPS}/failover/action"
FORCED: Final = f"{GROUPS}/forceFailoverAllowDataLoss/action"
LOG_KEPT_MS: Final = 89 * 86_400_000
"""Azure keeps the activity log for 90 days, and rejects a query for more."""

INSTANCE_ID: Final = re.compile(
    r"/subscriptions/[\w-]+/resourceGroups/[\w.()-]+/providers/Microsoft\.Sql/managedInstances/[\w-]+",
    re.IGNORECASE,
)
_GROUP_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RecordedGroup:
    """A failover group with the roles that it had at some time.

    Attributes:
        primary, secondary: ids of the instances; `location`, `partner_location`: their regions.
        since: UTC text: when it had these roles. Empty if that is not known.
    """

    name: str
    primary: str
    secondary: str
    location: str
    partner_location: str
    since: str


class FailedOver(StrEnum):
    """Whether a group has failed over."""

    YES = "yes"
    NO = "no"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Failovers:
    """What Azure shows of a group's failovers since it was recorded.

    Attributes:
        forced_at, planned_at: UTC text of the last such failover in the activity log, or empty.
        roles_differ: whether a region now reports another role than the recorded one.
        unread: why the log or the roles could not be read; empty if both were.
        is_transient: whether reading again may succeed.
        logged: the log's entries about failovers of either kind, the oldest first.
    """

    forced_at: str = ""
    planned_at: str = ""
    roles_differ: bool = False
    unread: str = ""
    is_transient: bool = False
    logged: tuple[LoggedFailover, ...] = ()

    @property
    def answer(self) -> FailedOver:
        """Whether there was a failover of either kind."""
        if self.forced_at or self.planned_at or self.roles_differ:
            return FailedOver.YES
        if self.unread:
            return FailedOver.UNKNOWN
        return FailedOver.NO

    def describe(self) -> str:
        """Return a clause that says whether and when the group failed over."""
        if self.forced_at:
            return f"it failed over at {self.forced_at}, forced and with possible data loss"
        if self.planned_at:
            return f"it failed over at {self.planned_at}"
        if self.roles_differ:
            return "it has failed over: its roles differ from the recorded ones"
        if self.unread:
            return f"whether it failed over is not known: {self.unread}"
        return "it has not failed over"


def primary_views(inventory: Inventory) -> list[FailoverGroupEntry]:
    """Return one entry for each failover group of an inventory, leaving out invalid ids.

    An inventory has each group as both regions saw it. The primary's view is preferred.
    """
    views = objects_in(inventory.get("failover_groups"))
    chosen: dict[tuple[str, frozenset[str]], FailoverGroupEntry] = {}
    for view in sorted(views, key=lambda view: view.get("role") == SECONDARY):
        name = str(view.get("name") or "")
        members = [str(view.get("primary")), str(view.get("secondary"))]
        if _GROUP_NAME.fullmatch(name) and all(map(INSTANCE_ID.fullmatch, members)):
            chosen.setdefault((name.lower(), frozenset(map(str.lower, members))), view)
    return list(chosen.values())


def recorded_groups(inventory: Inventory) -> list[RecordedGroup]:
    """Return the failover groups of an inventory, with their roles when they were last read."""
    groups = []
    for view in primary_views(inventory):
        regions = [str(view.get("location") or ""), str(view.get("partner_location") or "")]
        if view.get("role") == SECONDARY:
            regions.reverse()
        group = RecordedGroup(
            name=view["name"],
            primary=view["primary"],
            secondary=view["secondary"],
            location=regions[0],
            partner_location=regions[1],
            since=last_read_at(inventory, view.get("id")),
        )
        groups.append(group)
    return groups


async def find_failovers(ctx: StepContext, group: RecordedGroup) -> Failovers:
    """Return whether a group has failed over since it was recorded.

    A failed read raises nothing: it is reported in `unread`.
    """
    errors: list[AzureError] = []
    by_operation, roles_differ = await gather(
        _read_logged_failovers(ctx, group, errors), _do_roles_differ(ctx, group, errors)
    )
    forced, planned = by_operation[FORCED], by_operation[PLANNED]
    since_ms = instant_ms(group.since)
    if since_ms is None:
        unread = "no inventory has recorded since when it has its roles"
    elif ctx.now_ms - since_ms > LOG_KEPT_MS:
        unread = f"the activity log no longer has the failovers since {group.since}"
    else:
        unread = min((error.message for error in errors), default="")
    is_transient = bool(errors) and all(error.transient for error in errors)
    forced_at = max((failover.at for failover in forced), default="")
    planned_at = max((failover.at for failover in planned), default="")
    logged = sorted([*forced, *planned], key=lambda failover: instant_ms(failover.at) or 0)
    return Failovers(forced_at, planned_at, roles_differ, unread, is_transient, tuple(logged))


async def read_views(ctx: StepContext, instance: str, location: str) -> Sequence[FailoverGroup]:
    """Return the failover groups of an instance's resource group, as its region sees them."""
    member = {
        "id": instance,
        "name": short_name(instance),
        "location": location,
        "resource_group": group_of(instance).rpartition("/")[2],
    }
    return await ctx.cloud.sql.failover_groups([as_instance(member)])


async def _read_logged_failovers(
    ctx: StepContext, group: RecordedGroup, errors: list[AzureError]
) -> dict[str, list[LoggedFailover]]:
    """Return the group's forced and planned failovers; add failed reads to `errors`."""
    logged: dict[str, list[LoggedFailover]] = {FORCED: [], PLANNED: []}
    since_ms = instant_ms(group.since)
    if since_ms is None:
        return logged
    since = utc_seconds(max(since_ms, ctx.now_ms - LOG_KEPT_MS))
    # A failover is logged in the resource group of the instance that becomes the primary.
    members = (group.primary, group.secondary)
    resource_groups = {group_of(member).lower(): group_of(member) for member in members}
    for resource_group in resource_groups.values():
        try:
            operations = await ctx.cloud.resources.logged(resource_group, (FORCED, PLANNED), since)
        except AzureError as error:
            errors.append(error)
            continue
        for operation, resource, at in operations:
            if is_same_id(short_name(resource), group.name):
                logged[operation].append(LoggedFailover(at, _new_primary(group, resource)))
    return logged


def _new_primary(group: RecordedGroup, resource: str) -> str:
    """Return the member in whose region a failover was requested; empty if neither is there."""
    region = part_of_id(resource, "locations").replace(" ", "").lower()
    sides = ((group.primary, group.location), (group.secondary, group.partner_location))
    for instance, location in sides:
        if location and location.replace(" ", "").lower() == region:
            return instance
    return ""


async def _do_roles_differ(
    ctx: StepContext, group: RecordedGroup, errors: list[AzureError]
) -> bool:
    """Whether either region reports another role now; add failed reads to `errors`."""
    members = {group.primary.lower(), group.secondary.lower()}
    sides = ((group.primary, group.location), (group.secondary, group.partner_location))
    for instance, location in sides:
        if not location:
            continue
        try:
            views = await read_views(ctx, instance, location)
        except AzureError as error:
            errors.append(error)
            continue
        for view in views:
            is_this_group = {view.primary.lower(), view.secondary.lower()} == members
            if is_this_group and is_primary(view) != (instance == group.primary):
                return True
    return False
