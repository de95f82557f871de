"""Bring back databases that lost their key, and name those that only people can restore.

The databases of a former primary must come back. Those of a secondary are copies: Azure may
break their link, and then a person must create them again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    Present,
    ProbeResult,
    StepContext,
    Verified,
    known_operation,
)
from drengine.actions.key_use.instances import (
    SECONDARY,
    as_instance,
    is_stopped_now,
    roles_now,
    short_name,
)
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.step_instance import member_of
from drengine.actions.sql.former_roles import former_roles
from drengine.actions.sql.group_history import fail_back_hint
from drengine.actions.sql.lost_settings import lost_listener
from drengine.actions.sql.missing_access import find_missing_access
from drengine.actions.sql.protectors import GROUP_INPUT, REVALIDATE, TRIES_NOTHING, look_again
from drengine.errors import AzureError, GuardError, Waiting
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Permissions, Repeat
from drengine.model.cloud import KeyLoss, Operation, OperationState, OperationStatus
from drengine.model.findings import Finding, block, counted, named, ok, warn
from drengine.model.follow_up import ALL_KNOWN, FAILOVER_GROUPS, mark_tasks, protect_command
from drengine.model.gather import each, gather
from drengine.model.ids import group_of
from drengine.model.keep_known import last_read_at
from drengine.model.known_inputs import given_object
from drengine.model.listeners import LostListener, listener_outputs
from drengine.model.outcome import LOSSES, Loss
from drengine.model.run import WORK_LEFT
from drengine.model.times import DAY_MS, instant_ms, utc_text
from drengine.shell import command


async def copies_in(ctx: StepContext, groups: Iterable[Mapping[str, Any]]) -> frozenset[str]:
    """Return the secondaries of some groups, as ids in lower case.

    The group may be gone by now: the loss of the key, or a late heal, costs it.
    """
    found = await each(partial(_copies_of, ctx), groups)
    return frozenset(one.lower() for some in found for one in some)


async def _copies_of(ctx: StepContext, group: Mapping[str, Any]) -> Sequence[str]:
    members = [str(member["id"]) for member in group["members"]]
    if group.get("failover_group"):
        try:
            return [(await roles_now(ctx, group)).get(SECONDARY, "")]
        except GuardError:
            _, secondary = await former_roles(ctx, group)
            return [secondary]
    if group.get("written_off"):
        return ()  # its partner is given up: what is left is no longer a copy
    if (group.get("elsewhere") or {}).get("role") == SECONDARY:
        # Its primary can't be read. The roles may have changed since the plan was made.
        seen = await ctx.cloud.sql.failover_groups([as_instance(group["members"][0])])
        primaries = {one.primary.lower() for one in seen}
        return [member for member in members if member.lower() not in primaries]
    recorded = {
        str(one["secondary"]).lower()
        for one in inventory_if_any(ctx).get("failover_groups") or ()
        if one["role"] != SECONDARY
    }
    return [member for member in members if member.lower() in recorded]


def lost_before(ctx: StepContext, group: Mapping[str, Any]) -> frozenset[str]:
    """Return a standalone instance's databases that were inaccessible before this loss.

    An earlier loss leaves such ones on a former secondary. The names are in lower case.
    """
    if group.get("failover_group") or not ctx.inputs.get("inventory"):
        return frozenset()
    inventory = inventory_if_any(ctx)
    taken, began = instant_ms(inventory.get("taken_at")), instant_ms(ctx.inputs.get("incident_at"))
    recorded = [
        (str(instance["id"]).lower(), str(one["name"]).lower(), one.get("status"))
        for instance in inventory.get("instances") or ()
        # A status that was kept from an earlier day doesn't show the state before this loss.
        if last_read_at(inventory, instance["id"], "databases") == inventory.get("taken_at")
        for one in instance.get("databases") or ()
    ]
    # An inventory without any online database was taken during the outage, whatever its time is.
    if not (taken and began and taken < began) or all(row[2] != "Online" for row in recorded):
        return frozenset()
    own = str(group["members"][0]["id"]).lower()
    return frozenset(name for at, name, status in recorded if (at, status) == (own, "Inaccessible"))


def still_lost(ctx: StepContext, databases: Sequence[str]) -> Finding:
    """Return the manual task for databases that were inaccessible before this loss."""
    text = (
        f"database owner: already inaccessible in the inventory, before this loss:"
        f" {named(databases)}. Restore them from a backup; or, if they are the copies of a former"
        " secondary, run mhsm-protect-again and wait for the seeding"
    )
    return warn("seeding", text, protect_command(ctx.root, ctx.run_class))


def to_be_seeded(ctx: StepContext, group: Mapping[str, Any], databases: Sequence[str]) -> Finding:
    """Return what people do about the databases of a secondary that aren't online yet."""
    known = group.get("failover_group") or {}
    name = str(known.get("name") or "the failover group")
    text = (
        f"{counted(len(databases), 'database')} of the secondary may need reseeding:"
        f" {named(databases)}. Run mhsm-protect-again, which checks that they are only copies."
        f" Unless they heal, it drops them and creates {name} again, and waits for the seeding"
    )
    return warn(
        "seeding",
        text,
        "Don't drop them manually: the runbook says what is missing if it can't reseed the group."
        " Where SQL refuses to drop one (CannotDropDatabaseAKVError), link and revalidate the key"
        f" first.   {protect_command(ctx.root, ctx.run_class)}",
    )


