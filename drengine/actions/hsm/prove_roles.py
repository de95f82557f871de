"""Prove that role assignments are back, and find those that are not recorded."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from drengine.actions.action import FactSpec, ReadAction, StepContext, Verified
from drengine.actions.hsm.prove_keys import looked_in, why_gone
from drengine.actions.key_use.key_users import find_users
from drengine.actions.lookup.inventory import (
    inventory_if_any,
    inventory_of,
    is_older_than_backup,
    keys_with_roles,
)
from drengine.actions.lookup.target import keys_of
from drengine.errors import AzureError
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import role_entry
from drengine.model.consumers import MANAGED_INSTANCE, kind_of
from drengine.model.findings import counted, named, ok, warn
from drengine.model.hsm_roles import CRYPTO_AUDITOR, CRYPTO_SERVICE_USER
from drengine.model.ids import is_same_id
from drengine.model.inventory import Inventory, RoleEntry
from drengine.model.known_inputs import as_names
from drengine.model.run import WORK_LEFT
from drengine.rules.roles import SHOWN, caution, removal, role_name
from drengine.shell import command

_ALL_KEYS: Final = "/keys"
_MOST_KEYS: Final = 250
"""The most keys whose own role assignments are compared while databases wait for their key.

Each takes a request, and an HSM answers five of them a second. Source: its service limits.
"""


class ProveRoles(ReadAction):
    """Compare the target's role assignments with the inventory."""

    async def verify(self, ctx: StepContext) -> Verified:
        """List the assignments and compare scope, role and principal."""
        inventory = inventory_of(ctx)
        data = ctx.cloud.hsm(str(ctx.values["uri"]))
        keys = _keys_to_compare(ctx, inventory)
        why_skipped = "it takes a request for each key"
        try:
            assignments = await data.role_assignments(*keys)
        except AzureError as error:
            if error.transient or not keys:
                raise
            keys = []
            why_skipped = error.message
            assignments = await data.role_assignments()
        scopes = {"/", _ALL_KEYS, *(f"{_ALL_KEYS}/{key}".lower() for key in keys)}
        recorded = _index_roles(inventory["roles"])
        expected = {role_id: role for role_id, role in recorded.items() if role_id[0] in scopes}
        actual = _index_roles([role_entry(assignment) for assignment in assignments])
        missing = sorted(expected[role_id] for role_id in expected.keys() - actual.keys())
        extra = sorted(actual[role_id] for role_id in actual.keys() - expected.keys())
        evidence = {
            "expected": len(expected),
            "found": len(actual),
            "missing": missing,
            "extra": extra,
        }
        if missing and is_older_than_backup(ctx):
            evidence |= {"expected": len(expected) - len(missing), "missing": [], "gone": missing}
        findings = []
        if missing:
            text = f"{len(missing)} of {len(expected)} role assignments are not {looked_in(ctx)}"
            text += f": {_format_roles(missing)}"
            findings.append(warn("roles", text, why_gone(ctx, "taken away", "given")))
        unknown_roles = _roles_of_unknown_principals(ctx, extra)
        owners = await _find_owners(ctx, inventory) if unknown_roles else {}
        if extra:
            subject = counted(len(extra), "role assignment is", "role assignments are")
            extra_with_owners = [
                [scope, role, owners.get(principal.lower(), principal)]
                for scope, role, principal in extra
            ]
            findings.append(
                warn("roles", f"{subject} not in the inventory: {_format_roles(extra_with_owners)}")
            )
        if not findings:
            text = f"all {len(expected)} role assignments are as in the inventory"
            if not inventory.get("key_roles_known"):
                text += "; it records none of single keys, and these are not compared"
            elif unread := len(keys_with_roles(inventory)) - len(keys):
                text += f"; {counted(unread, 'key was', 'keys were')} not asked for new ones"
            findings.append(ok("roles", text))
        if uncompared := len(recorded) - len(expected):
            verb = "is" if uncompared == 1 else "are"
            subject = counted(uncompared, "role assignment")
            text = f"{subject} of single keys {verb} not compared: {why_skipped}"
            list_command = command(
                "az keyvault role assignment list --hsm-name {} --scope /keys/KEY", ctx.target.name
            )
            findings.append(warn("roles", text, f"Compare them later: {list_command}"))
        tasks = [*_unknown_role_tasks(ctx, unknown_roles, owners)][:SHOWN]
        return Verified(tuple(findings), {WORK_LEFT: tasks} if tasks else {}, evidence)

    def manual(self, ctx: StepContext) -> str:
        return f"az keyvault role assignment list --hsm-name {ctx.target.name}"


async def _find_owners(ctx: StepContext, inventory: Inventory) -> dict[str, str]:
    """Return a description of each identity of the HSM's consumers, by its lower-case id."""
    hsm = ctx.values.get("used_hsm")
    if not hsm:
        return {}
    users = await find_users(
        ctx.cloud,
        ctx.where,
        str(hsm),
        inventory=inventory,
        quick=not ctx.values.get("search_tenant"),
        only_likely=True,
        skipped=as_names(ctx.values.get("written_off")),
    )
    instances = [current.instance for current in users.instances]
    instances += [stopped.instance for stopped in users.stopped]
    owners = [(MANAGED_INSTANCE, instance.name, instance.principals) for instance in instances]
    owners += [(consumer.type, consumer.name, consumer.principals) for consumer in users.consumers]
    return {
        principal.lower(): f"{principal} of the {kind_of(kind).singular} {name}"
        for kind, name, principals in owners
        for principal in principals
    }


