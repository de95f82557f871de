"""Find out what the HSM lacks for an instance whose revalidation has failed.

A restore returns keys and role assignments to their state at the backup. An instance that was
added since then has no role, and an instance whose key was rotated since then has no key.
"""

from __future__ import annotations

from dataclasses import dataclass

from drengine.actions.action import StepContext
from drengine.actions.hsm.grants import grant_command, had_group_role, lacking_roles
from drengine.actions.key_use.instances import short_name
from drengine.actions.lookup.target import key_parts, keys_of
from drengine.actions.lookup.target_keys import NOT_THERE, TargetKeys
from drengine.errors import AzureError
from drengine.model.addresses import NamedHsm


@dataclass(frozen=True, slots=True)
class MissingAccess:
    """Why an instance can't use its key, and the lines that say what to do about it."""

    cause: str
    hint: str


async def find_missing_access(ctx: StepContext, instance: str) -> MissingAccess | None:
    """Return the key version or role that an instance lacks; None if no such lack is found.

    A restore returns keys and role assignments to their state at the backup. An instance that was
    added since then has no role, and an instance whose key was rotated since then has no key.
    """
    hsm = NamedHsm(str(ctx.inputs.get("target_hsm")), ctx.where.hsm_suffix)
    try:
        key_uri = (await ctx.cloud.sql.protector(instance)).uri
    except AzureError:
        return None  # the revalidation's own error is still shown
    if not hsm.holds(key_uri):
        return None
    missing_version = await _find_missing_version(ctx, hsm, key_uri)
    return missing_version or await _find_missing_role(ctx, hsm, instance, key_uri)


async def _find_missing_version(
    ctx: StepContext, hsm: NamedHsm, key_uri: str
) -> MissingAccess | None:
    key, version = key_parts(key_uri)
    try:
        versions = await ctx.cloud.hsm(hsm.uri).versions(key)
    except AzureError:
        return None  # an administrator may read roles without being allowed to list keys
    keys = TargetKeys(hsm.host, ctx.now_ms, {key.lower(): versions})
    if keys.problem(key_uri) != NOT_THERE:
        return None
    # The secondary of a failover group holds copies of the same databases.
    names = " and ".join(short_name(member["id"]) for member in ctx.values["group"]["members"])
    cause = (
        f"the databases of {names} need the key version {key}/{version}, which {hsm.name} doesn't"
        " have. Unless another backup has that version, they are lost for good"
    )
    return MissingAccess(cause, keys.remedy(key_uri))


async def _find_missing_role(
    ctx: StepContext, hsm: NamedHsm, instance: str, key_uri: str
) -> MissingAccess | None:
    key, name = key_parts(key_uri)[0], short_name(instance)
    members = ctx.values["group"]["members"]
    keys = sorted({key, *keys_of(members)})
    try:
        assignments = await ctx.cloud.hsm(hsm.uri).role_assignments(*keys)
        live = await ctx.cloud.sql.get(instance)
    except AzureError:
        return None
    if live is None or not live.principals:
        return None
    principal = live.principals[0]
    scopes = lacking_roles(ctx, principal, key, members, assignments)
    if not scopes or had_group_role(ctx, principal, f"/keys/{key}", assignments):
        return None
    cause = f"the identity of {name} has no role assignment for the key {key} on {hsm.name}"
    why = f"if {name} may use this key; the role can take ten minutes to apply"
    grants = [f"{grant_command(hsm.name, principal, scope)}   # {why}" for scope in scopes]
    return MissingAccess(cause, "\n".join(grants))
