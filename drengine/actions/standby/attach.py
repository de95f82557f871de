"""Attach an old standby to the HSM that serves after a recovery.

Once it is attached, a refresh replaces all its keys. So it must have no user, and no key version
that the serving HSM lacks. Here the serving HSM is the run's source, and the standby its target.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Busy,
    FactSpec,
    Kept,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
)
from drengine.actions.hsm.create import READY_STATES
from drengine.actions.hsm.failback import key_versions
from drengine.actions.key_use.key_users import find_users, raise_if_passing, with_roles_of
from drengine.actions.lookup.hsm_update import UpdateTarget
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import hsm_update_spec, target_hsm
from drengine.actions.standby.mark import tag_command
from drengine.actions.standby.refresh_facts import standby_users
from drengine.errors import GuardError
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Parameter
from drengine.model.cloud import HsmResource, Operation
from drengine.model.findings import block, ok
from drengine.model.gather import gather
from drengine.model.key_users import KeyUsers
from drengine.model.standby import OF_TAG, STATE_TAG, StandbyState, standby_of

_RULE: Final = "standby-attached"
_AGAIN: Final = "Find out who changed its tags, then plan again."


async def observe_old_standby(ctx: StepContext) -> dict[str, Any]:
    """Who uses the standby, and how its key versions differ from those of the serving HSM.

    Raises:
        AzureError: one of the two HSMs can't be read.
    """
    serving, held, found = await gather(
        key_versions(ctx.cloud.hsm(ctx.source.uri)),
        key_versions(ctx.cloud.hsm(ctx.target.uri)),
        standby_users(ctx),
    )
    return {
        "standby": ctx.target.name,
        "serving": ctx.source.name,
        "users": sorted(found.names),
        "gaps": sorted(await _gaps(ctx, found)),
        "common": len(serving.keys() & held.keys()),
        "only_standby": sorted("/".join(place) for place in held.keys() - serving.keys()),
        "lacks": len(serving.keys() - held.keys()),
    }


async def _gaps(ctx: StepContext, found: KeyUsers) -> tuple[str, ...]:
    """Return what may hide a user of the standby.

    Most of its role assignments came with a restore, so a principal that the serving HSM has too is
    no gap. After a failback it is one: applications were given the standby's address.
    """
    found = await with_roles_of(ctx, ctx.target, found)
    if str((inventory_if_any(ctx).get("hsm") or {}).get("name")).lower() == ctx.target.name.lower():
        known = (await find_users(ctx.cloud, ctx.where, ctx.source.name)).principals
    else:
        serving = await with_roles_of(ctx, ctx.source, KeyUsers((), ()))
        raise_if_passing(serving)
        known = frozenset(one.principal.lower() for one in serving.roles or ())
    raise_if_passing(found)
    return replace(found, principals=found.principals | known).gaps


def _wanted(ctx: StepContext) -> dict[str, str]:
    # The time of its keys stays as it is until they are refreshed.
    return {OF_TAG: ctx.source.name, STATE_TAG: StandbyState.READY.value}


def is_attached(hsm: HsmResource, serving: str) -> bool:
    """Whether an HSM is a standby of the serving one that may be refreshed."""
    now = standby_of(hsm)
    return bool(now and now.source.lower() == serving.lower() and now.state == StandbyState.READY)


def _changed(ctx: StepContext, hsm: HsmResource | None) -> str:
    """Return how the standby differs from the plan, as it does once a takeover has begun."""
    if hsm is None:
        return f"{ctx.target.name} does not exist"
    now = standby_of(hsm)
    if now and (now.source, now.state) == (ctx.values["of"], ctx.values["state"]):
        return ""
    tags = f"{now.state} for {now.source}" if now else "no standby"
    return f"the tags of {hsm.name} changed since the plan was made, and now say: {tags}"


class AttachStandby(UpdateTarget):
    """Tag the target as a standby of the source that is ready for a refresh.

    Source: PATCH Microsoft.KeyVault/managedHSMs, `tags`.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        hsm = await target_hsm(ctx)
        if hsm is not None and is_attached(hsm, ctx.source.name):
            return Present({}, f"{hsm.name} is the standby of {ctx.source.name}", by_anyone=True)
        if (why := _changed(ctx, hsm)) or hsm is None:
            return Undecidable(why, _AGAIN)
        if hsm.provisioning_state.lower() not in READY_STATES:
            return Busy(f"it is {hsm.provisioning_state}")
        return Absent(f"{hsm.name} is not attached to {ctx.source.name}")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PATCH the tags.

        Raises:
            GuardError: they changed since the plan was made.
        """
        hsm = await target_hsm(ctx)
        if (why := _changed(ctx, hsm)) or hsm is None:
            raise GuardError(f"attaching the standby: {why}; nothing was sent", hint=_AGAIN)
        patch = {"tags": {**hsm.tags, **_wanted(ctx)}}
        return await ctx.cloud.hsms.start_update(hsm.resource_group, hsm.name, patch)

    async def verify(self, ctx: StepContext) -> Verified:
        hsm, standby = await target_hsm(ctx), f"the standby of {ctx.source.name}"
        if hsm is None or not is_attached(hsm, ctx.source.name):
            return Verified((block(_RULE, f"{ctx.target.name} is not {standby} yet"),))
        found = Verified((ok(_RULE, f"{hsm.name} is {standby}"),), {"attached": True})
        return self.compared(ctx, hsm, found)

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep the tags: the next refresh completes the work."""
        return Kept(f"{ctx.target.name} stays the standby of {ctx.source.name}")

    def manual(self, ctx: StepContext) -> str:
        return tag_command(ctx, _wanted(ctx))


ATTACH: Final = AttachStandby(
    hsm_update_spec(
        name="standby.attach",
        title="Attach the standby to the serving HSM",
        in_production="changes the state of a standby",
        parameters=(
            Parameter("of", "the HSM whose standby it is when the plan is made", type="string"),
            Parameter("state", "its state then: ready, or taken-over", type="string"),
        ),
        outputs=("attached",),
        outlasts="the standby stays attached to the serving HSM",
        needs=Needs(("target_hsm", "resource_group", "source_hsm")),
    )
)

ACTIONS: Final = (ATTACH,)

FACTS: Final = (
    FactSpec(
        "old-standby",
        observe_old_standby,
        needs=Needs(("target_hsm", "source_hsm")),
        reads=("hsm.standby", "inventory"),
    ),
)