class Reevaluate(Action):
    """Ask every member with inaccessible databases to look at them again.

    Past the auto-heal window this is the normal way. One instance a send.
    Source: POST {mi}/reevaluateInaccessibleDatabaseState; rule T02.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if known := await known_operation(ctx, self):
            return known
        sick = await _inaccessible(ctx)
        holders = counted(len(sick), "instance holds", "instances hold")
        return Absent(f"{holders} some") if sick else Present({}, "none is")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Name the instance that is asked, another one each time, and whether it holds copies.

        Raises:
            Waiting: the cloud has no request for it; a person does it in the portal.
        """
        if not (sick := await _inaccessible(ctx)):
            return {}
        copies = await _may_stay_lost(ctx)
        needed = [short_name(one) for one in sick if one.lower() not in copies]
        if needed and not ctx.cloud.sql.tries_keys():
            raise Waiting(
                f"the databases of {', '.join(needed)} must revalidate their key: {TRIES_NOTHING}",
                hint=f"{REVALIDATE}, then: " + command("drengine resume {}", ctx.root),
            )
        left = [one for one in sick if one not in _asked(ctx)]
        chosen = left[0] if left else sick[ctx.sends % len(sick)]
        # The request may fail for the databases that were lost before; `verify` checks the others.
        may_fail = chosen.lower() in copies or bool(lost_before(ctx, ctx.values["group"]))
        return {"instance": chosen, "copies": may_fail}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        if not (instance := str(ctx.before.get("instance") or "")):
            return {}
        try:
            return await look_again(ctx, instance, copies=bool(ctx.before.get("copies")))
        except AzureError as error:
            if not error.transient:
                _, hint = await _explain_failure(ctx, error.service_code)
                error.hint = hint or error.hint
            raise

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        """Ask the operation's own status URL; that copies do not come back is no failure."""
        status = await ctx.cloud.operations.poll(operation)
        if status.state is not OperationState.FAILED:
            return status
        if ctx.before.get("copies"):
            return replace(status, state=OperationState.SUCCEEDED)
        cause, hint = await _explain_failure(ctx, status.error_code)
        return replace(status, detail=cause + status.detail, hint=hint)

    async def verify(self, ctx: StepContext) -> Verified:
        sick, group = await _inaccessible(ctx), ctx.values["group"]
        if sick:
            text = f"{short_name(sick[0])} still holds inaccessible databases"
            # Every member is asked once; one that does not heal by that is waited for.
            asked = {*_asked(ctx), str(ctx.before.get("instance") or "")}
            if not asked.issuperset(sick):
                return Verified((ok("T02", text),), {"asked": sorted(asked)}, more=True)
            copies = await _may_stay_lost(ctx)
            if any(member.lower() not in copies for member in sick):
                return Verified((block("T02", text),), again_ms=30_000)
            which = "copies, which mhsm-protect-again reseeds"
            which = "they were lost before this incident" if lost_before(ctx, group) else which
            found = ok("T02", f"{text}: {which}")
        else:
            found = ok("T02", "no database is inaccessible because of a missing key")
        # where people approved to give the key back, the run compares with before by itself
        is_left = ctx.sends and not given_object(ctx.inputs, "approved") and await _is_late(ctx)
        gone = await _lost_listeners(ctx)
        outputs = listener_outputs(gone)
        if is_left:
            outputs[WORK_LEFT] = [*outputs.get(WORK_LEFT, ()), _LOST_WHEN_LATE]
            outputs |= mark_tasks(f"{FAILOVER_GROUPS} {ALL_KNOWN}", [_LOST_WHEN_LATE])
        lost = [(Loss.HISTORY, name) for name in await _healed_late(ctx)] if is_left else []
        lost += [(Loss.FAILOVER_GROUP, listener.group) for listener in gone]
        losses = [{"kind": str(kind), "name": name} for kind, name in lost]
        findings = (found, *map(_warn_of_lost_group, gone))
        return Verified(findings, outputs, {LOSSES: losses} if losses else {})

    async def why_run_ends(self, ctx: StepContext) -> str:
        """End the run of a stopped instance: a stopped consumer never stops a recovery.

        A group with a running member still needs its switch, so its run doesn't end.
        """
        group = given_object(ctx.inputs, "group")
        members = [str(member["id"]) for member in group["members"]] if group else []
        if not members or not all(await each(partial(is_stopped_now, ctx.cloud), members)):
            return ""
        names = named([short_name(member) for member in members])
        return f"{names} is stopped, so this run leaves it as it is"

    def manual(self, ctx: StepContext) -> str:
        instance = ctx.before.get("instance") or member_of(ctx).get("id") or "INSTANCE_ID"
        return (
            f'az rest --method post --url "{instance}/reevaluateInaccessibleDatabaseState'
            '?api-version=2025-01-01"'
        )


