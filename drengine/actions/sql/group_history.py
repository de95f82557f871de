"""Read what a recovery must know about failovers before it, and how to fail a group back."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.key_use.instances import short_name
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.sql.forced_failovers import RecordedGroup, find_failovers, recorded_groups
from drengine.errors import AzureError
from drengine.model.fail_back import (
    ROLE_MISMATCH,
    FailBack,
    GroupHistory,
    decide_fail_back,
    fail_back_command,
)
from drengine.model.gather import each
from drengine.model.ids import group_of, is_same_id
from drengine.model.times import MINUTE_MS, instant_ms

_AT_ONCE: Final = 16
_LOG_DELAY_MS: Final = 30 * MINUTE_MS
"""Log entries about a database's access to its key arrive up to this late."""

_READ_SECONDS: Final = 30
"""How long to wait for the activity log. A slow or throttled log must not delay a recovery."""


async def observe_group_history(ctx: StepContext) -> list[dict[str, Any]]:
    """Read which failover groups of the plan have failed over since the inventory.

    Only a rule reads this. As a fact of a gate it would void the approval whenever the activity log
    catches up, or someone fails back.
    """
    planned: Any = ctx.plan.get("groups") or ()
    deadline = asyncio.get_running_loop().time() + _READ_SECONDS
    read = partial(_read_history, ctx, planned, deadline)
    histories = await each(read, _planned_groups_as_recorded(ctx, planned), at_once=_AT_ONCE)
    return [asdict(history) for history in histories]


async def fail_back_hint(
    ctx: StepContext, group: Mapping[str, Any], primary: str, code: str
) -> str:
    """Return the command that fails a group back, if a failover may have broken a revalidation.

    The result is empty if failing back wouldn't help.

    Parameters:
        primary: the id of the instance whose revalidation failed.
        code: Azure's error code. A primary that was a secondary can fail with another code than
            `ROLE_MISMATCH`, because its replication link is broken, too.
    """
    if not group.get("failover_group"):
        return ""
    (partner,) = (member for member in group["members"] if not is_same_id(member["id"], primary))
    target = group["failover_group"]["name"], partner["id"], partner["location"]
    if code == ROLE_MISMATCH:
        return fail_back_command(*target, is_certain=True)
    deadline = asyncio.get_running_loop().time() + _READ_SECONDS
    for recorded in _planned_groups_as_recorded(ctx, [group]):
        history = await _read_history(ctx, [group], deadline, recorded)
        decision = decide_fail_back(history)
        may_help = decision in (FailBack.NOW, FailBack.ORDER_UNKNOWN)
        if may_help and is_same_id(history.present_secondary, partner["id"]):
            return fail_back_command(*target, is_certain=decision is FailBack.NOW)
    return ""


def _planned_groups_as_recorded(
    ctx: StepContext, planned: Sequence[Mapping[str, Any]]
) -> list[RecordedGroup]:
    """Return the failover groups that have a planned member, with their roles in the inventory.

    A planned group that the inventory lacks is included with an empty `since`: its history is
    unknown.
    """
    # Regions come from the plan. An instance that it lacks may be in a region that doesn't respond.
    regions = {
        str(member["id"]).lower(): str(member["location"])
        for group in planned
        for member in group["members"]
    }
    groups = [
        replace(
            group,
            location=regions.get(group.primary.lower(), ""),
            partner_location=regions.get(group.secondary.lower(), ""),
        )
        for group in recorded_groups(inventory_if_any(ctx))
        if group.primary.lower() in regions or group.secondary.lower() in regions
    ]
    recorded_pairs = {
        frozenset({group.primary.lower(), group.secondary.lower()}) for group in groups
    }
    for group in planned:
        ids = [str(member["id"]) for member in group["members"]]
        if group.get("failover_group") and frozenset(map(str.lower, ids)) not in recorded_pairs:
            # The plan's roles are no record: they may be the result of the failover in question.
            name = group["failover_group"]["name"]
            groups.append(RecordedGroup(name, ids[0], ids[1], "", "", since=""))
    return groups


async def _read_history(
    ctx: StepContext, planned: Sequence[Mapping[str, Any]], deadline: float, group: RecordedGroup
) -> GroupHistory:
    """Return a group's history, as far as it can be read by `deadline` (event loop time)."""
    written_off = [
        planned_group["written_off"]["partner"]
        for planned_group in planned
        if planned_group.get("written_off")
    ]
    history = GroupHistory(
        name=group.name,
        primary=group.primary,
        secondary=group.secondary,
        location=group.location,
        partner_location=group.partner_location,
        since=group.since,
        is_written_off=any(is_same_id(instance, group.primary) for instance in written_off),
    )
    try:
        async with asyncio.timeout_at(deadline):
            failovers = await find_failovers(ctx, group)
            last_ms = max((instant_ms(entry.at) or 0 for entry in failovers.logged), default=0)
            history = replace(
                history,
                forced_at=failovers.forced_at,
                planned_at=failovers.planned_at,
                roles_differ=failovers.roles_differ,
                unread=failovers.unread,
                logged=failovers.logged,
                is_log_settled=ctx.now_ms - last_ms >= _LOG_DELAY_MS,
            )
            if not _may_have_wrong_roles(history, planned):
                return history
            history = replace(history, lost_at=("",))  # unknown, unless the next read ends in time
            lost_at = await _read_loss_times(ctx, history.present_primary, group.since)
            return replace(history, lost_at=lost_at)
    except TimeoutError:
        return replace(history, unread=f"Azure didn't respond within {_READ_SECONDS} seconds")


def _may_have_wrong_roles(history: GroupHistory, planned: Sequence[Mapping[str, Any]]) -> bool:
    """Whether the group's roles may differ from those at the loss, even if they are as recorded."""
    if history.roles_differ:
        return True
    # Roles don't differ either if they couldn't be read, or if the group is gone.
    exists = any(
        is_same_id(member["id"], history.primary)
        for group in planned
        if group.get("failover_group")
        for member in group["members"]
    )
    return exists and bool(history.logged) and not history.unread


async def _read_loss_times(ctx: StepContext, instance: str, since: str) -> tuple[str, ...]:
    """Return when each database of an instance lost its key; empty if none is inaccessible.

    A time is empty if it is unknown, or if that database is accessible.
    """
    try:
        databases = await ctx.cloud.sql.databases(instance)
        inaccessible = {
            database.name.lower() for database in databases if database.status == "Inaccessible"
        }
        if not inaccessible:
            return ()
        losses = await ctx.cloud.sql.losses(group_of(instance), since)
    except AzureError:
        return ("",)
    last_loss = {
        loss.database.lower(): loss.at
        for loss in losses
        if loss.instance == short_name(instance).lower() and not loss.ended
        if loss.database.lower() in inaccessible and not loss.healed_at
    }
    return tuple(last_loss.get(database.name.lower(), "") for database in databases)


FACTS: Final = (
    FactSpec("group-history", observe_group_history, reads=("inventory", "sqlmi.groups")),
)
