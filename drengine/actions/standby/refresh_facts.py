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

_LATE_MS: Final = 5 * 60_000
"""The newest minutes of a metric are not aggregated yet: they come without a value, or as 0.

Source: github.com/Azure/azure-libraries-for-net/issues/499
"""

_SOON_MS: Final = 24 * HOUR_MS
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
        why = "it is in no subscription that you can read"
        return {**facts, "answers": False, "why": why, "outages": [], "users": []}
    end_ms = ctx.now_ms - _LATE_MS
    since, until = utc_text(end_ms - HOUR_MS), utc_text(end_ms)
    return {
        **facts,
        **await observe_answer(ctx),
        "outages": list(await ctx.cloud.subscription.outages(source.id, since, until)),
        **await observe_standby_users(ctx),
    }


async def observe_standby_users(ctx: StepContext) -> dict[str, list[str]]:
    """What takes its key from the standby now, and what could not be searched for that."""
    found = await standby_users(ctx)
    return {"users": sorted(found.names), "unread": list(found.unread)}


async def standby_users(ctx: StepContext) -> KeyUsers:
    """Return the users that take their key from the standby now.

    A key that is only linked is not in use: each refresh links the standby's keys. Principals of no
    known resource are no gaps here, because the standby's role assignments are the source's.

    Raises:
        AzureError: the network or throttling kept something from being read.
    """
    # The inventory is the source's. Its users are candidates only if their key can be read now.
    recorded = inventory_if_any(ctx)
    readable = [one for one in recorded.get("consumers") or () if as_consumer(one).type in SWITCHED]
    inventory: Inventory = {**recorded, "consumers": readable}
    found = await find_users(ctx.cloud, ctx.where, ctx.target.name, inventory=inventory)
    if not is_catch_up(ctx):  # in an incident a region may stay silent, and the gate shows that
        raise_if_passing(found)
    # A recorded protector doesn't show what a stopped instance uses now.
    unknown = [
        f"the protector of {stopped.instance.name}, which is stopped"
        for stopped in found.stopped
        if not stopped.instance.key_id
    ]
    return replace(
        found.protected_by_hsm(),
        unread=(*found.unread, *unknown),
        consumers=tuple(
            one for one in found.consumers if not one.key_uri or ctx.target.holds(one.key_uri)
        ),
    )


async def observe_refresh_changes(ctx: StepContext) -> dict[str, Any]:
    """What the living HSM lost since the last refresh, and who became an administrator.

    The standby is as the living HSM was then.
    """
    seen, users = await gather(observe_key_difference(ctx), observe_standby_users(ctx))
    facts = {name: seen[name] for name in ("source", "target", "unread")}
    # An approval is bound to these facts, and they are read again right before the restore. The
    # entries are absent when they are empty, so that approvals of earlier versions stay valid.
    facts |= {f"standby_{name}": found for name, found in users.items() if found}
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
