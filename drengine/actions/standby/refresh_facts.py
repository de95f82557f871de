"""Read the reasons not to replace a standby's keys, and what a person must see first."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.failback import key_versions, observe_key_difference
from drengine.actions.key_use.key_users import find_users, raise_if_passing
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import target_hsm
from drengine.actions.regions.region_lost import observe_answer
from drengine.actions.standby.mark import is_catch_up
from drengine.model.catalogue import Needs
from drengine.model.cloud import KeyVersion, find_named
from drengine.model.consumers import SWITCHED, as_consumer
from drengine.model.gather import each, gather
from drengine.model.hsm_roles import ADMINISTRATOR, CRYPTO_OFFICER, POLICY_ADMINISTRATOR
from drengine.model.ids import is_same_id
from drengine.model.inventory import Inventory
from drengine.model.key_users import KeyUsers
from drengine.model.standby import Standby, standby_of
from drengine.model.times import HOUR_MS, instant_ms, utc_seconds, utc_text

_METRIC_DELAY_MS: Final = 5 * 60_000
"""The newest minutes of a metric are not aggregated yet: they come without a value, or as 0.

Source: github.com/Azure/azure-libraries-for-net/issues/499
"""

_SOON_MS: Final = 24 * HOUR_MS
"""A key that expires before the next refresh could ask a person counts as expired."""


async def observe_refresh(ctx: StepContext) -> dict[str, Any]:
    """Read the reasons not to refresh: the standby is in use, or the production HSM has an outage.

    The standby is read by itself, because the list of all HSMs may show outdated tags.
    """
    hsms, hsm = await gather(ctx.cloud.hsms.all(), target_hsm(ctx))
    listed = find_named(hsms, ctx.target.name)
    source = find_named(hsms, ctx.source.name)
    standby = (standby_of(hsm) if hsm else None) or Standby("", "", "")
    facts = {
        "standby": ctx.target.name,
        "source": ctx.source.name,
        "exists": hsm is not None,
        "other_group": listed.resource_group if listed and hsm is None else "",
        "standby_of": standby.source,
        "state": standby.state,
    }
    if hsm is None or source is None:
        why = "it is in no subscription that you can read"
        return {**facts, "answers": False, "why": why, "outages": [], "users": []}
    end_ms = ctx.now_ms - _METRIC_DELAY_MS
    since, until = utc_text(end_ms - HOUR_MS), utc_text(end_ms)
    return {
        **facts,
        **await observe_answer(ctx),
        "outages": list(await ctx.cloud.subscription.outages(source.id, since, until)),
        **await observe_standby_users(ctx),
    }


async def observe_standby_users(ctx: StepContext) -> dict[str, list[str]]:
    """Return the names of the standby's consumers, and the scopes that could not be searched."""
    users = await standby_users(ctx)
    return {"users": sorted(users.names), "unread": list(users.unread)}


async def standby_users(ctx: StepContext) -> KeyUsers:
    """Return the consumers that take their key from the standby now.

    A key that is only linked is not in use: each refresh links the standby's keys. Unknown
    principals are not reported here, because the standby's role assignments are the source's.

    Raises:
        AzureError: the network or throttling kept something from being read, except in a catch-up.
    """
    # The inventory is the source's. Its users are candidates only if their key can be read now.
    recorded = inventory_if_any(ctx)
    readable = [
        consumer
        for consumer in recorded.get("consumers") or ()
        if as_consumer(consumer).type in SWITCHED
    ]
    inventory: Inventory = {**recorded, "consumers": readable}
    users = await find_users(ctx.cloud, ctx.where, ctx.target.name, inventory=inventory)
    if not is_catch_up(ctx):  # in an incident a region may stay silent, and the gate shows that
        raise_if_passing(users)
    # A recorded protector doesn't show what a stopped instance uses now.
    unknown = [
        f"the protector of {stopped.instance.name}, which is stopped"
        for stopped in users.stopped
        if not stopped.instance.key_id
    ]
    return replace(
        users.protected_by_hsm(),
        unread=(*users.unread, *unknown),
        consumers=tuple(
            consumer
            for consumer in users.consumers
            if not consumer.key_uri or ctx.target.holds(consumer.key_uri)
        ),
    )


