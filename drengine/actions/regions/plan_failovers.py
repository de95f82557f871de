"""Find the failover groups that a person has chosen for a planned failover."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.permissions import check_permissions
from drengine.actions.shapes.groups import (
    CheckedFailover,
    GroupMember,
    PlannedFailovers,
    PlannedGroup,
)
from drengine.actions.shapes.region_facts import FailoverPermissions, GroupFailover
from drengine.actions.sql.fail_over import FAIL_OVER, describe_failover
from drengine.actions.sql.find_group import find_group, read_group_instance
from drengine.actions.sql.groups import describe_instance, describe_pair, make_names_unique
from drengine.common.azure_ids import group_of, region_key
from drengine.common.errors import InputError
from drengine.common.gather import each
from drengine.estate.azure_resources import FailoverGroup
from drengine.estate.consumers.key_validation import VALIDATE_ACTION
from drengine.runbook.types.catalogue import Needs, Parameter
from drengine.runbook.types.known_inputs import as_names

DISCOVERY: Final = "sqlmi.planned_failovers"


async def discover_failovers(ctx: StepContext) -> PlannedFailovers:
    """Find the named failover groups, and plan the failover of each, there and back.

    Raises:
        InputError: a group isn't found or has no instance in the region `to`, or none has to move.
    """
    views = await each(partial(find_group, ctx), as_names(ctx.values["groups"]))
    by_primary = {view.primary.lower(): view for view in views}  # one may be named twice
    groups = make_names_unique(await each(partial(_read_group, ctx), by_primary.values()))
    wanted = region_key(str(ctx.values.get("to") or ""))
    there: list[CheckedFailover] = []
    back: list[CheckedFailover] = []
    for group in groups:
        home, other = (region_key(member["location"]) for member in group["members"])
        if wanted not in ("", home, other):
            raise InputError(
                f"{group['name']} has no instance in {wanted}; nothing was sent",
                hint=f"Its instances are in {home} and {other}.",
            )
        if wanted != home:
            there.append({**group, "to": other, "data_loss": False, "checks_keys": True})
            back.append({**group, "to": home, "data_loss": False, "checks_keys": True})
    if not there:
        raise InputError(
            "no failover group has to move; nothing was sent",
            hint="Name a group whose primary isn't in the region of the input 'to' yet.",
        )
    return {"there": there, "back": back}


async def _read_group(ctx: StepContext, view: FailoverGroup) -> PlannedGroup:
    primary, secondary = await each(partial(_read_member, ctx), (view.primary, view.secondary))
    return describe_pair(view, primary, secondary)


async def _read_member(ctx: StepContext, instance_id: str) -> GroupMember:
    instance = await read_group_instance(ctx, instance_id)
    databases = await ctx.cloud.sql.databases(instance.id)
    return {
        **describe_instance(instance),
        "databases": [{"name": database.name, "status": database.status} for database in databases],
    }


async def observe_failovers(ctx: StepContext) -> list[GroupFailover]:
    """Return which groups fail over, from where to where."""
    return [*map(describe_failover, ctx.plan["failovers"]["there"])]


async def observe_failbacks(ctx: StepContext) -> list[GroupFailover]:
    """Return where a test returns each group to."""
    return [*map(describe_failover, ctx.plan["failovers"]["back"])]


async def observe_permissions(ctx: StepContext) -> FailoverPermissions:
    """Return what would keep this principal from validating the keys, or from failing over."""
    failovers = ctx.plan["failovers"]["there"]
    instances: Sequence[str] = [member["id"] for group in failovers for member in group["members"]]
    planned_only = FAIL_OVER.spec.permissions.instance_groups[:1]
    needed = dict.fromkeys(map(group_of, instances), planned_only)
    needed |= dict.fromkeys(instances, (VALIDATE_ACTION,))
    return {"access": await check_permissions(ctx, needed)}


FACTS: Final = (
    FactSpec("planned-failovers", observe_failovers, needs=Needs((DISCOVERY,))),
    FactSpec("planned-failbacks", observe_failbacks, needs=Needs((DISCOVERY,))),
    FactSpec("planned-failover-rights", observe_permissions, needs=Needs((DISCOVERY,))),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        DISCOVERY,
        discover_failovers,
        (
            Parameter("groups", "names or resource ids of failover groups", type="string_list"),
            Parameter("to", "the region of the new primaries", required=False, type="string"),
        ),
    ),
)
