"""Give an HSM's administrator the key roles that the gate of a triage showed, and remove them.

The name of such an assignment marks it as temporary, so no other assignment is ever removed.
Source: PUT and DELETE {scope}/providers/Microsoft.Authorization/roleAssignments/{name}.
"""

from collections.abc import Iterable
from typing import Final

from drengine.actions.access.approved import stored_repairs
from drengine.actions.access.operator_roles import assign_command
from drengine.actions.action import (
    Absent,
    Action,
    Kept,
    Present,
    ProbeResult,
    StepContext,
    Verified,
)
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.storage import try_read
from drengine.actions.lookup.target import quick_spec
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import GuardError
from drengine.common.gather import send_each
from drengine.common.text import format_names
from drengine.estate.access.reading import key_name
from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.differences.fixes import removal_command
from drengine.estate.hsm.roles import BUILT_IN, CRYPTO_OFFICER, is_temporary, temporary_assignment
from drengine.runbook.types.catalogue import (
    ApprovalScope,
    Needs,
    Parameter,
    Permissions,
    RequestKind,
)
from drengine.runbook.types.findings import Findings, block, ok

_RULE: Final = "temporary-roles"


class GrantTemporaryRoles(Action):
    """Assign all roles at once. `sql.restore_access` waits until they work."""

    async def probe(self, ctx: StepContext) -> ProbeResult:
        absent = await _select_roles(ctx, are_listed=False)
        return Absent(f"not assigned: {name_roles(absent)}") if absent else Present({}, "assigned")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Record the assignments that are absent."""
        return {"absent": [role.to_json() for role in await _select_roles(ctx, are_listed=False)]}

    async def start(self, ctx: StepContext) -> JsonObject:
        roles = [RoleAssignment(**role) for role in ctx.before["absent"]]
        await send_each(ctx.cloud.hsm(ctx.target.uri).put_role_assignment, roles)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        if absent := await _select_roles(ctx, are_listed=False):
            return Verified((block(_RULE, f"not listed yet: {name_roles(absent)}"),))
        return Verified((ok(_RULE, f"assigned: {name_roles(planned_roles(ctx))}"),))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Report what the steps that remove the roles have left. They run before any undo."""
        left, why_unread = await try_read(_select_roles(ctx, are_listed=True))
        if left == []:
            return None
        return Kept(f"{why_unread or 'their removal failed'}. Remove them: {REMOVE.manual(ctx)}")

    async def undo(self, ctx: StepContext) -> JsonObject:
        return await REMOVE.start(ctx)

    async def verify_undone(self, ctx: StepContext) -> Findings:
        return (await REMOVE.verify(ctx)).findings

    def manual(self, ctx: StepContext) -> str:
        lines = (assign_command(ctx.target.name, [role]) for role in planned_roles(ctx))
        return "\n".join(lines) or "# the gate lists the roles"


class RemoveTemporaryRoles(Action):
    """Remove the roles after their last use, or before the run stops or is cancelled."""

    stays = "the roles remain removed"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Report `Absent` until a request was sent, because a list may lack a new assignment.

        Raises:
            GuardError: the HSM is lost. Waiting for it would delay its recovery.
        """
        if (await find_hsm(ctx, ctx.target.name)).live is None:
            text = f"{ctx.target.name} isn't listed, so its temporary roles can't be removed"
            raise GuardError(text, hint=f"Once it is recovered: {self.manual(ctx)}")
        is_unsent = planned_roles(ctx) and ctx.sends == ctx.refused
        if is_unsent or await _select_roles(ctx, are_listed=True):
            return Absent("the temporary roles aren't removed yet")
        return Present({}, "none is assigned")

    async def start(self, ctx: StepContext) -> JsonObject:
        await send_each(ctx.cloud.hsm(ctx.target.uri).delete_role_assignment, planned_roles(ctx))
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        if left := await _select_roles(ctx, are_listed=True):
            return Verified((block(_RULE, f"still listed: {name_roles(left)}", self.manual(ctx)),))
        return Verified((ok(_RULE, f"removed: {name_roles(planned_roles(ctx)) or 'none'}"),))

    def manual(self, ctx: StepContext) -> str:
        return "\n".join(removal_commands(ctx, planned_roles(ctx))) or "# the gate lists the roles"


def planned_roles(ctx: StepContext) -> list[RoleAssignment]:
    """Return the temporary roles that the gate showed; with `only_officer`, only those."""
    roles = [temporary_assignment(**row) for row in stored_repairs(ctx).get("operator_roles", ())]
    if ctx.values.get("only_officer"):
        return [role for role in roles if role.role == CRYPTO_OFFICER]
    return roles


async def _select_roles(ctx: StepContext, *, are_listed: bool) -> list[RoleAssignment]:
    """Return the step's roles that the HSM lists, or those that it doesn't."""
    roles = planned_roles(ctx)
    listed = await read_temporary_roles(ctx, (key_name(role.scope) for role in roles))
    names = {role.name.lower() for role in listed}
    return [role for role in roles if (role.name in names) is are_listed]


async def read_temporary_roles(ctx: StepContext, keys: Iterable[str]) -> list[RoleAssignment]:
    """Return everybody's temporary assignments on the whole HSM and on some keys."""
    listed = await ctx.cloud.hsm(ctx.target.uri).role_assignments(*sorted(set(keys) - {""}))
    return list(filter(is_temporary, listed))


async def find_leftovers(ctx: StepContext) -> list[RoleAssignment]:
    """Return the temporary roles that remain of the triage which a follow-up run continues."""
    recovery = ctx.plan.get("recovery")
    keys = recovery.get("temporary_role_keys") if recovery else None
    return await read_temporary_roles(ctx, keys) if keys else []


def name_roles(roles: Iterable[RoleAssignment]) -> str:
    """Return the names and scopes of assignments."""
    names = {role: name for role, (name, _) in BUILT_IN.items()}
    return format_names([f"{names.get(role.role, role.role)} on {role.scope}" for role in roles])


def removal_commands(ctx: StepContext, roles: Iterable[RoleAssignment]) -> list[str]:
    """Return the commands that remove assignments from the target."""
    hsm = ctx.target.name
    return [removal_command(hsm, role.scope, role.role, role.principal) for role in roles]


GRANT: Final = GrantTemporaryRoles(
    quick_spec(
        name="hsm.grant_temporary_roles",
        title="Give this account the approved key roles temporarily",
        approval_scope=ApprovalScope.ONE_OUTAGE,
        changes_roles=True,
        rest="PUT {scope}/providers/Microsoft.Authorization/roleAssignments/{guid}",
        shortest_ms=0,
        needs=Needs(("target_hsm",)),
        permissions=Permissions(
            inside_hsm=("roleAssignments/read/action", "roleAssignments/write/action")
        ),
    )
)

REMOVE: Final = RemoveTemporaryRoles(
    quick_spec(
        name="hsm.remove_temporary_roles",
        title="Remove this account's temporary key roles",
        parameters=(
            Parameter("only_officer", "true for Crypto Officer alone", required=False, type="bool"),
        ),
        removes=GRANT.spec.name,
        request_kind=RequestKind.PROTECTIVE,
        rest="DELETE {scope}/providers/Microsoft.Authorization/roleAssignments/{guid}",
        shortest_ms=0,
        needs=Needs(("target_hsm",)),
        permissions=Permissions(
            inside_hsm=("roleAssignments/read/action", "roleAssignments/delete/action")
        ),
    )
)

ACTIONS: Final = (GRANT, REMOVE)
