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
_TIMEOUT_SECONDS: Final = 5.0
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
    # The steps up to and including the last restore run with the roles that the target has now.
    restore_ends = (number for number, spec in enumerate(on_target, 1) if _restores(spec))
    split = max(restore_ends, default=len(on_target))
    before_restore = _data_actions(on_target[:split])
    after_restore = _data_actions(on_target[split:])
    if after_restore and "roleAssignments/write/action" in before_restore:
        before_restore.discard("keys/read/action")  # the run grants it to itself
    checks = [_check_container(ctx)]
    if on_source:  # the run takes the backup itself, so it has the roles that the source has now
        checks.append(_check_hsm_roles(ctx, "source_hsm", _data_actions(on_source) | after_restore))
    elif after_restore:
        checks.append(_check_recorded_roles(ctx, after_restore))
    if before_restore and not any("target_hsm" in spec.creates for spec in ctx.planned_actions()):
        checks.append(_check_hsm_roles(ctx, "target_hsm", before_restore))
    return [
        finding
        for findings in await gather(*map(_findings_or_none, checks))
        for finding in findings
    ]


def _hsm_inputs(spec: ActionSpec) -> set[str]:
    """Return which of the inputs `source_hsm` and `target_hsm` an action needs."""
    return {"source_hsm", "target_hsm"} & {*spec.needs.always, *spec.needs.at_times}


def _restores(spec: ActionSpec) -> bool:
    return "restore/start/action" in spec.permissions.inside_hsm


def _data_actions(specs: Iterable[ActionSpec]) -> set[str]:
    """Return the data actions of some steps, except those that are only needed for deleted keys."""
    declared = {action for spec in specs for action in spec.permissions.inside_hsm}
    return {action for action in declared if not action.startswith("keys/deletedKeys/")}


async def _findings_or_none(check: Awaitable[list[Finding]]) -> list[Finding]:
    """Return the findings of a check; empty if it fails or times out."""
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            return await check
    except (DrError, TimeoutError):
        return []


async def _check_hsm_roles(ctx: StepContext, input_name: str, actions: set[str]) -> list[Finding]:
    """Warn of missing `actions` in the HSM that an input names.

    The HSM's own role assignments decide. For a deleted target, those in the inventory do.
    """
    hsm = find_named(await ctx.cloud.hsms.all(), str(ctx.inputs.get(input_name) or ""))
    if hsm is None:
        is_deleted = input_name == "target_hsm" and "deleted" in ctx.plan
        return await _check_recorded_roles(ctx, actions) if is_deleted else []
    try:
        assignments = await ctx.cloud.hsm(hsm.uri).role_assignments()
    except NotAuthorized as error:
        # A firewall responds with 403, too, but it names no action.
        if _READ_ROLES.lower() not in error.message.lower():
            return []
        # No role of this principal lists roles, so it has none of the built-in ones that do.
        other_roles = (
            role_actions for _, role_actions in BUILT_IN.values() if _READ_ROLES not in role_actions
        )
        lacking = actions.difference(*other_roles)
        if not lacking:
            return []
        who = f"principal {ctx.where.principal} may not do {_PREFIX}{_READ_ROLES} in {hsm.name}"
        text = f"{who}, so it has no built-in role that allows {', '.join(sorted(lacking))}"
        return [warn(_RULE, text, _grant_advice(ctx, hsm.name, lacking))]
    roles = [
        (assignment.principal, assignment.role, assignment.scope) for assignment in assignments
    ]
    allowed = await _allowed_actions(ctx, roles)
    # The list was just read. If no role in it allows that, the token lacks a group that does.
    if allowed is None or _READ_ROLES not in allowed:
        return []
    return _warn_if_missing(ctx, actions - allowed, hsm.name)


async def _check_recorded_roles(ctx: StepContext, actions: set[str]) -> list[Finding]:
    """Warn of the `actions` that the role assignments in the inventory don't allow."""
    recorded = inventory_if_any(ctx).get("roles")
    if not recorded:
        return []
    roles = [(role["principal"], role["role"], role["scope"]) for role in recorded]
    allowed = await _allowed_actions(ctx, roles)
    if allowed is None:
        return []
    return _warn_if_missing(ctx, actions - allowed, ctx.target.name, "by the inventory, ")


async def _allowed_actions(ctx: StepContext, roles: Sequence[_Role]) -> set[str] | None:
    """Return what this principal and its groups may do with all keys; None if that isn't known."""
    groups = await observe_groups(ctx)
    if groups is None:
        return None
    ids = {ctx.where.principal.lower(), *groups}
    allowed: set[str] = set()
    for principal, role, scope in roles:
        if principal.lower() not in ids or scope.lower() not in ("/", "/keys"):
            continue
        if role.lower() not in BUILT_IN:  # a custom role may allow anything
            return None
        allowed |= BUILT_IN[role.lower()][1]
    return allowed


def _warn_if_missing(
    ctx: StepContext, lacking: set[str], hsm: str, prefix: str = ""
) -> list[Finding]:
    if not lacking:
        return []
    names = ", ".join(sorted(lacking))
    text = f"principal {ctx.where.principal} has no role for all keys in {hsm} that allows {names}"
    return [warn(_RULE, prefix + text, _grant_advice(ctx, hsm, lacking)).refusing(Refusal.POSSIBLE)]


def _grant_advice(ctx: StepContext, hsm: str, lacking: set[str]) -> str:
    grant = "az keyvault role assignment create --hsm-name {} --scope / --role {}"
    commands = (
        command(f"{grant} --assignee-object-id {{}}", hsm, role, ctx.where.principal)
        for role in roles_for(lacking)
    )
    return f"An administrator of the HSM can grant it: {' && '.join(commands)}"


async def _check_container(ctx: StepContext) -> list[Finding]:
    """Warn if this principal may not list the backup container.

    The container is listed as the steps will list it. Unlike a check of roles, that also covers the
    conditions of role assignments.
    """
    if not any(_READ_BLOBS in spec.permissions.other for spec in ctx.planned_actions()):
        return []
    recorded = [backup.get("container") for backup in inventory_if_any(ctx).get("backups") or ()]
    url = str(ctx.inputs.get("container_url") or next(filter(None, recorded[::-1]), ""))
    if not url or ctx.inputs.get("storage_sas"):  # a SAS needs no role, and rule H05 tries it
        return []
    prefix = folder_prefix(str(ctx.inputs.get("source_hsm") or ctx.inputs.get("target_hsm")))
    try:
        await ctx.cloud.storage.list_folders(StorageTarget(url.rstrip("/")), prefix)
    except NotAuthorized as error:
        if error.service_code == "AuthorizationPermissionMismatch":
            text = f"principal {ctx.where.principal} may not do {_READ_BLOBS} on {url}"
            return [warn(_RULE, text, "The role Storage Blob Data Reader allows it.")]
    return []
