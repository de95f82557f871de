"""Attach an old standby to the production HSM after a recovery.

Once it is attached, a refresh replaces all its keys. So it must have no consumer, and no key
version that the production HSM lacks. Here the production HSM is the run's source, and the standby
is its target.
"""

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
from drengine.actions.key_use.key_users import find_users, raise_if_transient, with_roles_of
from drengine.actions.lookup.hsm_update import UpdateTarget
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import hsm_update_spec, target_hsm
from drengine.actions.standby.mark import tag_command
from drengine.actions.standby.refresh import standby_users
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import GuardError
from drengine.common.gather import gather
from drengine.engine.state.operations import Operation
from drengine.estate.azure_resources import HsmResource
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.differences.keys import compare_keys
from drengine.estate.hsm.standby import OF_TAG, STATE_TAG, StandbyState, standby_of
from drengine.runbook.types.catalogue import Needs, Parameter
from drengine.runbook.types.findings import block, ok

_RULE: Final = "standby-attached"
_PLAN_AGAIN: Final = "Find out who changed its tags, then plan again."


async def observe_old_standby(ctx: StepContext) -> dict[str, Any]:
    """Read the standby's consumers, and compare its key versions with the production HSM's.

    `serving` is the production HSM. `gaps` are the scopes that may hide a consumer. `common` counts
    the versions that both have, and `lacks` those that only the production HSM has or can use.
    `only_usable_on_standby` are the versions that a refresh would make unusable.

    Raises:
        AzureError: one of the two HSMs can't be read.
    """
    production_keys, standby_keys, users = await gather(
        key_versions(ctx.cloud.hsm(ctx.source.uri)),
        key_versions(ctx.cloud.hsm(ctx.target.uri)),
        standby_users(ctx),
    )
    keys = compare_keys(production_keys.values(), standby_keys.values())
    return {
        "standby": ctx.target.name,
        "serving": ctx.source.name,
        "users": sorted(users.names),
        "gaps": sorted(await _unchecked_scopes(ctx, users)),
        "common": len(keys.common),
        "only_standby": sorted(map("/".join, keys.extra)),
        "only_usable_on_standby": [*map("/".join, keys.became_usable(ctx.now_ms, ctx.now_ms))],
        "lacks": len(keys.missing) + len(keys.became_unusable(ctx.now_ms, ctx.now_ms)),
    }


async def _unchecked_scopes(ctx: StepContext, users: KeyUsers) -> tuple[str, ...]:
    """Return the unchecked scopes and unknown principals that may hide a consumer of the standby.

    Most of its role assignments came with a restore, so a principal that the production HSM has too
    counts as known. After a failback it doesn't: applications were given the standby's address.
    """
    users = await with_roles_of(ctx, ctx.target, users)
    inventoried_name = str((inventory_if_any(ctx).get("hsm") or {}).get("name"))
    is_after_failback = inventoried_name.lower() == ctx.target.name.lower()
    if is_after_failback:
        known_principals = (await find_users(ctx.cloud, ctx.where, ctx.source.name)).principals
    else:
        production_users = await with_roles_of(ctx, ctx.source, KeyUsers((), ()))
        raise_if_transient(production_users)
        known_principals = frozenset(
            assignment.principal.lower() for assignment in production_users.roles or ()
        )
    raise_if_transient(users)
    return replace(users, principals=users.principals | known_principals).gaps


def _attached_tags(ctx: StepContext) -> dict[str, str]:
    """Return the tags that make the target a ready standby of the production HSM."""
    # The tag with the time of the last refresh stays as it is until the next refresh.
    return {OF_TAG: ctx.source.name, STATE_TAG: StandbyState.READY.value}


def is_attached(hsm: HsmResource, serving: str) -> bool:
    """Whether an HSM's tags say that it is a ready standby of the production HSM `serving`."""
    standby = standby_of(hsm)
    if standby is None:
        return False
    return standby.source.lower() == serving.lower() and standby.state == StandbyState.READY


def _change_since_plan(ctx: StepContext, hsm: HsmResource | None) -> str:
    """Return why the standby is no longer as the plan saw it; empty if it is.

    It may be gone, or its tags may name another source or state, as they do after a takeover.
    """
    if hsm is None:
        return f"{ctx.target.name} does not exist"
    standby = standby_of(hsm)
    if standby and (standby.source, standby.state) == (ctx.values["of"], ctx.values["state"]):
        return ""
    tags = f"{standby.state} for {standby.source}" if standby else "no standby"
    return f"the tags of {hsm.name} changed since the plan was made, and now say: {tags}"


class AttachStandby(UpdateTarget):
    """Tag the target as a standby of the source that is ready for a refresh.

    Source: PATCH Microsoft.KeyVault/managedHSMs, `tags`.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Check the standby's tags; `Undecidable` if it is gone or has changed since the plan."""
        hsm = await target_hsm(ctx)
        if hsm is not None and is_attached(hsm, ctx.source.name):
            return Present({}, f"{hsm.name} is the standby of {ctx.source.name}", by_anyone=True)
        why = _change_since_plan(ctx, hsm)
        if why or hsm is None:
            return Undecidable(why, _PLAN_AGAIN)
        if hsm.provisioning_state.lower() not in READY_STATES:
            return Busy(f"it is {hsm.provisioning_state}")
        return Absent(f"{hsm.name} is not attached to {ctx.source.name}")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PATCH the tags.

        Raises:
            GuardError: the standby is gone, or its tags have changed since the plan was made.
        """
        hsm = await target_hsm(ctx)
        why = _change_since_plan(ctx, hsm)
        if why or hsm is None:
            raise GuardError(f"attaching the standby: {why}; nothing was sent", hint=_PLAN_AGAIN)
        patch = {"tags": {**hsm.tags, **_attached_tags(ctx)}}
        return await ctx.cloud.hsms.start_update(hsm.resource_group, hsm.name, patch)

    async def verify(self, ctx: StepContext) -> Verified:
        hsm = await target_hsm(ctx)
        standby = f"the standby of {ctx.source.name}"
        if hsm is None or not is_attached(hsm, ctx.source.name):
            return Verified((block(_RULE, f"{ctx.target.name} is not {standby} yet"),))
        verified = Verified((ok(_RULE, f"{hsm.name} is {standby}"),), {"attached": True})
        return self.report_side_effects(ctx, hsm, verified)

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep the tags: the next refresh completes the work."""
        return Kept(f"{ctx.target.name} stays the standby of {ctx.source.name}")

    def manual(self, ctx: StepContext) -> str:
        return tag_command(ctx, _attached_tags(ctx))


ATTACH: Final = AttachStandby(
    hsm_update_spec(
        name="standby.attach",
        title="Attach the standby to the production HSM",
        in_production="changes the state of a standby",
        parameters=(
            Parameter("of", "the HSM whose standby it is when the plan is made", type="string"),
            Parameter("state", "its state then: ready, or taken-over", type="string"),
        ),
        outputs=("attached",),
        outlasts="the standby stays attached to the production HSM",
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
