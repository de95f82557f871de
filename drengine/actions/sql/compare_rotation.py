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
    """Return the protectors that rotated automatically. A primary is `LATER` than its secondary."""
    return await of_each_instance(ctx, "automatic rotation", _compare)


def _rotated(ctx: StepContext, recorded: InstanceEntry) -> bool:
    """Whether it followed a key of the lost HSM; no recovery touches another protector."""
    protector = recorded.get("protector")
    return (
        isinstance(protector, dict)
        and protector.get("auto_rotation") is True
        and ctx.source.holds(str(protector.get("uri")))
    )


async def _compare(ctx: StepContext, recorded: InstanceEntry) -> list[Change]:
    if not _rotated(ctx, recorded):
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
    if newest := await _newer_version(ctx, protector):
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
    state, why = await _obstacle(ctx, instance, protector) or (Next.PUT, "")
    change = replace(change, next=state, commands=(set_protector_command(instance, protector.uri),))
    if state is Next.PEOPLE:
        links = [
            link_command(member, protector.uri) for member in group_members(ctx, instance)[:-1]
        ]
        return [replace(change, why=why, commands=(*links, *change.commands))]
    return [replace(change, title=f"{title}, {why}" if why else title, body=_body(protector))]


def group_members(ctx: StepContext, instance: str) -> list[str]:
    """Return the recorded partner of an instance, if it has one, and then the instance."""
    groups = recorded_groups(ctx, instance)
    pair = {str(one.get(role)).lower() for one in groups for role in ("primary", "secondary")}
    known = (str(one["id"]) for one in recorded_instances(ctx))
    return [*(one for one in known if one.lower() in pair and one != instance), instance]


async def _newer_version(ctx: StepContext, protector: Protector) -> str:
    """Return the version that rotation would switch to; empty if the protector is the newest."""
    name, version = key_parts(protector.uri)
    try:
        newest = await ctx.cloud.hsm(ctx.target.uri).newest(name) if version else None
    except AzureError:
        return ""  # the firewall may be closed by now, and the request itself changes no key
    return newest.version if newest and newest.version.lower() != version.lower() else ""


async def _obstacle(ctx: StepContext, instance: str, protector: Protector) -> _Obstacle | None:
    """Return why the request can't be sent now."""
    sql = ctx.cloud.sql
    live, busy, inaccessible = await gather(
        sql.get(instance), sql.busy(instance), sql.inaccessible(instance)
    )
    if any("encryptionprotector" in operation.lower() for operation in busy):
        return Next.WAIT, ""
    if inaccessible:
        return Next.LATER, "once its databases are online"
    groups = await sql.failover_groups([live]) if live else ()
    if (group := _group_of(groups, instance)) is None:
        had_group = bool(recorded_groups(ctx, instance))
        return (Next.LATER, "once its failover group exists again") if had_group else None
    if group.state.upper() == "SEEDING":
        return Next.LATER, "once its secondary is seeded"
    if group.role != PRIMARY:
        return None
    partner = group.secondary if is_same_id(group.primary, instance) else group.primary
    return await _of_secondary(ctx, partner, protector)


def _group_of(groups: Sequence[FailoverGroup], instance: str) -> FailoverGroup | None:
    pairs = ((one, (one.primary.lower(), one.secondary.lower())) for one in groups)
    return next((one for one, pair in pairs if instance.lower() in pair), None)


async def _of_secondary(ctx: StepContext, secondary: str, protector: Protector) -> _Obstacle | None:
    """Return what the secondary needs before its primary may rotate."""
    sql, name = ctx.cloud.sql, short_name(secondary)
    keys, own, inaccessible = await gather(
        sql.keys(secondary), sql.protector(secondary), sql.inaccessible(secondary)
    )
    if inaccessible:
        return Next.LATER, f"once {name} is reseeded"
    if protector.uri.lower() not in {key.uri.lower() for key in keys}:
        return Next.PEOPLE, f"its secondary {name} doesn't have the key {protector.uri}"
    recorded = (one for one in recorded_instances(ctx) if is_same_id(one["id"], secondary))
    if not own.auto_rotation and any(_rotated(ctx, one) for one in recorded):
        return Next.LATER, f"after its secondary {name}"
    return None


def _body(protector: Protector) -> dict[str, Any]:
    own = {"serverKeyName": protector.key_name, "serverKeyType": "AzureKeyVault"}
    return {"properties": {**own, "autoRotationEnabled": True}}


def set_protector_command(instance: str, kid: str, *, rotates: bool = True) -> str:
    """Return the az command that sets the TDE protector of an instance."""
    text = "az sql mi tde-key set -g {} --mi {} -t AzureKeyVault -k {}"
    text += " --auto-rotation-enabled true" if rotates else ""
    return command(text, group_of(instance), short_name(instance), kid)


async def send_protector(ctx: StepContext, request: Mapping[str, Any]) -> Operation | None:
    """Send the request, unless it would change the protector.

    Raises:
        AzureError: the protector has changed since the request was recorded.
    """
    now = await ctx.cloud.sql.protector(request["id"].removesuffix(PROTECTOR_PATH))
    if not ctx.target.holds(now.uri) or request["body"] != _body(now):
        raise AzureError(
            f"its protector has just changed to {now.key_name}; nothing was sent",
            hint="Check who changed it, then plan again.",
        )
    if now.auto_rotation:
        return None
    return await ctx.cloud.resources.put_resource(request["id"], request["body"])
