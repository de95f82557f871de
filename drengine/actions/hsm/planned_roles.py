"""Tell a gate's approvers who gains a role on the target HSM.

These facts read only the plan and the inventory, so an outage can't keep a gate from asking.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.grants import needed_grants
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.model.hsm_roles import CRYPTO_SERVICE_USER
from drengine.model.known_inputs import given_object


def planned_groups(ctx: StepContext) -> Sequence[Mapping[str, Any]]:
    """Return the groups of instances that a run switches: those of its plan, or its only one."""
    group = given_object(ctx.inputs, "group")
    if group and "groups" not in ctx.plan:
        return [group]
    return ctx.plan.get("groups") or ()


def _key_sharing_groups(ctx: StepContext) -> Iterator[list[Mapping[str, Any]]]:
    """Yield the planned resources, grouped by the keys that they share."""
    yield from (group["members"] for group in planned_groups(ctx))
    yield from ([consumer] for consumer in (ctx.plan.get("consumers") or {}).get("switched", ()))


def _role_rows(ctx: StepContext, roles: set[tuple[str, str, str]]) -> list[dict[str, Any]]:
    """Describe each (role, scope, principal), with the planned resources that own the principal."""
    owners: dict[str, set[str]] = {}
    for members in _key_sharing_groups(ctx):
        for member in members:
            for principal in member.get("principals", ()):
                owners.setdefault(str(principal).lower(), set()).add(member["name"])
    return [
        {
            "principal": principal,
            "role": role,
            "scope": scope,
            "of": sorted(owners.get(principal.lower(), ())),
        }
        for role, scope, principal in sorted(roles)
    ]


async def observe_restored_roles(ctx: StepContext) -> dict[str, Any]:
    """List the role assignments that a restore brings, according to the inventory."""
    inventory = inventory_if_any(ctx)
    roles = {
        (
            str(assignment.get("role")),
            str(assignment.get("scope")),
            str(assignment.get("principal")),
        )
        for assignment in inventory.get("roles") or ()
    }
    return {
        "inventory_at": inventory.get("taken_at", ""),
        "key_roles_known": bool(inventory.get("key_roles_known")),
        "roles": _role_rows(ctx, roles),
    }


async def observe_standby_roles(ctx: StepContext) -> dict[str, Any]:
    """List the role assignments that the old standby gets; empty unless the plan attaches it."""
    is_attached = (ctx.plan.get("changes") or {}).get("kinds", {}).get("standby")
    return await observe_restored_roles(ctx) if is_attached else {}


async def observe_planned_grants(ctx: StepContext) -> list[dict[str, Any]]:
    """List the roles that the planned resources are granted if they can't use their keys."""
    grants = needed_grants(ctx, ({"members": members} for members in _key_sharing_groups(ctx)))
    return _role_rows(ctx, {(CRYPTO_SERVICE_USER, scope, principal) for principal, scope in grants})


_ROLE_FACT_READS: Final = ("consumers.of", "inventory", "sqlmi.groups")

FACTS: Final = (
    FactSpec("restored-roles", observe_restored_roles, reads=_ROLE_FACT_READS),
    FactSpec("standby-roles", observe_standby_roles, reads=(*_ROLE_FACT_READS, "estate.changes")),
    FactSpec("planned-grants", observe_planned_grants, reads=_ROLE_FACT_READS),
)
