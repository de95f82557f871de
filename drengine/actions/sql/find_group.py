"""Find the failover group that a person has named, in whichever subscription it is."""

from collections.abc import Sequence
from functools import partial

from drengine.actions.action import StepContext
from drengine.common.azure_ids import group_of, is_same_id, part_of_id
from drengine.common.errors import AzureError, InputError
from drengine.common.gather import each, read_subscriptions
from drengine.common.text import format_names
from drengine.estate.azure_resources import FailoverGroup, Instance


async def find_group(ctx: StepContext, name_or_id: str) -> FailoverGroup:
    """Return a group by its resource id or its name, even if other teams' groups can't be listed.

    A name is searched in the session's subscription first, and then in all others.

    Raises:
        AzureError: the group wasn't found, and may be among those that can't be listed.
        InputError: the group wasn't found, or Azure shows several primaries for the name.
    """
    wanted = name_or_id.strip()
    name = wanted.rpartition("/")[2].lower()
    errors: list[AzureError] = []
    if wanted.startswith("/"):
        instances = await ctx.cloud.sql.instances(part_of_id(wanted, "subscriptions"))
        nearby = [
            member for member in instances if is_same_id(group_of(member.id), group_of(wanted))
        ]
        views = await _list_groups(ctx, nearby, errors)
    else:
        views = await _list_groups_in(ctx, [ctx.where.subscription], errors)
        if not any(view.name.lower() == name for view in views):
            views += await _list_groups_in(ctx, await list_other_subscriptions(ctx), errors)

    matching = [view for view in views if view.name.lower() == name]
    if not matching and errors:
        raise errors[0]
    if not matching:
        names = format_names(sorted({view.name for view in views})) or "none"
        raise InputError(
            f"the failover group {wanted} wasn't found; nothing was sent",
            hint=f"Groups that this account can read: {names}.",
        )
    if len({view.primary.lower() for view in matching}) > 1:
        raise InputError(
            f"Azure shows more than one primary for the name {wanted}; nothing was sent",
            hint="If the group is failing over, wait. If several groups have this name, give the id"
            f" of one: {', '.join(view.id for view in matching)}",
        )
    return min(matching, key=lambda view: view.id.lower())


async def read_group_instance(ctx: StepContext, instance_id: str) -> Instance:
    """Return a member of a failover group; raise `InputError` if it doesn't exist."""
    instance = await ctx.cloud.sql.get(instance_id)
    if instance is None:
        raise InputError(
            f"{instance_id} is in the failover group, but doesn't exist; nothing was sent",
            hint="This runbook needs both instances.",
        )
    return instance


async def list_other_subscriptions(ctx: StepContext) -> list[str]:
    """Return the readable subscriptions, except the session's."""
    readable = await ctx.cloud.consumers.subscriptions()
    return [other for other in readable if not is_same_id(other, ctx.where.subscription)]


async def _list_groups_in(
    ctx: StepContext, subscriptions: Sequence[str], errors: list[AzureError]
) -> list[FailoverGroup]:
    listing = await read_subscriptions(subscriptions, ctx.cloud.sql.instances)
    errors += listing.gaps.values()
    return await _list_groups(ctx, listing.entries, errors)


async def _list_groups(
    ctx: StepContext, instances: Sequence[Instance], errors: list[AzureError]
) -> list[FailoverGroup]:
    """Return the groups in these instances' places. A failed read is added to `errors`."""
    by_place = {(instance.resource_group, instance.location): instance for instance in instances}
    listings = await each(partial(_list_groups_at, ctx, errors), by_place.values())
    return [view for views in listings for view in views]


async def _list_groups_at(
    ctx: StepContext, errors: list[AzureError], instance: Instance
) -> Sequence[FailoverGroup]:
    try:
        return await ctx.cloud.sql.failover_groups([instance])
    except AzureError as error:
        errors.append(error)
        return ()
