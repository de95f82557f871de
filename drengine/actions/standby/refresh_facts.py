"""Read the reasons not to replace a standby's keys, and what a person must see first."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.common.instances import keys_of_instance
from drengine.actions.common.target import target_hsm
from drengine.actions.hsm.failback import key_versions, observe_key_difference
from drengine.actions.regions.region_lost import observe_answer
from drengine.errors import AzureError
from drengine.model.cloud import Instance, KeyVersion, find_named
from drengine.model.gather import each, gather
from drengine.model.hsm_roles import ADMINISTRATOR, CRYPTO_OFFICER, POLICY_ADMINISTRATOR
from drengine.model.ids import is_same_id
from drengine.model.standby import Standby, standby_of
from drengine.model.times import instant_ms, utc_seconds, utc_text

_HOUR_MS: Final = 3_600_000
_LATE_MS: Final = 5 * 60_000
"""The newest minutes of a metric are not aggregated yet: they come without a value, or as 0.

Source: github.com/Azure/azure-libraries-for-net/issues/499
"""

_SOON_MS: Final = 24 * _HOUR_MS
"""A key that expires before the next refresh could ask a person counts as expired."""


async def observe_refresh(ctx: StepContext) -> dict[str, Any]:
    """Reasons not to replace the standby's keys: it is in use, or the living HSM has trouble.

    The standby is read by itself: the list of all HSMs may show earlier tags.
    """
    hsms, hsm = await gather(ctx.cloud.hsms.all(), target_hsm(ctx))
    listed, source = find_named(hsms, ctx.target.name), find_named(hsms, ctx.source.name)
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
        return {**facts, "answers": False, "why": "it does not exist", "outages": [], "users": []}
    end_ms = ctx.now_ms - _LATE_MS
    since, until = utc_text(end_ms - _HOUR_MS), utc_text(end_ms)
    return {
        **facts,
        **await observe_answer(ctx),
        "outages": list(await ctx.cloud.subscription.outages(source.id, since, until)),
        **await _users(ctx),
    }


async def _users(ctx: StepContext) -> dict[str, list[str]]:
    """Return what takes its key from the standby now, and what could not be read of that."""
    using, unread = [], []

    async def look(instance: Instance) -> None:
        try:
            seen = await keys_of_instance(ctx, instance)
        except AzureError as error:
            unread.append(f"{instance.name}: {error.message}")
            return
        if seen and ctx.target.holds(seen.protector.uri):
            using.append(instance.name)

    await each(look, await ctx.cloud.sql.instances())
    found = await ctx.cloud.consumers.using(ctx.target.host)
    return {
        "users": sorted([*using, *(one.name for one in found.consumers)]),
        "unread": sorted([*unread, *found.unread]),
    }


async def observe_refresh_changes(ctx: StepContext) -> dict[str, Any]:
    """What the living HSM lost since the last refresh, and who became an administrator.

    The standby is as the living HSM was then.
    """
    seen = await observe_key_difference(ctx)
    facts = {name: seen[name] for name in ("source", "target", "unread")}
    if seen["unread"]:
        return facts
    roles = seen["roles_only_source"]
    added = {who for who, role, _ in roles if any(is_same_id(role, one) for one in _ADMINISTRATORS)}
    return {
        **facts,
        "vanished": seen["only_target"],
        "weakened": await _weakened(ctx),
        "administrators": sorted(added),
    }


_ADMINISTRATORS: Final = (ADMINISTRATOR, CRYPTO_OFFICER, POLICY_ADMINISTRATOR)
"""Roles whose holders give roles to others."""


async def _weakened(ctx: StepContext) -> list[str]:
    """Return which key versions can do less on the living HSM than on the standby, and why."""
    source, target = ctx.cloud.hsm(ctx.source.uri), ctx.cloud.hsm(ctx.target.uri)
    now, then = await gather(key_versions(source), key_versions(target))
    hsm = await target_hsm(ctx)
    refreshed = standby_of(hsm) if hsm else None
    refreshed_ms = (instant_ms(refreshed.refreshed_at) if refreshed else None) or 0

    # A list of versions has no operations: those of a version that was changed are read.
    async def operations(place: tuple[str, str]) -> set[str]:
        if 1000 * (now[place].updated or 0) <= refreshed_ms:
            return set()
        kept, had = await gather(source.version(*place), target.version(*place))
        return set(had.key_ops if had else ()) - set(kept.key_ops if kept else ())

    places = sorted(now.keys() & then.keys())
    lost = await each(operations, places)
    return [
        f"{name}/{version[:8]} {why}"
        for (name, version), gone in zip(places, lost, strict=True)
        for why in _losses(now[name, version], then[name, version], gone, ctx.now_ms + _SOON_MS)
    ]


def _losses(now: KeyVersion, then: KeyVersion, operations: set[str], soon_ms: int) -> Iterator[str]:
    """Yield what a key version has lost since the last refresh."""
    if then.enabled and not now.enabled:
        yield "is disabled"
    if now.exp and now.exp != then.exp and 1000 * now.exp <= soon_ms:
        yield f"expires at {utc_seconds(1000 * now.exp)}"
    if now.nbf and now.nbf != then.nbf and 1000 * now.nbf > soon_ms - _SOON_MS:
        yield f"is valid only from {utc_seconds(1000 * now.nbf)}"
    if operations:
        yield f"lost {', '.join(sorted(operations))}"
