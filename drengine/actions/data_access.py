"""Find the permissions that a run lacks inside HSMs and on the container of the backups.

Nothing is guessed. There is no finding where the roles can't be read, where the principal has a
custom role, or where its token doesn't list its groups.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.permissions import observe_groups
from drengine.errors import DrError, NotAuthorized
from drengine.model.backup_folders import folder_prefix
from drengine.model.catalogue import ActionSpec
from drengine.model.cloud import StorageTarget, find_named
from drengine.model.findings import Finding, Refusal, warn
from drengine.model.gather import gather
from drengine.model.hsm_roles import BUILT_IN, roles_for
from drengine.shell import command

_RULE: Final = "rights"
_PREFIX: Final = "Microsoft.KeyVault/managedHsm/"
_READ_BLOBS: Final = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs/read"
_READ_ROLES: Final = "roleAssignments/read/action"
_PATIENCE_SECONDS: Final = 5.0
"""The HSM or the storage may be in a lost region, and a warning must not delay the plan."""

_Role = tuple[str, str, str]
"""Principal, role and scope."""


async def access_findings(ctx: StepContext) -> list[Finding]:
    """Return a warning for each data action that the planned steps need and this principal lacks.

    A restore replaces the target's roles, so the steps after it are judged by those of the backup.
    """
    specs = [spec for spec in ctx.planned_actions() if spec.permissions.inside_hsm]
    on_source = [spec for spec in specs if _hsm_inputs(spec) == {"source_hsm"}]
    on_target = [spec for spec in specs if "target_hsm" in _hsm_inputs(spec)]
    restores = (at + 1 for at, spec in enumerate(on_target) if _restores(spec))
    split = max(restores, default=len(on_target))
    before, after = _actions(on_target[:split]), _actions(on_target[split:])
    if after and "roleAssignments/write/action" in before:
        before.discard("keys/read/action")  # the run grants it to itself
    checks = [_on_container(ctx)]
    if on_source:  # the run takes the backup itself, so it has the roles that the source has now
        checks.append(_in_hsm(ctx, "source_hsm", _actions(on_source) | after))
    elif after:
        checks.append(_by_inventory(ctx, after))
    if before and not any("target_hsm" in spec.creates for spec in ctx.planned_actions()):
        checks.append(_in_hsm(ctx, "target_hsm", before))
    return [one for found in await gather(*map(_if_known, checks)) for one in found]


def _hsm_inputs(spec: ActionSpec) -> set[str]:
    return {"source_hsm", "target_hsm"} & {*spec.needs.always, *spec.needs.at_times}


def _restores(spec: ActionSpec) -> bool:
    return "restore/start/action" in spec.permissions.inside_hsm


def _actions(specs: Iterable[ActionSpec]) -> set[str]:
    """Return the data actions of some steps, except those that only a deleted key calls for."""
    declared = {action for spec in specs for action in spec.permissions.inside_hsm}
    return {action for action in declared if not action.startswith("keys/deletedKeys/")}


async def _if_known(check: Awaitable[list[Finding]]) -> list[Finding]:
    try:
        async with asyncio.timeout(_PATIENCE_SECONDS):
            return await check
    except (DrError, TimeoutError):
        return []


async def _in_hsm(ctx: StepContext, which: str, actions: set[str]) -> list[Finding]:
    """Judge by the roles that an HSM lists; by the inventory if it is deleted."""
    hsm = find_named(await ctx.cloud.hsms.all(), str(ctx.inputs.get(which) or ""))
    if hsm is None:
        is_deleted = which == "target_hsm" and "deleted" in ctx.plan
        return await _by_inventory(ctx, actions) if is_deleted else []
    try:
        listed = await ctx.cloud.hsm(hsm.uri).role_assignments()
    except NotAuthorized as error:
        # A firewall responds with 403, too, but it names no action.
        if _READ_ROLES.lower() not in error.message.lower():
            return []
        # No role of this principal lists roles, so it has none of the built-in ones that do.
        others = (allows for _, allows in BUILT_IN.values() if _READ_ROLES not in allows)
        if not (lacking := actions.difference(*others)):
            return []
        who = f"principal {ctx.where.principal} may not do {_PREFIX}{_READ_ROLES} in {hsm.name}"
        text = f"{who}, so it has no built-in role that allows {', '.join(sorted(lacking))}"
        return [warn(_RULE, text, _grant(ctx, hsm.name, lacking))]
    roles = [(one.principal, one.role, one.scope) for one in listed]
    allowed = await _allowed(ctx, roles)
    # The list was just read. If no role in it allows that, the token lacks a group that does.
    if allowed is None or _READ_ROLES not in allowed:
        return []
    return _warning(ctx, actions - allowed, hsm.name)


async def _by_inventory(ctx: StepContext, actions: set[str]) -> list[Finding]:
    recorded = inventory_if_any(ctx).get("roles")
    if not recorded:
        return []
    allowed = await _allowed(ctx, [(r["principal"], r["role"], r["scope"]) for r in recorded])
    if allowed is None:
        return []
    return _warning(ctx, actions - allowed, ctx.target.name, "by the inventory, ")


async def _allowed(ctx: StepContext, roles: Sequence[_Role]) -> set[str] | None:
    """Return what this principal and its groups may do with all keys; None if that isn't known."""
    groups = await observe_groups(ctx)
    if groups is None:
        return None
    ids, allowed = {ctx.where.principal.lower(), *groups}, set[str]()
    for principal, role, scope in roles:
        if principal.lower() not in ids or scope.lower() not in ("/", "/keys"):
            continue
        if role.lower() not in BUILT_IN:
            return None
        allowed |= BUILT_IN[role.lower()][1]
    return allowed


def _warning(ctx: StepContext, lacking: set[str], hsm: str, lead: str = "") -> list[Finding]:
    if not lacking:
        return []
    names = ", ".join(sorted(lacking))
    text = f"principal {ctx.where.principal} has no role for all keys in {hsm} that allows {names}"
    return [warn(_RULE, lead + text, _grant(ctx, hsm, lacking)).refusing(Refusal.POSSIBLE)]


def _grant(ctx: StepContext, hsm: str, lacking: set[str]) -> str:
    grant = "az keyvault role assignment create --hsm-name {} --scope / --role {}"
    commands = (
        command(f"{grant} --assignee-object-id {{}}", hsm, role, ctx.where.principal)
        for role in roles_for(lacking)
    )
    return f"An administrator of the HSM can grant it: {' && '.join(commands)}"


async def _on_container(ctx: StepContext) -> list[Finding]:
    """List the container as the steps will. Unlike a list of roles, that covers conditions."""
    if not any(_READ_BLOBS in spec.permissions.other for spec in ctx.planned_actions()):
        return []
    recorded = [one.get("container") for one in inventory_if_any(ctx).get("backups") or ()]
    url = str(ctx.inputs.get("container_url") or next(filter(None, recorded[::-1]), ""))
    if not url or ctx.inputs.get("storage_sas"):  # a SAS lists by itself: rule H05 tries it
        return []
    prefix = folder_prefix(str(ctx.inputs.get("source_hsm") or ctx.inputs.get("target_hsm")))
    try:
        await ctx.cloud.storage.list_folders(StorageTarget(url.rstrip("/")), prefix)
    except NotAuthorized as error:
        if error.service_code == "AuthorizationPermissionMismatch":
            text = f"principal {ctx.where.principal} may not do {_READ_BLOBS} on {url}"
            return [warn(_RULE, text, "The role Storage Blob Data Reader allows it.")]
    return []
