"""Compare the automatic rotation of TDE protectors with the inventory, and turn it on again.

A switch to another HSM turns the rotation off.
The request is the same as the one that changes the protector. So it always names the protector that
the instance has at that moment, and is sent only if that key is on the serving HSM.

Source: "Rotate the Transparent data encryption (TDE) protector". In a failover group, the secondary
must have the primary's key under the same URI, and an instance follows the key's newest version.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import PRIMARY, short_name
from drengine.actions.lookup.target import key_parts
from drengine.actions.sql.compare_settings import (
    INSTANCES,
    TEAM,
    of_each_instance,
    recorded_groups,
    recorded_instances,
)
from drengine.actions.sql.lost_copies import link_command
from drengine.errors import AzureError
from drengine.model.cloud import FailoverGroup, Operation, Protector
from drengine.model.gather import gather
from drengine.model.ids import group_of, is_same_id
from drengine.model.inventory import InstanceEntry
from drengine.model.resources import Change, Next
from drengine.shell import command

PROTECTOR_PATH: Final = "/encryptionProtector/current"
_Obstacle = tuple[Next, str]


async def protector_changes(ctx: StepContext) -> list[Change]:
    """Compare each protector that rotated automatically before the loss with its state now.

    The change of a primary is `LATER` until its secondary rotates again.
    """
    return await of_each_instance(ctx, "automatic rotation", _compare_rotation)


def _had_auto_rotation(ctx: StepContext, recorded: InstanceEntry) -> bool:
    """Whether the inventory shows a protector that rotated automatically on the lost HSM.

    No recovery changes a protector that is on another HSM.
    """
    protector = recorded.get("protector")
    return (
        isinstance(protector, dict)
        and protector.get("auto_rotation") is True
        and ctx.source.holds(str(protector.get("uri")))
    )


async def _compare_rotation(ctx: StepContext, recorded: InstanceEntry) -> list[Change]:
    """Return the change that turns an instance's automatic rotation on; empty if it had none."""
    if not _had_auto_rotation(ctx, recorded):
        return []
    instance = str(recorded["id"])
    protector = await ctx.cloud.sql.protector(instance)
    title = f"automatic rotation of the TDE protector of {short_name(instance)}"
    permissions = ((instance, f"{INSTANCES}/encryptionProtector/write"),)
    change = Change(instance + PROTECTOR_PATH, title, TEAM, Next.NOTHING, permissions=permissions)
    if not ctx.target.holds(protector.uri):
        if await ctx.cloud.sql.inaccessible(instance):
            # SQL may refuse to switch a secondary until its lost copies are dropped.
            return [replace(change, next=Next.LATER, title=f"{title}, after reseeding")]
        why = f"its protector {protector.key_name} is not on {ctx.target.name}"
        return [replace(change, next=Next.PEOPLE, why=why)]
    if protector.auto_rotation:
        return [change]
    if newest := await _find_newer_version(ctx, protector):
        why = f"this also changes the protector to the key's newest version, {newest}"
        kid = f"{protector.uri.rstrip('/').rpartition('/')[0]}/{newest}"
        links = [link_command(member, kid) for member in group_members(ctx, instance)]
        return [
            replace(
                change,
                next=Next.PEOPLE,
                why=why,
                commands=(*links, set_protector_command(instance, kid)),
            )
        ]
    obstacle = await _find_rotation_obstacle(ctx, instance, protector)
    state, why = obstacle or (Next.PUT, "")
    change = replace(change, next=state, commands=(set_protector_command(instance, protector.uri),))
    if state is Next.PEOPLE:
        links = [
            link_command(member, protector.uri) for member in group_members(ctx, instance)[:-1]
        ]
        return [replace(change, why=why, commands=(*links, *change.commands))]
    if why:
        title = f"{title}, {why}"
    return [replace(change, title=title, body=_rotation_body(protector))]


def group_members(ctx: StepContext, instance: str) -> list[str]:
    """Return the recorded partner of an instance, if it has one, and then the instance."""
    groups = recorded_groups(ctx, instance)
    members = {
        str(group.get(role)).lower() for group in groups for role in ("primary", "secondary")
    }
    recorded_ids = [str(recorded["id"]) for recorded in recorded_instances(ctx)]
    partners = [other for other in recorded_ids if other.lower() in members and other != instance]
    return [*partners, instance]