def _unknown_role_tasks(
    ctx: StepContext, roles: Sequence[list[str]], owners: Mapping[str, str]
) -> Iterator[str]:
    """Yield a manual task for each unknown role, unless a consumer needs it to use its key."""
    for scope, role, principal in roles:
        owner = owners.get(principal.lower())
        task = (
            f"HSM administrator: when the keys were back, {owner or principal} was"
            f" {role_name(role)} at {scope}, which the inventory does not know."
        )
        if owner is None:
            delete = removal(ctx.target.name, scope, role, principal)
            yield f"{task} {caution(principal)}. If the role is not intended, remove it: {delete}"
        elif role.lower() != CRYPTO_SERVICE_USER:
            yield f"{task} Check whether it needs that role; it must stay able to use its key"


def _keys_to_compare(ctx: StepContext, inventory: Inventory) -> list[str]:
    """Return the keys whose own role assignments are compared, at most `_MOST_KEYS`.

    The keys that instances use come first, then those with recorded assignments. The other keys
    are added only if all keys fit within the limit.
    """
    used = _keys_in_use(ctx, inventory)
    prefix = f"{_ALL_KEYS}/"
    scopes = {str(role["scope"]) for role in inventory["roles"]}
    with_assignments = {scope.removeprefix(prefix) for scope in scopes if scope.startswith(prefix)}
    all_keys = keys_with_roles(inventory)
    others = all_keys - used - with_assignments if len(all_keys) <= _MOST_KEYS else set()
    return [*sorted(used), *sorted(with_assignments - used), *sorted(others)][:_MOST_KEYS]


def _keys_in_use(ctx: StepContext, inventory: Inventory) -> set[str]:
    """Return the keys of the inventory that instances have linked, in whatever letter case."""
    linked = {key.lower() for key in keys_of(_planned_instances(ctx))}
    return {key for key in keys_with_roles(inventory) if key.lower() in linked}


def _planned_instances(ctx: StepContext) -> list[Mapping[str, Any]]:
    return [member for group in ctx.plan.get("groups") or () for member in group["members"]]


def _index_roles(roles: Sequence[RoleEntry]) -> dict[tuple[str, str, str], list[str]]:
    """Return each assignment as [scope, role, principal], keyed by those three in lower case.

    Case doesn't matter: roles and principals are GUIDs, and key names are case-insensitive.
    """
    index = {}
    for role in roles:
        scope, name, principal = (str(role[part]) for part in ("scope", "role", "principal"))
        index[scope.lower(), name.lower(), principal.lower()] = [scope, name, principal]
    return index


async def observe_unknown_roles(ctx: StepContext) -> dict[str, Any]:
    """List the roles on the restored HSM that administer or use keys and aren't in the inventory.

    The run's own principal and the identities of its instances count as known. Nothing is listed
    if this run didn't create the HSM, because it then has other principals than the lost one. Roles
    on single keys are read only for the instances' keys, because a gate is checked more than once.
    """
    facts: dict[str, Any] = {"hsm": ctx.target.name, "roles": [], "unread": ""}
    if not ctx.inputs.get("own_target"):
        return facts
    inventory = inventory_if_any(ctx)
    if not inventory:
        return {**facts, "no_inventory": True}
    data = ctx.cloud.hsm(ctx.target.uri)
    keys = _keys_in_use(ctx, inventory)
    try:
        assignments = await data.role_assignments(*sorted(keys))
    except AzureError as error:
        if ctx.step and error.transient:
            raise  # a run tries again; a plan reports that the roles are unread
        return {**facts, "unread": error.message}
    actual = _index_roles([role_entry(assignment) for assignment in assignments])
    unknown = actual.keys() - _index_roles(inventory.get("roles") or ()).keys()
    facts["roles"] = _roles_of_unknown_principals(
        ctx, sorted(actual[role_id] for role_id in unknown)
    )
    return facts


def _roles_of_unknown_principals(ctx: StepContext, roles: Sequence[list[str]]) -> list[list[str]]:
    """Return `roles` without those of the operator and the instances, and without auditors.

    Managed HSM Crypto Auditor lists keys, and can neither use them nor grant roles.
    """
    own_principals = [ctx.where.principal]
    for instance in _planned_instances(ctx):
        own_principals += map(str, instance.get("principals") or ())

    def is_own(principal: str) -> bool:
        return any(is_same_id(principal, own_principal) for own_principal in own_principals)

    return [
        [scope, role, principal]
        for scope, role, principal in roles
        if role.lower() != CRYPTO_AUDITOR and not is_own(principal)
    ]


def _format_roles(roles: Sequence[Sequence[str]]) -> str:
    return named(
        [f"{principal} ({role_name(role)} at {scope})" for scope, role, principal in roles]
    )


ROLES = ProveRoles(
    ActionSpec(
        name="proof.roles",
        title="Prove the role assignments against the inventory",
        parameters=(
            Parameter("uri", "data-plane URI of the target", type="string"),
            Parameter(
                "used_hsm",
                "the HSM whose consumers may own the roles that the inventory lacks",
                required=False,
                type="string",
            ),
            Parameter(
                "search_tenant",
                "true to search all subscriptions for them; only if no switch waits for this step",
                required=False,
                type="bool",
            ),
            Parameter(
                "written_off", "instances that are not asked", required=False, type="string_list"
            ),
        ),
        repeat=Repeat.READ,
        settle_ms=120_000,
        expected_ms=5_000,
        recovers=True,
        needs=Needs(("inventory",), at_times=("target_hsm",)),
        reads=("backup.resolve", "sqlmi.groups"),
        permissions=Permissions(inside_hsm=("roleAssignments/read/action",)),
        shortest_ms=0,
    )
)

ACTIONS: Final = (ROLES,)

FACTS: Final = (
    FactSpec(
        "unknown-roles",
        observe_unknown_roles,
        needs=Needs(("target_hsm",)),
        reads=("inventory", "own_target", "sqlmi.groups"),
    ),
)
