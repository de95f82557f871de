"""Read SQL Managed Instances: their names, their roles in a failover group, and their keys."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from drengine.actions.action import (
    StepContext,
)
from drengine.azure.ports import Cloud
from drengine.errors import AzureError, GuardError
from drengine.model.catalogue import READ_ROLES
from drengine.model.cloud import (
    FailoverGroup,
    Instance,
    InstanceKey,
)
from drengine.shell import command

PRIMARY, SECONDARY = "Primary", "Secondary"
_ROLES: Final = (PRIMARY.lower(), SECONDARY.lower())
_NOT_FOUND: Final = 404
_NOT_TOLD: Final = frozenset({"", "InvalidResourceType"})
"""Codes of a 404 that say nothing of the instance: a page of something in between has none, and an
API version may not know the type."""


def short_name(instance: object) -> str:
    """Return the name in an instance's id."""
    return str(instance).rsplit("/", 1)[-1]


def is_among(instance: object, names: Iterable[object] | None) -> bool:
    """Tell whether people named an instance, by its name or its resource id, in any letter case."""
    named = {str(name).strip().lower() for name in names or ()}
    return not named.isdisjoint({str(instance).lower(), short_name(instance).lower()})


def as_instance(member: Mapping[str, Any]) -> Instance:
    """Return a group's member as the value that the port takes."""
    return Instance(
        id=str(member["id"]),
        name=str(member["name"]),
        resource_group=str(member["resource_group"]),
        location=str(member["location"]),
        state="",
        tier="",
        fqdn=str(member.get("fqdn", "")),
        principals=tuple(member.get("principals", ())),
    )


async def roles_now(ctx: StepContext, group: Mapping[str, Any]) -> dict[str, str]:
    """Return role -> instance id as the service says right now.

    Each region tells the roles of both. Where the first cannot be asked or knows nothing, the
    other one is: it may be the only one left. Right after a forced failover they may not agree;
    the first then counts, because nothing is lost by it: the keys are linked on both members
    before either protector is switched (G02).

    Raises:
        GuardError: the failover group is gone.
        AzureError: transient; no region can be asked.
    """
    members = group["members"]
    if not group.get("failover_group"):
        return {PRIMARY: str(members[0]["id"])}
    name = str(group["failover_group"]["name"]).lower()
    failure: AzureError | None = None
    for member in sorted(members, key=lambda m: str(m["location"])):
        try:
            groups = await ctx.cloud.sql.failover_groups([as_instance(member)])
        except AzureError as error:
            if not error.transient:
                raise
            failure = error
            continue
        for fog in groups:
            if fog.name.lower() == name:
                primary, secondary = _told(fog, member, members)
                return {PRIMARY: primary, SECONDARY: secondary}
    if failure is not None:
        raise failure
    raise GuardError(
        f"failover group {name} was there when the plan was made and is gone now",
        hint=command("Create it again as the inventory has it, then: drengine resume {}", ctx.root),
    )


async def instance_of(ctx: StepContext) -> str | None:
    """Return the instance that has the step's role now; None where the group has no such role."""
    return (await roles_for_writes(ctx, ctx.values["group"])).get(str(ctx.values["role"]))


async def roles_for_writes(ctx: StepContext, group: Mapping[str, Any]) -> dict[str, str]:
    """Return role -> instance id, as this run began with them where the group is gone meanwhile.

    A late heal costs the group, in the midst of the switch, too. Its members are then alone, and
    each is still to be switched.

    Raises:
        GuardError: the group is gone, and this run never read its roles.
    """
    try:
        return await roles_now(ctx, group)
    except GuardError:
        begun = ctx.first_outputs(READ_ROLES)
        known = {role: str(begun.get(role.lower()) or "") for role in (PRIMARY, SECONDARY)}
        if not set(known.values()) <= {str(member["id"]) for member in group["members"]}:
            raise
        return known


def _told(
    fog: FailoverGroup, member: Mapping[str, Any], members: Sequence[Mapping[str, Any]]
) -> tuple[str, str]:
    """Return (primary, secondary) as the region of a member tells them.

    The role is that of the region that was asked. Whether its view names the pair the same way
    round as the other region's does is not in any recorded response, so the role decides.
    """
    others = [str(m["id"]) for m in members if m is not member]
    pair = {fog.primary.lower(), fog.secondary.lower()}
    role = fog.role.lower()
    if pair != {str(m["id"]).lower() for m in members} or role not in _ROLES or len(others) != 1:
        return fog.primary, fog.secondary
    here = str(member["id"])
    return (here, others[0]) if role == PRIMARY.lower() else (others[0], here)


async def is_stopped_now(cloud: Cloud, instance_id: str) -> bool:
    """Return whether Azure shows an instance as stopped; false if it can't be read."""
    try:
        instance = await cloud.sql.get(instance_id)
    except AzureError:
        return False
    return instance is not None and instance.is_stopped


async def keys_if_there(cloud: Cloud, instance: str) -> Sequence[InstanceKey] | None:
    """Return the key rows of a listed instance, None where the service says that it is not there.

    One that is being created or deleted is listed and cannot be read: it uses no key.

    Raises:
        AzureError: it cannot be read for another reason, which may hide that it uses a key.
    """
    try:
        return await cloud.sql.keys(instance)
    except AzureError as error:
        if error.status == _NOT_FOUND and error.service_code not in _NOT_TOLD:
            return None
        raise
