"""Find what would refuse a switch of protectors before anything is changed.

Each refusal of a later step that can be read from the instances, the inventory, the backup or the
target's keys is read here: when the plan is made, and again at the gates.

Rules:
- Only the key version that databases are encrypted under counts; an older one that cannot be used
  is reported and blocks nothing.
- What cannot be read now is said, and stops nothing: an instance's region may not answer.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.grants import crowded_scopes, grant_command, missing_grants
from drengine.actions.key_use.instances import SECONDARY, as_instance, is_among, short_name
from drengine.actions.key_use.stopped_instances import find_started
from drengine.actions.lookup.inventory import inventory_if_any, source_region
from drengine.actions.lookup.target import is_elsewhere, key_parts, target_hsm
from drengine.actions.lookup.target_keys import (
    NOT_THERE,
    TargetKeys,
    read_target_keys,
    with_lengths,
)
from drengine.actions.sql.prove_databases import dropped_databases
from drengine.errors import AzureError
from drengine.model.addresses import NamedHsm
from drengine.model.catalogue import Needs
from drengine.model.cloud import Database, Instance, KeyLoss, KeyVersion, Protector
from drengine.model.gather import each
from drengine.model.ids import group_of, part_of_id
from drengine.model.inventory import KeyEntry
from drengine.model.keep_known import kept_resources
from drengine.model.known_inputs import as_names, given_object
from drengine.model.outage import date_losses, first_loss, newest_outage
from drengine.model.stopped import is_stopped
from drengine.model.times import DAY_MS, instant_ms, utc_text

_LONGEST_NAMES: Final = 94
"""Signs that the names of HSM and key may have together. Source: "Rotate the TDE protector"."""


def switched_groups(ctx: StepContext) -> Sequence[Mapping[str, Any]]:
    """Return the groups that are switched: one, all of the plan, or as the inventory has them."""
    if group := given_object(ctx.inputs, "group"):
        return [group]
    if "groups" in ctx.plan:
        return ctx.plan["groups"] or ()
    if not ctx.inputs.get("protects_sql"):
        return ()
    given_up = as_names(ctx.inputs.get("written_off_instances"))
    return [
        {"name": one["name"], "members": [one]}
        for one in inventory_if_any(ctx).get("instances") or ()
        if not is_among(one["id"], given_up)
    ]


def _of_plan(ctx: StepContext) -> Sequence[Mapping[str, Any]]:
    """Return the groups whose identities are given roles; those of an inventory are only read."""
    return switched_groups(ctx) if given_object(ctx.inputs, "group") or "groups" in ctx.plan else ()


async def observe_switch(ctx: StepContext) -> dict[str, Any]:
    """Find what would refuse the switch of each instance, and what the inventory lacks."""
    groups = switched_groups(ctx)
    members = [(group, member) for group in groups for member in group["members"]]
    rows = await _instances(ctx, members)
    moving = [row for row in rows if row.get("moves")]
    keys, is_there = await _keys(ctx, [str(row["uri"]) for row in moving])
    for row in moving:
        row.update(_key_facts(ctx, keys, str(row["uri"]), is_there=is_there))
    for row, (_, member) in zip(rows, members, strict=True):
        if row.get("moves") and (old := _unusable_old(keys, member, str(row["uri"]))):
            row["unusable_old"] = old
    inventory = inventory_if_any(ctx)
    recorded = {str(one["id"]).lower(): one for one in inventory.get("instances") or ()}
    given_up = as_names(ctx.inputs.get("written_off_instances"))
    planned = {str(member["id"]).lower() for _, member in members}
    if "stopped" in ctx.plan:
        planned |= {str(entry["instance"]).lower() for entry in ctx.plan["stopped"] or ()}
    else:  # the daily check has no such plan, and has just taken the inventory
        planned |= {key for key, entry in recorded.items() if is_stopped(entry.get("state", ""))}
        # It has its own finding for an instance that the inventory keeps from a predecessor.
        planned |= {
            key
            for key in recorded.keys() & kept_resources(inventory).keys()
            if not ctx.source.holds(recorded[key]["protector"]["uri"])
        }
    left_out = sorted(
        str(one["name"])
        for key, one in recorded.items()
        if key not in planned and not is_among(key, given_up)
    )
    is_for_sql = ctx.inputs.get("protects_sql") is not False
    region = await source_region(ctx) if ctx.inputs.get("written_off") else ""
    return {
        "inventory": inventory.get("taken_at", ""),
        "in_lost_region": sorted(
            str(member["name"])
            for _, member in members
            if region and member.get("location") == region
        ),
        "instances": sorted(rows, key=lambda row: str(row["name"])),
        "unrecorded": sorted(
            str(member["name"])
            for _, member in members
            if inventory and member.get("keys") and str(member["id"]).lower() not in recorded
        ),
        "gone": left_out if is_for_sql and not ctx.inputs.get("only_instances") else [],
        # an approval is bound to these facts: the next are only there where they tell something
        **({"not_asked_for": left_out} if left_out and not is_for_sql else {}),
        **({"copies": copies} if (copies := await _copies_left(ctx, groups)) else {}),
        **({"dropped": dropped} if (dropped := dropped_databases(groups, inventory)) else {}),
        **({"crowded": crowded} if (crowded := crowded_scopes(ctx, _of_plan(ctx))) else {}),
        **({"without_role": roles} if (roles := _roles_not_restored(ctx, recorded)) else {}),
        **({} if not moving or ctx.cloud.sql.tries_keys() else {"tries_nothing": True}),
        **await _started(ctx),
        "partners": [
            {"name": group["name"], **group["elsewhere"]}
            for group in groups
            if "elsewhere" in group
        ],
    }


def _roles_not_restored(ctx: StepContext, recorded: Collection[str]) -> list[dict[str, str]]:
    """Return the roles that new instances may lack after a rebuild under the old name.

    Under a new name, the switch assigns them.
    """
    source_name = str(ctx.inputs.get("source_hsm")).lower()
    if source_name != ctx.target.name.lower() or not inventory_if_any(ctx):
        return []
    return [
        {"name": member["name"], "command": grant_command(ctx.target.name, principal, scope)}
        for group in _of_plan(ctx)
        for member in group["members"]
        if str(member["id"]).lower() not in recorded
        for principal, scope in sorted(missing_grants(ctx, [{"members": [member]}]))
    ]


def _unusable_old(keys: TargetKeys, member: Mapping[str, Any], protector: str) -> list[str]:
    """Return the key versions that an instance has linked beside its protector, and SQL refuses."""
    found = []
    for row in member.get("keys") or ():  # a plan has names, an inventory whole rows
        linked = str(row["name"] if isinstance(row, Mapping) else row).lower()
        name, _, version = linked.partition("_")[2].partition("_")
        if not version:  # a row without a version names no old one
            continue
        problem = keys.problem(f"https://{keys.host}/keys/{name}/{version}")
        if problem not in ("", NOT_THERE) and (name, version) != key_parts(protector.lower()):
            found.append(f"{name}/{version} {problem}")
    return sorted(found)


async def _copies_left(
    ctx: StepContext, groups: Sequence[Mapping[str, Any]]
) -> list[dict[str, str]]:
    """Return the secondaries whose primary is written off, and that no one has made primary yet."""
    left = []
    for group in groups:
        lost = group.get("written_off") or {}
        if lost.get("role") != SECONDARY:
            continue
        (member,) = group["members"]
        try:
            now = await ctx.cloud.sql.failover_groups([as_instance(member)])
        except AzureError:  # it is listed as it was when the plan was made
            roles = [SECONDARY]
        else:
            roles = [one.role for one in now if one.name == lost["failover_group"]]
        if any(role.lower() == SECONDARY.lower() for role in roles):
            place = {part: str(member[part]) for part in ("name", "resource_group", "location")}
            left.append({**lost, **place})
    return left


async def _instances(
    ctx: StepContext, members: Sequence[tuple[Mapping[str, Any], Mapping[str, Any]]]
) -> list[dict[str, Any]]:
    """Read each group's members as they are now; of one that cannot be read, why."""
    rows = [
        {"name": member["name"], "group": group["name"]}
        | ({"unplanned": group["unread"]} if "unread" in group else {})
        for group, member in members
    ]
    ids = [str(member["id"]) for _, member in members]
    subscriptions = sorted({_subscription(one) for one in ids})
    found = await each(partial(_live, ctx, ids), subscriptions)
    live = dict(zip(subscriptions, found, strict=True))

    async def read(instance: str) -> dict[str, Any]:
        listed = live[_subscription(instance)]
        if isinstance(listed, AzureError):
            return {"unread": listed.message}
        return await _instance(ctx, instance, listed.get(instance.lower()))

    return [{**row, **facts} for row, facts in zip(rows, await each(read, ids), strict=True)]


