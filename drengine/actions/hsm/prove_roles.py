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
from drengine.model.hsm_roles import CRYPTO_SERVICE_USER
from drengine.model.ids import is_same_id
from drengine.model.inventory import Inventory, RoleEntry
from drengine.model.known_inputs import as_names
from drengine.model.run import WORK_LEFT
from drengine.rules.roles import SHOWN, caution, removal, role_name
from drengine.shell import command

_READER: Final = "2c18b078-7c48-4d3a-af88-5a3a1b3f82b3"
"""Managed HSM Crypto Auditor: it lists keys, and can neither use nor give anything."""

_ALL_KEYS: Final = "/keys"
_MOST_KEYS: Final = 250
"""So many keys' own role assignments are compared while databases wait for their key.

Each takes a request, and an HSM answers five of them a second. Source: its service limits.
"""


class ProveRoles(ReadAction):
    """Compare the target's role assignments with the inventory."""

    async def verify(self, ctx: StepContext) -> Verified:
        """List the assignments and compare scope, role and principal."""
        inventory, data = inventory_of(ctx), ctx.cloud.hsm(str(ctx.values["uri"]))
        keys, why = _keys_compared(ctx, inventory), "it takes a request for each key"
        try:
            assignments = await data.role_assignments(*keys)
        except AzureError as error:
            if error.transient or not keys:
                raise
            keys, why = [], error.message
            assignments = await data.role_assignments()
        scopes = {"/", _ALL_KEYS, *(f"{_ALL_KEYS}/{key}".lower() for key in keys)}
        recorded = _by_key(inventory["roles"])
        expected = {key: role for key, role in recorded.items() if key[0] in scopes}
        found = _by_key([role_entry(assignment) for assignment in assignments])
        missing = sorted(expected[key] for key in expected.keys() - found.keys())
        extra = sorted(found[key] for key in found.keys() - expected.keys())
        evidence = {
            "expected": len(expected),
            "found": len(found),
            "missing": missing,
            "extra": extra,
        }
        if missing and is_older_than_backup(ctx):
            evidence |= {"expected": len(expected) - len(missing), "missing": [], "gone": missing}
        findings = []
        if missing:
            text = f"{len(missing)} of {len(expected)} role assignments are not {looked_in(ctx)}"
            text += f": {_roles_named(missing)}"
            findings.append(warn("roles", text, why_gone(ctx, "taken away", "given")))
        strangers = _of_strangers(ctx, extra)
        owners = await _find_owners(ctx, inventory) if strangers else {}
        if extra:
            some = counted(len(extra), "role assignment is", "role assignments are")
            held = [
                [scope, role, owners.get(principal.lower(), principal)]
                for scope, role, principal in extra
            ]
            findings.append(warn("roles", f"{some} not in the inventory: {_roles_named(held)}"))
        if not findings:
            text = f"all {len(expected)} role assignments are as in the inventory"
            if not inventory.get("key_roles_known"):
                text += "; it records none of single keys, and these are not compared"
            elif unread := len(keys_with_roles(inventory)) - len(keys):
                text += f"; {counted(unread, 'key was', 'keys were')} not asked for new ones"
            findings.append(ok("roles", text))
        if left := len(recorded) - len(expected):
            verb = "is" if left == 1 else "are"
            text = f"{counted(left, 'role assignment')} of single keys {verb} not compared: {why}"
            listed = command(
                "az keyvault role assignment list --hsm-name {} --scope /keys/KEY", ctx.target.name
            )
            findings.append(warn("roles", text, f"Compare them later: {listed}"))
        work_left = [*_list_tasks(ctx, strangers, owners)][:SHOWN]
        return Verified(tuple(findings), {WORK_LEFT: work_left} if work_left else {}, evidence)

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
    instances = [seen.instance for seen in users.instances]
    instances += [stopped.instance for stopped in users.stopped]
    owners = [(MANAGED_INSTANCE, instance.name, instance.principals) for instance in instances]
    owners += [(consumer.type, consumer.name, consumer.principals) for consumer in users.consumers]
    return {
        principal.lower(): f"{principal} of the {kind_of(kind).singular} {name}"
        for kind, name, principals in owners
        for principal in principals
    }


