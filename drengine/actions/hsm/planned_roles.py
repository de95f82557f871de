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


def _groups(ctx: StepContext) -> Iterator[list[Mapping[str, Any]]]:
    """Yield the planned resources, grouped by the keys that they share."""
    yield from (group["members"] for group in planned_groups(ctx))
    yield from ([one] for one in (ctx.plan.get("consumers") or {}).get("switched", ()))


def _rows(ctx: StepContext, roles: set[tuple[str, str, str]]) -> list[dict[str, Any]]:
    users: dict[str, set[str]] = {}
    for member in (one for members in _groups(ctx) for one in members):
        for principal in member.get("principals", ()):
            users.setdefault(str(principal).lower(), set()).add(member["name"])
    return [
        {"principal": who, "role": role, "scope": scope, "of": sorted(users.get(who.lower(), ()))}
        for role, scope, who in sorted(roles)
    ]


async def observe_restored_roles(ctx: StepContext) -> dict[str, Any]:
    """Which role assignments does a restore bring, as far as the inventory knows?"""
    inventory = inventory_if_any(ctx)
    roles = {
        (str(one.get("role")), str(one.get("scope")), str(one.get("principal")))
        for one in inventory.get("roles") or ()
    }
    return {
        "inventory_at": inventory.get("taken_at", ""),
        "key_roles_known": bool(inventory.get("key_roles_known")),
        "roles": _rows(ctx, roles),
    }


async def observe_standby_roles(ctx: StepContext) -> dict[str, Any]:
    """Which role assignments does the old standby get, if the plan attaches it?"""
    is_attached = (ctx.plan.get("changes") or {}).get("kinds", {}).get("standby")
    return await observe_restored_roles(ctx) if is_attached else {}


async def observe_planned_grants(ctx: StepContext) -> list[dict[str, Any]]:
    """Which roles do the planned resources get at most, if they can't use their keys?"""
    grants = needed_grants(ctx, ({"members": members} for members in _groups(ctx)))
    return _rows(ctx, {(CRYPTO_SERVICE_USER, scope, who) for who, scope in grants})


_READS: Final = ("consumers.of", "inventory", "sqlmi.groups")

FACTS: Final = (
    FactSpec("restored-roles", observe_restored_roles, reads=_READS),
    FactSpec("standby-roles", observe_standby_roles, reads=(*_READS, "estate.changes")),
    FactSpec("planned-grants", observe_planned_grants, reads=_READS),
)