def _subscription(instance: str) -> str:
    return part_of_id(instance, "subscriptions").lower()


async def _live(
    ctx: StepContext, ids: Sequence[str], subscription: str
) -> dict[str, Instance] | AzureError:
    """Return the instances of a subscription; one group of many is not worth the list of all."""
    found: Sequence[Instance | None]
    try:
        if given_object(ctx.inputs, "group"):
            there = [one for one in ids if _subscription(one) == subscription]
            found = await each(ctx.cloud.sql.get, there)
        else:
            found = await ctx.cloud.sql.instances(subscription)
    except AzureError as error:
        return error
    return {one.id.lower(): one for one in found if one is not None}


async def _instance(ctx: StepContext, instance: str, live: Instance | None) -> dict[str, Any]:
    try:
        protector = await ctx.cloud.sql.protector(instance)
    except AzureError as error:
        if live is None or not live.is_stopped:
            return {"unread": error.message}
        # It was stopped after the plan was made.
        protector = Protector("", "", live.key_id, "", auto_rotation=False)
    return {
        "state": live.state if live else "gone",
        "has_identity": bool(live and live.principals),
        "uri": protector.uri,
        "rotates": protector.auto_rotation,
        "moves": not is_elsewhere(ctx, protector.uri),
    }


async def _keys(ctx: StepContext, kids: Iterable[str]) -> tuple[TargetKeys, bool]:
    """Return the key versions that the target has, or will have, and whether it has them now."""
    if "original" in ctx.plan:  # a failback restores the keys of the present HSM
        return await _read_keys(ctx, kids, ctx.source), True
    hsm = await target_hsm(ctx)
    if hsm is not None and hsm.activation_status == "Active" and "backup" not in ctx.plan:
        return await _read_keys(ctx, kids, ctx.target), True
    if not (inventory := inventory_if_any(ctx)):  # nothing tells what the backup holds
        return TargetKeys(ctx.target.host, ctx.now_ms, None), False
    backup = instant_ms((ctx.plan.get("backup") or {}).get("taken_at"))
    versions: dict[str, list[KeyVersion]] = {}
    for key in inventory["keys"]:
        if backup is None or int(key.get("created") or 0) * 1000 <= backup:
            versions.setdefault(str(key["name"]).lower(), []).append(_version(key))
    return TargetKeys(ctx.target.host, ctx.now_ms, versions), False


