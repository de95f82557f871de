"""Grant roles on the target HSM: to the users of its keys, and to the operator."""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    Present,
    ProbeResult,
    StepContext,
    Verified,
)
from drengine.actions.hsm.entra_groups import (
    VALID,
    VALIDATION,
    poll_validation,
    possible_groups,
    start_validation,
    used_key,
    validation_for,
)
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import (
    keys_of,
    named_target,
    our_target,
    quick_spec,
)
from drengine.errors import GuardError, NotAuthorized
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Parameter, Permissions
from drengine.model.cloud import Operation, OperationStatus, RoleAssignment
from drengine.model.findings import block, counted, ok
from drengine.model.hsm_roles import CRYPTO_AUDITOR, CRYPTO_SERVICE_USER, CRYPTO_USER
from drengine.model.ids import is_same_id
from drengine.model.inventory import RoleEntry

MOST_ROLES: Final = 50
MOST_ROLES_OF_A_KEY: Final = 10
"""Role assignments that an HSM takes for itself and for a key. Source: its service limits."""

ROLE_SETTLE_MS: Final = 12 * 60_000
"""A new role counts after up to ten minutes; the last look must come later than that."""

_READERS: Final = (CRYPTO_AUDITOR, CRYPTO_USER)
_USERS: Final = (CRYPTO_SERVICE_USER, CRYPTO_USER)
_ALL_KEYS: Final = "/keys"
_PARTS: Final = ("name", "scope", "role", "principal")


class GrantIdentities(Action):
    """Give every instance's identity the right to wrap and unwrap with its keys on the target HSM.

    A full restore brings role assignments back; this closes what changed since. No one gets more
    than it had: one that had no right on all keys gets one on each key that its group uses.
    An instance that may have its role through a group first tries the key: if it can, it gets none.
    Sends one assignment at a time, under a name derived from what it grants.
    Source: PUT {scope}/providers/Microsoft.Authorization/roleAssignments/{name}; rule I03.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        missing = await self._missing(ctx)
        if not missing:
            return Present({}, "all granted")
        return Absent(f"no assignment for {missing[0][0]} at {missing[0][1]}")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Name the assignment that must be listed afterwards, or the validation before it."""
        if not (missing := await self._missing(ctx)):
            return {}
        if missing[0] not in _recorded(ctx, "validated"):
            assignments = await self._assignments(ctx)
            if validation := await validation_for(ctx, *missing[0], assignments):
                return {"validate": {**validation, "grant": list(missing[0])}}
        return {"grant": list(missing[0])}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        await named_target(ctx)
        if asked := ctx.before.get("validate"):
            return await start_validation(ctx, asked["instance"], asked["kid"])
        chosen = ctx.before.get("grant") or next(iter(await self._missing(ctx)), None)
        if not chosen:
            return {}
        principal, scope = map(str, chosen)
        seed = f"{ctx.target.uri}#{principal}" + (f"#{scope}" if scope != _ALL_KEYS else "")
        name = uuid.uuid5(uuid.NAMESPACE_URL, seed)
        grant = RoleAssignment(str(name), scope, CRYPTO_SERVICE_USER, principal)
        await ctx.cloud.hsm(ctx.target.uri).put_role_assignment(grant)
        return {}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        return await poll_validation(ctx, operation)

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        return {VALIDATION: status.result}

    async def verify(self, ctx: StepContext) -> Verified:
        """List assignments again; one that was made is waited for, and not made again."""
        missing, wanted = await self._missing(ctx), _grants(ctx)
        if missing and ctx.before.get("validate"):
            return _validated(ctx, missing)
        if not missing:
            who = counted(len(_principals(ctx)), "identity", "identities")
            return Verified((ok("I03", f"{who} may wrap and unwrap"),))
        # A list may show one that is new and still lack one that was in the last list.
        made = _recorded(ctx, "made")
        if sent := ctx.before.get("grant"):
            made.append(tuple(sent))
        if unseen := [grant for grant in made if grant in missing]:
            text = f"the role of {unseen[0][0]} at {unseen[0][1]} is not listed yet"
            return Verified((block("I03", text),), again_ms=5_000)
        found = ok("I03", f"{len(wanted) - len(missing)} of {len(wanted)} granted")
        return Verified((found,), {"made": [list(grant) for grant in made]}, more=True)

    async def _missing(self, ctx: StepContext) -> list[tuple[str, str]]:
        grants = [one for one in _grants(ctx) if one not in _recorded(ctx, "through_group")]
        assignments = await self._assignments(ctx)
        return [grant for grant in grants if not _may_use_keys(*grant, assignments)]

    async def _assignments(self, ctx: StepContext) -> Sequence[RoleAssignment]:
        keys = {scope.removeprefix("/keys/") for _, scope in _grants(ctx) if scope != _ALL_KEYS}
        return await ctx.cloud.hsm(ctx.target.uri).role_assignments(*sorted(keys))

    def manual(self, ctx: StepContext) -> str:
        name = ctx.target.name
        return "\n".join(grant_command(name, *grant) for grant in _grants(ctx))