async def observe_refresh_changes(ctx: StepContext) -> dict[str, Any]:
    """Read what the production HSM lost since the last refresh, and who became an administrator.

    The standby still shows the state of the production HSM at that time.
    """
    difference, users = await gather(observe_key_difference(ctx), observe_standby_users(ctx))
    facts = {name: difference[name] for name in ("source", "target", "unread")}
    # An approval is bound to these facts, and they are read again right before the restore. The
    # entries are absent when they are empty, so that approvals of earlier versions stay valid.
    facts |= {f"standby_{name}": names for name, names in users.items() if names}
    if difference["unread"]:
        return facts
    added = {
        principal
        for principal, role, _ in difference["roles_only_source"]
        if any(is_same_id(role, admin_role) for admin_role in _ADMINISTRATOR_ROLES)
    }
    return {
        **facts,
        "vanished": difference["only_target"],
        "weakened": await _weakened_versions(ctx),
        "administrators": sorted(added),
    }


_ADMINISTRATOR_ROLES: Final = (ADMINISTRATOR, CRYPTO_OFFICER, POLICY_ADMINISTRATOR)
"""Roles whose holders give roles to others."""


async def _weakened_versions(ctx: StepContext) -> list[str]:
    """Describe the key versions that can do less on the production HSM than on the standby."""
    source, target = ctx.cloud.hsm(ctx.source.uri), ctx.cloud.hsm(ctx.target.uri)
    source_keys, standby_keys = await gather(key_versions(source), key_versions(target))
    hsm = await target_hsm(ctx)
    standby = standby_of(hsm) if hsm else None
    refreshed_ms = (instant_ms(standby.refreshed_at) if standby else None) or 0

    async def lost_operations(version_id: tuple[str, str]) -> set[str]:
        # A listing doesn't include the operations, so each version that has changed is read.
        if 1000 * (source_keys[version_id].updated or 0) <= refreshed_ms:
            return set()
        current, earlier = await gather(source.version(*version_id), target.version(*version_id))
        return set(earlier.key_ops if earlier else ()) - set(current.key_ops if current else ())

    common = sorted(source_keys.keys() & standby_keys.keys())
    descriptions = []
    for version_id, operations in zip(common, await each(lost_operations, common), strict=True):
        name, version = version_id
        losses = _describe_losses(
            source_keys[version_id], standby_keys[version_id], operations, ctx.now_ms
        )
        descriptions += [f"{name}/{version[:8]} {loss}" for loss in losses]
    return descriptions


def _describe_losses(
    current: KeyVersion, earlier: KeyVersion, lost_operations: set[str], now_ms: int
) -> Iterator[str]:
    """Yield what a key version has lost since the last refresh."""
    if earlier.enabled and not current.enabled:
        yield "is disabled"
    if current.exp and current.exp != earlier.exp and 1000 * current.exp <= now_ms + _SOON_MS:
        yield f"expires at {utc_seconds(1000 * current.exp)}"
    if current.nbf and current.nbf != earlier.nbf and 1000 * current.nbf > now_ms:
        yield f"is valid only from {utc_seconds(1000 * current.nbf)}"
    if lost_operations:
        yield f"lost {', '.join(sorted(lost_operations))}"


FACTS: Final = (
    FactSpec(
        "refresh",
        observe_refresh,
        needs=Needs(("target_hsm", "resource_group", "source_hsm")),
        reads=("hsm.standby", "inventory"),
    ),
    FactSpec(
        "refresh-changes",
        observe_refresh_changes,
        needs=Needs(("target_hsm", "resource_group", "source_hsm")),
        reads=("hsm.standby", "inventory"),
    ),
    FactSpec(
        "standby-users",
        observe_standby_users,
        needs=Needs(("target_hsm",)),
        reads=("hsm.standby", "inventory"),
    ),
)