async def _read_keys(ctx: StepContext, kids: Iterable[str], hsm: NamedHsm) -> TargetKeys:
    try:
        return await with_lengths(ctx, await read_target_keys(ctx, kids, hsm))
    except AzureError:  # each instance is asked itself before its switch
        return TargetKeys(hsm.host, ctx.now_ms, None)


def _version(key: KeyEntry) -> KeyVersion:
    return KeyVersion(
        name=str(key["name"]),
        version=str(key["version"]),
        kid="",
        kty="",
        key_ops=(),
        enabled=key.get("enabled") is not False,
        created=key.get("created"),
        nbf=key.get("nbf"),
        exp=key.get("exp"),
        n=str(key.get("n") or ""),
    )


def _key_facts(ctx: StepContext, keys: TargetKeys, uri: str, *, is_there: bool) -> dict[str, Any]:
    """Return what is known against a protector's key."""
    name, version = key_parts(uri)
    found: dict[str, Any] = {"key": "/".join(filter(None, (name, version)))}
    if len(ctx.target.name) + len(name) > _LONGEST_NAMES:
        found["too_long"] = _LONGEST_NAMES
    if problem := keys.problem(uri):
        if problem == NOT_THERE and not is_there:
            problem = _why_lacking(ctx, version)
        found |= {"problem": problem, "remedy": keys.remedy(uri)}
    elif bits := keys.unfit_bits(uri):
        found["problem"] = f"has a newer version of {bits} bits, and SQL takes 2048 or 3072"
        found["remedy"] = f"Create one that it takes: {keys.new_version_command(uri)}"
    elif newer := keys.newer_unusable(uri):
        found["newer"] = newer
    return found


def _why_lacking(ctx: StepContext, version: str) -> str:
    """Return why a key version is not expected on a target that is not restored yet."""
    inventory = inventory_if_any(ctx)
    listed, backup = str(inventory.get("taken_at")), (ctx.plan.get("backup") or {}).get("taken_at")
    is_recorded = any(str(key["version"]) == version for key in inventory["keys"])
    if backup and (is_recorded or (instant_ms(backup) or 0) <= (instant_ms(listed) or 0)):
        return f"is newer than the backup of {backup}: that does not hold it"
    held = f"; whether the backup of {backup} holds it is unknown" if backup else ""
    return f"is not in the inventory of {listed}{held}"