async def _find_newer_version(ctx: StepContext, protector: Protector) -> str:
    """Return the version that rotation would switch to; empty if the protector is the newest."""
    name, version = key_parts(protector.uri)
    try:
        newest = await ctx.cloud.hsm(ctx.target.uri).newest(name) if version else None
    except AzureError:
        return ""  # the firewall may be closed by now, and the request itself changes no key
    return newest.version if newest and newest.version.lower() != version.lower() else ""


async def _find_rotation_obstacle(
    ctx: StepContext, instance: str, protector: Protector
) -> _Obstacle | None:
    """Return what to do instead of turning on the rotation now, and why; None if it can be done."""
    sql = ctx.cloud.sql
    live, busy, inaccessible = await gather(
        sql.get(instance), sql.busy(instance), sql.inaccessible(instance)
    )
    if any("encryptionprotector" in operation.lower() for operation in busy):
        return Next.WAIT, ""
    if inaccessible:
        return Next.LATER, "once its databases are online"
    groups = await sql.failover_groups([live]) if live else ()
    group = _find_group_with(groups, instance)
    if group is None:
        if recorded_groups(ctx, instance):
            return Next.LATER, "once its failover group exists again"
        return None
    if group.state.upper() == "SEEDING":
        return Next.LATER, "once its secondary is seeded"
    if group.role != PRIMARY:
        return None
    partner = group.secondary if is_same_id(group.primary, instance) else group.primary
    return await _find_secondary_obstacle(ctx, partner, protector)


def _find_group_with(groups: Sequence[FailoverGroup], instance: str) -> FailoverGroup | None:
    """Return the failover group that an instance is a member of; None if there is none."""
    for group in groups:
        if instance.lower() in (group.primary.lower(), group.secondary.lower()):
            return group
    return None


async def _find_secondary_obstacle(
    ctx: StepContext, secondary: str, protector: Protector
) -> _Obstacle | None:
    """Return what the secondary needs before its primary may rotate; None if it is ready."""
    sql, name = ctx.cloud.sql, short_name(secondary)
    keys, secondary_protector, inaccessible = await gather(
        sql.keys(secondary), sql.protector(secondary), sql.inaccessible(secondary)
    )
    if inaccessible:
        return Next.LATER, f"once {name} is reseeded"
    if protector.uri.lower() not in {key.uri.lower() for key in keys}:
        return Next.PEOPLE, f"its secondary {name} doesn't have the key {protector.uri}"
    entries = (entry for entry in recorded_instances(ctx) if is_same_id(entry["id"], secondary))
    if not secondary_protector.auto_rotation and any(
        _had_auto_rotation(ctx, entry) for entry in entries
    ):
        return Next.LATER, f"after its secondary {name}"
    return None


def _rotation_body(protector: Protector) -> dict[str, Any]:
    """Return the request body that keeps a protector and turns on its automatic rotation."""
    same_key = {"serverKeyName": protector.key_name, "serverKeyType": "AzureKeyVault"}
    return {"properties": {**same_key, "autoRotationEnabled": True}}


def set_protector_command(instance: str, kid: str, *, rotates: bool = True) -> str:
    """Return the az command that sets the TDE protector of an instance."""
    text = "az sql mi tde-key set -g {} --mi {} -t AzureKeyVault -k {}"
    if rotates:
        text += " --auto-rotation-enabled true"
    return command(text, group_of(instance), short_name(instance), kid)


async def send_protector(ctx: StepContext, request: Mapping[str, Any]) -> Operation | None:
    """Turn on the automatic rotation of a protector. Return None if it is already on.

    Raises:
        AzureError: the protector has changed since the request was recorded.
    """
    protector = await ctx.cloud.sql.protector(request["id"].removesuffix(PROTECTOR_PATH))
    if not ctx.target.holds(protector.uri) or request["body"] != _rotation_body(protector):
        raise AzureError(
            f"its protector has just changed to {protector.key_name}; nothing was sent",
            hint="Check who changed it, then plan again.",
        )
    if protector.auto_rotation:
        return None
    return await ctx.cloud.resources.put_resource(request["id"], request["body"])