def _recorded(ctx: StepContext, output: str) -> list[tuple[str, str]]:
    """Return the identities, each with a scope, that earlier requests of this step recorded."""
    return [(one, scope) for one, scope in ctx.outputs.get(ctx.step, {}).get(output) or ()]


def _validated(ctx: StepContext, missing: Sequence[tuple[str, str]]) -> Verified:
    """Record the result of a validation. If it failed, the next request grants the role."""
    principal, scope = grant = tuple(ctx.before["validate"]["grant"])
    result = ctx.outputs.get(ctx.step, {}).get(VALIDATION) or "no result"
    is_valid = result == VALID
    outputs: dict[str, Any] = {VALIDATION: ""}
    for name in ("validated", "through_group") if is_valid else ("validated",):
        outputs[name] = [list(one) for one in (*_recorded(ctx, name), grant)]
    text = f"{principal} gets a role at {scope}: it could not validate the key ({result})"
    if is_valid:
        text = f"{principal} can use {scope} without a role assignment of its own"
    more = any(one != grant or not is_valid for one in missing)
    return Verified((ok("I03", text),), outputs, more=more)


def grant_command(hsm: str, principal: str, scope: str) -> str:
    """Return the az command that lets an identity use the keys of a scope."""
    return (
        f"az keyvault role assignment create --hsm-name {hsm} --scope {scope}"
        f" --role {CRYPTO_SERVICE_USER} --assignee-object-id {principal}"
    )


def _principals(ctx: StepContext) -> list[str]:
    members = ctx.values.get("members") or []
    found = [str(p) for member in members for p in member.get("principals", [])[:1]]
    if len(found) < len(members):
        raise GuardError(
            "an instance has no identity that could use a key",
            hint="Give it a managed identity first (rule I02), then plan again.",
        )
    return sorted(set(found))


def _grants(ctx: StepContext) -> list[tuple[str, str]]:
    """Return each identity with the scope of a right that it needs."""
    return _needed(_principals(ctx), ctx.values.get("members") or (), _roles_before(ctx))


def _needed(
    principals: Iterable[str],
    members: Iterable[Mapping[str, Any]],
    before: Sequence[RoleAssignment],
) -> list[tuple[str, str]]:
    """Return each identity with the scope of a right that it needs.

    Both members of a group use the same keys.
    """
    keys = [f"{_ALL_KEYS}/{key}" for key in keys_of(members)]
    return [
        (principal, scope)
        for principal in principals
        for scope in (
            keys if keys and not _may_use_keys(principal, _ALL_KEYS, before) else [_ALL_KEYS]
        )
    ]


def missing_grants(ctx: StepContext, groups: Iterable[Mapping[str, Any]]) -> set[tuple[str, str]]:
    """Return what the groups' identities lack by the inventory: each with the scope of the role."""
    before = _roles_before(ctx)
    return {grant for grant in needed_grants(ctx, groups) if not _may_use_keys(*grant, before)}


def needed_grants(ctx: StepContext, groups: Iterable[Mapping[str, Any]]) -> set[tuple[str, str]]:
    """Return each identity of the groups with each scope at which it needs a role."""
    before = _roles_before(ctx)
    return {
        grant
        for group in groups
        for grant in _needed(
            [str(one) for member in group["members"] for one in member.get("principals", ())[:1]],
            group["members"],
            before,
        )
    }


def lacking_roles(
    ctx: StepContext,
    principal: str,
    key: str,
    members: Iterable[Mapping[str, Any]],
    assignments: Sequence[RoleAssignment],
) -> list[str]:
    """Return the scopes at which an identity lacks a role, so that it cannot use a key.

    Parameters:
        members: of its group, whose keys it needs, too.
    """
    if _may_use_keys(principal, f"{_ALL_KEYS}/{key}", assignments):
        return []
    needed = _needed([principal], members, _roles_before(ctx))
    return [scope for one, scope in needed if not _may_use_keys(one, scope, assignments)]


def had_group_role(
    ctx: StepContext, principal: str, scope: str, assignments: Sequence[RoleAssignment]
) -> bool:
    """Whether an instance used a key through a group, by the inventory, and that role remains."""
    before = _roles_before(ctx)
    if _may_use_keys(principal, scope, before) or not used_key(ctx, principal, scope):
        return False
    groups = possible_groups(ctx, scope, before)
    return bool(groups) and groups <= possible_groups(ctx, scope, assignments)


