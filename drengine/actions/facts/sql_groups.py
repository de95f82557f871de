"""Read the roles, protectors and keys of the managed instances that a step works on."""

from functools import partial
from typing import Any, Final, cast

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.key_use.instances import read_roles, roles_for_writes
from drengine.actions.lookup.target import is_elsewhere
from drengine.actions.shapes.groups import PlannedGroup
from drengine.common.errors import GuardError, InputError
from drengine.common.gather import each, gather
from drengine.runbook.types.catalogue import Needs


async def observe_group_state(ctx: StepContext) -> dict[str, Any]:
    """Return the state, identities and running operations of the group's instances."""
    return {"members": await each(partial(_instance_state, ctx), _member_ids(ctx))}


async def _instance_state(ctx: StepContext, instance: str) -> dict[str, Any]:
    """Return an instance's state, identities and running operations (`busy`).

    The state is "gone" if the instance doesn't exist.
    """
    live = await ctx.cloud.sql.get(instance)
    # Azure doesn't list the operations of a stopped instance.
    busy = () if live and live.is_stopped else await ctx.cloud.sql.busy(instance)
    return {
        "id": instance,
        "state": live.state if live else "gone",
        "principals": list(live.principals) if live else [],
        "busy": sorted(busy),
    }


async def observe_group_keys(ctx: StepContext) -> dict[str, Any]:
    """Return the failover role, protector and linked keys of each instance of the step's group.

    The roles are empty if the failover group no longer exists. `elsewhere` marks a protector that
    is on neither the target nor the lost HSM.
    """
    group = _step_group(ctx)
    roles, members = await gather(
        _roles_if_any(ctx, group), each(partial(_instance_keys, ctx), _member_ids(ctx))
    )
    role_by_id = {instance.lower(): role for role, instance in roles.items()}
    for member in members:
        member["role"] = role_by_id.get(str(member["id"]).lower(), "")
        member["elsewhere"] = is_elsewhere(ctx, member["protector"]["uri"])
    return {
        "name": group["name"],
        "target_host": ctx.target.host,
        "members": sorted(members, key=lambda member: str(member["id"])),
    }


async def _instance_keys(ctx: StepContext, instance: str) -> dict[str, Any]:
    """Return an instance's protector, and its linked keys as sorted [name, URI, thumbprint]."""
    sql = ctx.cloud.sql
    keys, protector = await gather(sql.keys(instance), sql.protector(instance))
    protector = protector.with_row(keys)
    return {
        "id": instance,
        "keys": sorted([key.name, key.uri, key.thumbprint] for key in keys),
        "protector": protector.to_json(),
    }


def _step_group(ctx: StepContext) -> PlannedGroup:
    """Return the managed instances that a step works on, as a group with `name` and `members`.

    They come from the input or parameter `group`. During planning a step has no values, so the
    group of the plan's discovery `pair` is used.
    """
    group: PlannedGroup | None = ctx.inputs.get("group") or ctx.values.get("group")
    if group:
        return group
    pair = ctx.plan.get("pair")
    if not pair:
        raise InputError(
            "this step reads a group of instances, but was given none; nothing was sent for it",
            hint="Plan again with a runbook that passes `group` to the step.",
        )
    # The facts read only the members that the group of a vault pair has, too.
    return cast("PlannedGroup", pair["group"])


def _member_ids(ctx: StepContext) -> list[str]:
    return [str(member["id"]) for member in _step_group(ctx)["members"]]


async def _roles_if_any(ctx: StepContext, group: PlannedGroup) -> dict[str, str]:
    """Return role -> instance id for a failover group; empty if the group no longer exists.

    Azure removes it if key access is restored after the auto-heal deadline (rule T02). Steps that
    write in the order of the roles are guarded by rule G01, which doesn't accept a missing group.
    """
    try:
        return await read_roles(ctx, group)
    except GuardError:
        return {}


async def observe_roles(ctx: StepContext) -> dict[str, str]:
    """Return "Primary" and "Secondary" -> instance id, for the step's group.

    A standalone instance is the primary. If the failover group no longer exists, these are the
    roles that the run read first.

    Raises:
        GuardError: the failover group no longer exists, and this run never read its roles.
    """
    return await roles_for_writes(ctx, _step_group(ctx))


FACTS: Final = (
    FactSpec(
        "group-keys",
        observe_group_keys,
        needs=Needs(("target_hsm",), at_times=("source_hsm",)),
        reads=("group", "keyvault.pair"),
    ),
    FactSpec("group-state", observe_group_state, reads=("group", "keyvault.pair")),
    FactSpec("roles", observe_roles, reads=("group", "keyvault.pair")),
)