def _list_tasks(
    ctx: StepContext, roles: Sequence[list[str]], owners: Mapping[str, str]
) -> Iterator[str]:
    """Yield a task for each unknown role, except the one that a consumer needs for its key."""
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


def _keys_compared(ctx: StepContext, inventory: Inventory) -> list[str]:
    """Return the keys whose own role assignments are compared, those that instances use first."""
    used = _keys_in_use(ctx, inventory)
    prefix = f"{_ALL_KEYS}/"
    scopes = {str(role["scope"]) for role in inventory["roles"]}
    having = {scope.removeprefix(prefix) for scope in scopes if scope.startswith(prefix)}
    every = keys_with_roles(inventory)
    others = every - used - having if len(every) <= _MOST_KEYS else set()
    return [*sorted(used), *sorted(having - used), *sorted(others)][:_MOST_KEYS]


def _keys_in_use(ctx: StepContext, inventory: Inventory) -> set[str]:
    """Return the keys of the inventory that instances have linked, in whatever letter case."""
    linked = {key.lower() for key in keys_of(_members(ctx))}
    return {key for key in keys_with_roles(inventory) if key.lower() in linked}


def _members(ctx: StepContext) -> list[Mapping[str, Any]]:
    return [member for group in ctx.plan.get("groups") or () for member in group["members"]]


def _by_key(roles: Sequence[RoleEntry]) -> dict[tuple[str, str, str], list[str]]:
    """Return each assignment (scope, role, principal) by the same in lower case.

    Role and principal are GUIDs and names of keys know no case: nothing else is in them.
    """
    found = {}
    for role in roles:
        scope, name, principal = (str(role[part]) for part in ("scope", "role", "principal"))
        found[scope.lower(), name.lower(), principal.lower()] = [scope, name, principal]
    return found


async def observe_unknown_roles(ctx: StepContext) -> dict[str, Any]:
    """Who may administer the restored HSM or use its keys, and is not in the inventory?

    The run's own principal and the identities of its instances are known. An HSM that this run
    did not make has other people than the lost one. Of single keys, those of the instances are
    looked at: a gate is checked more than once.
    """
    facts: dict[str, Any] = {"hsm": ctx.target.name, "roles": [], "unread": ""}
    if not ctx.inputs.get("own_target"):
        return facts
    if not (inventory := inventory_if_any(ctx)):
        return {**facts, "no_inventory": True}
    data = ctx.cloud.hsm(ctx.target.uri)
    keys = _keys_in_use(ctx, inventory)
    try:
        assignments = await data.role_assignments(*sorted(keys))
    except AzureError as error:
        if ctx.step and error.transient:
            raise  # a run tries again; a plan says what it knows
        return {**facts, "unread": error.message}
    found = _by_key([role_entry(one) for one in assignments])
    unknown = found.keys() - _by_key(inventory.get("roles") or ()).keys()
    facts["roles"] = _of_strangers(ctx, sorted(found[key] for key in unknown))
    return facts


def _of_strangers(ctx: StepContext, roles: Sequence[list[str]]) -> list[list[str]]:
    """Leave out the assignments that only read, and those of this run's own principals."""
    members = _members(ctx)
    known = [ctx.where.principal, *(str(p) for one in members for p in one.get("principals") or ())]
    return [
        [scope, role, principal]
        for scope, role, principal in roles
        if role.lower() != _READER and not any(is_same_id(principal, one) for one in known)
    ]


def _roles_named(roles: Sequence[Sequence[str]]) -> str:
    """Name role assignments by principal, role and scope."""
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