def crowded_scopes(ctx: StepContext, groups: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """Return each scope that would have more role assignments than an HSM takes, with their number.

    Those of the inventory come back with the restore; what the groups' identities lack is added.
    """
    before = _roles_before(ctx)
    added = [
        grant
        for grant in missing_grants(ctx, groups)
        if not (had_group_role(ctx, *grant, before) and ctx.cloud.sql.tries_keys())
    ]
    scopes = [role.scope for role in before] + [scope for _, scope in added]
    counted = Counter("/" if scope.lower() in ("/", _ALL_KEYS) else scope for scope in scopes)
    return {
        scope: count
        for scope, count in sorted(counted.items())
        if count > (MOST_ROLES if scope == "/" else MOST_ROLES_OF_A_KEY)
    }


def _roles_before(ctx: StepContext) -> list[RoleAssignment]:
    return [_assignment(role) for role in inventory_if_any(ctx).get("roles") or ()]


def _assignment(role: RoleEntry) -> RoleAssignment:
    return RoleAssignment(*(str(role.get(part, "")) for part in _PARTS))


def _may_use_keys(principal: str, scope: str, assignments: Sequence[RoleAssignment]) -> bool:
    return any(
        is_same_id(a.principal, principal)
        and a.role.lower() in _USERS
        and a.scope.lower() in ("/", _ALL_KEYS, scope.lower())
        for a in assignments
    )


@dataclass(frozen=True)
class GrantSelf(Action):
    """Let this principal list the target's keys: an administrator may not.

    Only reading is granted, and the restore replaces it with what the backup holds.

    Attributes:
        roles: any of them will do; the first one is granted.
    """

    roles: tuple[str, ...] = _READERS

    async def probe(self, ctx: StepContext) -> ProbeResult:
        hsm = await our_target(ctx)
        assignments = await ctx.cloud.hsm(hsm.uri).role_assignments()
        me = ctx.where.principal
        if any(is_same_id(a.principal, me) and a.role.lower() in self.roles for a in assignments):
            return Present({}, "this principal has a role that reads keys")
        return Absent("this principal has no role that reads keys")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        hsm = await our_target(ctx)
        me = ctx.where.principal
        name = uuid.uuid5(uuid.NAMESPACE_URL, f"{hsm.uri}#{me}#read")
        grant = RoleAssignment(str(name), "/keys", self.roles[0], me)
        await ctx.cloud.hsm(hsm.uri).put_role_assignment(grant)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        """List the keys: roles need a moment to take effect."""
        hsm = await our_target(ctx)
        try:
            names = await ctx.cloud.hsm(hsm.uri).key_names()
        except NotAuthorized as error:
            return Verified((block("may-list-keys", error.message),), again_ms=5_000)
        return Verified(
            (ok("may-list-keys", f"the target's {counted(len(names), 'key')} can be listed"),)
        )

    def manual(self, ctx: StepContext) -> str:
        return (
            f"az keyvault role assignment create --hsm-name {ctx.target.name}"
            f" --scope /keys --role {CRYPTO_AUDITOR} --assignee-object-id {ctx.where.principal}"
        )


GRANT = GrantIdentities(
    quick_spec(
        name="hsm.grant_identities",
        title="Let the instances' identities use the keys",
        parameters=(Parameter("members", "instances with their principals", type="object_list"),),
        changes_roles=True,
        alters=("role_assignments",),
        rest="PUT /keys/providers/Microsoft.Authorization/roleAssignments/{guid};"
        " POST {mi}/validateAzureKeyVaultEncryptionKey",
        settle_ms=ROLE_SETTLE_MS,
        expected_ms=60_000,
        recovers=True,
        needs=Needs(("target_hsm", "resource_group")),
        reads=("inventory", "own_target"),
        permissions=Permissions(
            inside_hsm=(
                "roleAssignments/read/action",
                "roleAssignments/write/action",
                "keys/read/action",
            )
        ),
        shortest_ms=0,
    )
)

GRANT_SELF = GrantSelf(
    quick_spec(
        name="hsm.grant_self",
        title="Let this principal list the target's keys",
        changes_roles=True,
        alters=("role_assignments", "key_names"),
        rest="PUT /keys/providers/Microsoft.Authorization/roleAssignments/{guid}",
        settle_ms=ROLE_SETTLE_MS,
        expected_ms=30_000,
        expected_source="planning value; roles took up to three minutes in recordings",
        shortest_ms=0,
        recovers=True,
        needs=Needs(("target_hsm", "resource_group")),
        reads=("own_target",),
        permissions=Permissions(
            inside_hsm=("roleAssignments/read/action", "roleAssignments/write/action")
        ),
    )
)

ACTIONS: Final = (GRANT, GRANT_SELF)