async def observe_stopped(ctx: StepContext) -> dict[str, Any]:
    """Find which of the instances are stopped, or on their way there or back."""
    ids = {str(one["id"]).lower() for group in switched_groups(ctx) for one in group["members"]}
    listed = await each(partial(_live, ctx, sorted(ids)), sorted(set(map(_subscription, ids))))
    # A region that doesn't respond is reported by another fact.
    there = [one for some in listed if isinstance(some, dict) for one in some.values()]
    stopped = [
        [instance.name, group_of(instance.id), instance.state]
        for instance in there
        if instance.id.lower() in ids and instance.is_stopped
    ]
    return {"instances": sorted(stopped), **await _started(ctx)}


async def _started(ctx: StepContext) -> dict[str, list[str]]:
    """Return the fact that names the plan's stopped instances that are running now, if any."""
    started = await find_started(ctx)
    return {"started": started} if started else {}


async def observe_key_losses(ctx: StepContext) -> dict[str, Any]:
    """Find which databases are inaccessible, and since when by the activity log."""
    members = [member for group in switched_groups(ctx) for member in group["members"]]
    listed = await each(partial(_inaccessible, ctx), members)
    sick = {
        str(member["id"]): databases
        for member, databases in zip(members, listed, strict=True)
        if databases
    }
    unchecked = sorted(
        short_name(str(member["id"]))
        for member, databases in zip(members, listed, strict=True)
        if databases is None
    )
    incident = instant_ms(ctx.inputs.get("incident_at")) or ctx.now_ms
    since = utc_text(max(min(incident, ctx.now_ms) - DAY_MS, 0))
    answers = await each(lambda instance: _losses(ctx, instance, since), sick)
    inventory = inventory_if_any(ctx) if sick else {}
    dated = []
    for instance, (log, _) in zip(sick, answers, strict=True):
        dated += date_losses(short_name(instance), sick[instance], log, inventory)
    outage = newest_outage(dated)
    past_window = {database.name for database in dated} - {database.name for database in outage}
    return {
        "cached": _on_cached_keys(ctx, members),
        "inaccessible": sorted(database.name for database in outage),
        "past_window": sorted(past_window),
        "first": first_loss(outage),
        "undated": sum(not database.lost_at for database in outage),
        "ended": any(database.has_window_ended for database in outage),
        "unread": next((why for _, why in answers if why), ""),
        **({"unchecked": unchecked} if unchecked else {}),
    }


def _on_cached_keys(ctx: StepContext, members: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the instances that have nothing but a cached key until they are switched."""
    is_lost = bool(ctx.inputs.get("location") or ctx.inputs.get("own_target"))
    if given_object(ctx.inputs, "group") or not is_lost:
        return []
    return sorted(
        str(member["name"])
        for member in members
        if (member.get("protector") or {}).get("moves") is not False
    )


async def _inaccessible(ctx: StepContext, member: Mapping[str, Any]) -> Sequence[Database] | None:
    """Return an instance's inaccessible databases; None if they can't be listed."""
    try:
        return await ctx.cloud.sql.inaccessible(str(member["id"]))
    except AzureError:
        return None


async def _losses(ctx: StepContext, instance: str, since: str) -> tuple[Sequence[KeyLoss], str]:
    group = group_of(instance)
    try:
        return await ctx.cloud.sql.losses(group, since), ""  # one read for all, within a moment
    except AzureError as error:
        return (), error.message


FACTS: Final = (
    FactSpec(
        "switch",
        observe_switch,
        needs=Needs(("target_hsm", "resource_group"), at_times=("source_hsm",)),
        reads=(
            "backup.resolve",
            "hsm.original",
            "inventory",
            "only_instances",
            "protects_sql",
            "sqlmi.groups",
            "sqlmi.stopped",
            "written_off",
            "written_off_instances",
        ),
    ),
    FactSpec(
        "key-losses",
        observe_key_losses,
        reads=(
            "incident_at",
            "inventory",
            "location",
            "own_target",
            "protects_sql",
            "sqlmi.groups",
            "written_off_instances",
        ),
    ),
    FactSpec(
        "stopped",
        observe_stopped,
        reads=(
            "inventory",
            "protects_sql",
            "sqlmi.groups",
            "sqlmi.stopped",
            "written_off_instances",
        ),
    ),
)
