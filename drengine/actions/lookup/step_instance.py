"""Find the instance and the key of a step, and name them in its az commands.

If the plan doesn't know a value, the command has a placeholder in capitals for a person to fill in.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from drengine.actions.action import StepContext
from drengine.actions.lookup.target import kid_on
from drengine.errors import InputError
from drengine.model.catalogue import READ_ROLES
from drengine.shell import command


def members_of(ctx: StepContext) -> Iterator[Mapping[str, Any]]:
    """Yield the instances of a step's groups, starting with the one that has the step's role."""
    groups = [ctx.values["group"]] if "group" in ctx.values else ctx.values.get("groups") or ()
    members = [member for group in groups for member in group.get("members") or ()]
    role = str(ctx.values.get("role", ""))
    # The roles that the run has read come before the plan's, which a failover makes out of date.
    id_with_role = ctx.first_outputs(READ_ROLES).get(role.lower())
    yield from sorted(
        members, key=lambda member: (member.get("id") != id_with_role, member.get("role") != role)
    )


def member_of(ctx: StepContext) -> Mapping[str, Any]:
    """Return the instance of a step; empty if the plan has none."""
    return next(members_of(ctx), {})


def az_instance(ctx: StepContext) -> str:
    """Return the options of az that name the step's instance."""
    member = member_of(ctx)
    group = member.get("resource_group") or "RG"
    name = member.get("name") or "INSTANCE"
    return command("-g {} --mi {}", group, name)


def key_on_target(ctx: StepContext) -> str:
    """Return the URI that the protector's key has on the target, or a placeholder for it."""
    protector = member_of(ctx).get("protector") or {}
    try:
        if protector.get("moves", True):  # else its key was never on the lost HSM
            return kid_on(str(protector.get("uri")), ctx.target.host)
    except InputError:
        pass  # a service-managed protector has no key of ours
    return f"https://{ctx.target.host}/keys/K/V"