async def _explain_failure(ctx: StepContext, code: str) -> tuple[str, str]:
    """Return what to say before Azure's message about a failed revalidation, and the hint."""
    if not (instance := str(ctx.before.get("instance") or "")):
        return "", ""
    fail_back = await fail_back_hint(ctx, ctx.values["group"], instance, code)
    if missing := await find_missing_access(ctx, instance):
        return f"{missing.cause}. Azure says: ", f"{missing.hint}\n{fail_back}".strip()
    return "", fail_back


async def _may_stay_lost(ctx: StepContext) -> frozenset[str]:
    """Return the members whose inaccessible databases don't fail the recovery."""
    group = ctx.values["group"]
    if earlier := lost_before(ctx, group):
        instance = str(group["members"][0]["id"])
        if {one.name.lower() for one in await ctx.cloud.sql.inaccessible(instance)} <= earlier:
            return frozenset({instance.lower()})
    return await copies_in(ctx, [group])


def _asked(ctx: StepContext) -> Sequence[str]:
    """Return the instances that were asked already; a request that never arrived asked none."""
    asked: Sequence[str] = ctx.outputs.get(ctx.step, {}).get("asked", ())
    return asked


_LOST_WHEN_LATE: Final = (
    "database owner: the key was restored after the auto-heal deadline. Run mhsm-protect-again,"
    " which restores from the inventory what Azure loses then: failover group settings, tags and"
    " retention policies. The databases' point-in-time history may be lost"
)


async def _is_late(ctx: StepContext) -> bool:
    """Whether the auto-heal window is over.

    It begins when SQL loses the key, up to ten minutes after the incident. Without an entry in the
    activity log, it is counted from the incident.
    """
    incident_ms = instant_ms(ctx.inputs.get("incident_at"))
    window_ms = ctx.inputs.get("autoheal_window")
    if incident_ms is None or not isinstance(window_ms, int):
        return False
    if ctx.now_ms <= incident_ms + window_ms:
        return False
    losses = await _logged_key_losses(ctx, incident_ms - DAY_MS)
    if any(loss.ended for loss in losses):
        return True
    began_ms = min((instant_ms(loss.at) or incident_ms for loss in losses), default=incident_ms)
    return ctx.now_ms > began_ms + window_ms


async def _logged_key_losses(ctx: StepContext, since_ms: int) -> list[KeyLoss]:
    """Return when the group's databases lost their key; nothing if the log can't be read."""
    losses: list[KeyLoss] = []
    for member in ctx.values["group"]["members"]:
        instance = str(member["id"])
        try:
            entries = await ctx.cloud.sql.losses(group_of(instance), utc_text(since_ms))
        except AzureError:
            return []
        losses += [entry for entry in entries if entry.instance == short_name(instance).lower()]
    return losses


async def _healed_late(ctx: StepContext) -> list[str]:
    """Name the instances that had to be asked; secondaries have no restore history to lose."""
    asked = {*_asked(ctx), str(ctx.before.get("instance") or "")} - {""}
    copies = await copies_in(ctx, [ctx.values["group"]])
    return sorted(short_name(one) for one in asked if one.lower() not in copies)


async def _lost_listeners(ctx: StepContext) -> list[LostListener]:
    """Return the listener of the step's failover group, if the group is gone."""
    group = ctx.values["group"]
    try:
        await roles_now(ctx, group)
    except GuardError:
        primary, _ = await former_roles(ctx, group)
        return [await lost_listener(ctx, group["failover_group"]["name"], primary)]
    return []


def _warn_of_lost_group(listener: LostListener) -> Finding:
    text = (
        f"Azure removed the failover group {listener.group}, and its listener with it: the key was"
        " restored after the auto-heal deadline"
    )
    if listener.use_host:
        text += f". Applications must connect to {listener.use_host}"
    return warn("T02", text, "The runbook mhsm-protect-again creates it again.")


async def _inaccessible(ctx: StepContext) -> list[str]:
    members = [str(m["id"]) for m in ctx.values["group"]["members"]]
    answers = await gather(*(ctx.cloud.sql.inaccessible(m) for m in members))
    return [member for member, found in zip(members, answers, strict=True) if found]


REEVALUATE = Reevaluate(
    ActionSpec(
        name="sql.reevaluate",
        title="Revalidate the key of inaccessible databases",
        parameters=(GROUP_INPUT,),
        repeat=Repeat.HARMLESS,
        alters=("databases", "inaccessible", "failover_groups"),
        rest="POST {mi}/reevaluateInaccessibleDatabaseState",
        quiet_ms=60_000,
        poll_ms=10_000,
        settle_ms=7_200_000,
        expected_ms=300_000,
        expected_source="planning value; Business Critical takes longer (restore path)",
        may_be_delegated=True,
        recovers=True,
        reads=("autoheal_window", "incident_at", "inventory", "target_hsm"),
        permissions=Permissions(
            instances=("Microsoft.Sql/managedInstances/reevaluateInaccessibleDatabaseState/action",)
        ),
    )
)

ACTIONS: Final = (REEVALUATE,)
