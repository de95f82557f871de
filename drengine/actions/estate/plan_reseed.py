"""Plan which failover groups are reseeded after a recovery, and compare them with the inventory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, PastRun, StepContext
from drengine.actions.estate.reseed import refusals
from drengine.actions.key_use.instances import SECONDARY, is_among, is_stopped_now, short_name
from drengine.actions.lookup.inventory import inventory_if_any, read_inventory
from drengine.actions.lookup.predecessors import earlier_inventory
from drengine.actions.sql.compare_settings import added_instances
from drengine.actions.sql.fail_over import FAIL_OVER, is_in_sync
from drengine.actions.sql.group_history import INSTANCE_ID, primary_views
from drengine.actions.sql.lost_copies import (
    INACCESSIBLE,
    ONLINE,
    Pair,
    Seen,
    create_command,
    failovers_since_inventory,
    has_discard_tag,
    is_seeding,
    list_command,
    obstacles,
    read_pair,
    reseed_commands,
)
from drengine.actions.sql.reseed_checks import missing_endpoints
from drengine.errors import AzureError
from drengine.model.catalogue import READ_ACCESS, READ_ROLES, Needs, Parameter
from drengine.model.cloud import group_policy
from drengine.model.endpoints import Endpoint
from drengine.model.follow_up import accepted_ids, item_id
from drengine.model.gather import each
from drengine.model.ids import group_of, is_same_id, region_key
from drengine.model.inventory import InstanceEntry, Inventory, objects_in
from drengine.model.keep_known import last_read_at
from drengine.model.known_inputs import as_names, given_object
from drengine.model.resources import Change, Next
from drengine.model.run import StepState
from drengine.model.times import instant_ms, utc_seconds, utc_text
from drengine.rules.dropping import Obstacle, format_reasons
from drengine.shell import command

_TEAM: Final = "database owner"
_SECONDARY_KEY_STEPS: Final = ("link-secondary", "switch-secondary")
"""The steps of `sqlmi-repoint-group` that give a secondary the key of a new HSM."""
_HSM_KEY_ACTIONS: Final = ("hsm.restore", "hsm.recover_deleted")
"""The actions before which the production HSM has no keys."""

_Key = tuple[str, frozenset[str]]


def _key(pair: Pair) -> _Key:
    return pair.group.lower(), frozenset({pair.primary.lower(), pair.secondary.lower()})


async def discover_reseed(ctx: StepContext) -> dict[str, Any]:
    """Find the failover groups that a recovery has left without their secondary.

    `groups` are reseeded. `recorded` are all that the recovery or the inventory knows, each with
    the reason if it is left to people. `written_off` are the instances that the recovery gave up.
    After several losses in a row, only an earlier recovery may have read the roles.
    """
    runs = list(_with_children(ctx, str(ctx.values["run"])))
    earlier = [list(_with_children(ctx, run)) for run in as_names(ctx.values.get("earlier"))]
    given = ctx.values.get("inventory")
    inventory = read_inventory(ctx.objects, given) if given else {}
    written_off = sorted(
        {name for some in (runs, *earlier) for run in some for name in _written_off(run)}
    )
    found = _dated(_of_recovery(runs), inventory)
    for some in sorted(earlier, key=lambda some: -some[0].state.created_ms):
        # A later inventory would not show that a primary was replaced between the two losses.
        own = earlier_inventory(ctx, _inputs(some[0]).get("inventory"))
        for key, read in _dated(_of_recovery(some), own).items():
            found[key] = _joined(read, found[key]) if key in found else read
    known = _dated(_of_inventory(inventory), inventory)
    for key, read in found.items():
        known[key] = replace(read, policy=known[key].policy if key in known else {})
    often = Counter(name for name, _ in known)
    pairs = [
        replace(one, name=f"{one.group}-{short_name(one.primary)}") if often[name] > 1 else one
        for (name, _), one in known.items()
    ]
    pairs.sort(key=lambda one: one.name)
    planned = await each(lambda one: _planned(ctx, one, written_off), pairs)
    return {
        "groups": [pair.to_json() for pair, is_due in planned if is_due],
        "recorded": [pair.to_json() for pair, _ in planned],
        "written_off": written_off,
    }


def _dated(pairs: Mapping[_Key, Pair], inventory: Inventory) -> dict[_Key, Pair]:
    """Return the pairs with the inventory's dates, and whether it has other roles for them."""
    dates, recorded = _creation_dates(inventory), _of_inventory(inventory)
    dated = {}
    for key, pair in pairs.items():
        has_other_roles = key in recorded and not is_same_id(recorded[key].primary, pair.primary)
        dated[key] = replace(
            pair,
            originals=dates.get(pair.primary.lower(), {}),
            replicas=dates.get(pair.secondary.lower(), {}),
            recorded_at=_last_read(inventory, pair),
            recorded_primary=recorded[key].primary if key in recorded else "",
            failed_over=pair.failed_over or has_other_roles,
        )
    return dated


def _last_read(inventory: Inventory, pair: Pair) -> str:
    """Return the time of the oldest value that an inventory has of a group and its databases."""
    members = (pair.primary, pair.secondary)
    times = [last_read_at(inventory, member, "databases") for member in members]
    times += [
        last_read_at(inventory, view.get("id"))
        for view in primary_views(inventory)
        if is_among(view["primary"], members)
    ]
    return min(times)


def _joined(earlier: Pair, later: Pair) -> Pair:
    """Return a group that two recoveries have read. Its copies may date from the earlier loss."""
    oldest = min(earlier, later, key=lambda pair: pair.recorded_at)
    joined = replace(
        later,
        since=min(earlier.since, later.since),
        recorded_at=oldest.recorded_at,
        recorded_primary=oldest.recorded_primary,
    )
    if not is_same_id(earlier.primary, later.primary):
        return replace(joined, failed_over=True)
    return replace(
        joined,
        failed_over=earlier.failed_over or later.failed_over,
        originals={**later.originals, **earlier.originals},
    )


def _with_children(ctx: StepContext, run: str) -> Iterator[PastRun]:
    """Yield a run and all runs below it, each before its children."""
    past = ctx.past_run(run)
    yield past
    for step in past.state.steps.values():
        for child in step.children.values():
            yield from _with_children(ctx, child.run)


def _inputs(run: PastRun) -> Mapping[str, Any]:
    inputs = run.state.first_record["inputs"]
    return dict(inputs)


def _written_off(run: PastRun) -> list[str]:
    lost = given_object(run.plan, "lost").get("instances")
    return [*as_names(_inputs(run).get("written_off_instances")), *as_names(lost)]


def _of_recovery(runs: Sequence[PastRun]) -> dict[_Key, Pair]:
    """Return each group with the roles that the recovery read last while the group existed.

    Its plan counts as a reading: an undelete has no other, and a late heal may remove the group
    before the step that reads the roles.
    """
    began_ms = runs[0].state.created_ms
    incident_ms = instant_ms(_inputs(runs[0]).get("incident_at")) or began_ms
    since = utc_seconds(min(began_ms, incident_ms))
    found: dict[_Key, Pair] = {}
    for run in runs:
        planned: Any = run.plan.get("groups") or ()
        for group in planned:
            if pair := _as_planned(group, since):
                seen_lost = _seen_lost(group, run.state.created_ms)
                found.setdefault(_key(pair), replace(pair, seen_lost=seen_lost))
    for action in (READ_ROLES, FAIL_OVER.spec.name):
        for run in runs:
            own, step = given_object(_inputs(run), "group"), run.by_action.get(action)
            if step is None or not (pair := _as_planned(own, since)):
                continue
            pair, primary = found.get(_key(pair), pair), str(step.outputs.get("primary") or "")
            if is_same_id(primary, pair.secondary):
                pair = replace(pair, primary=pair.secondary, secondary=pair.primary)
                pair = replace(pair, failed_over=True)
            elif action != READ_ROLES and step.may_have_changed:
                pair = replace(pair, failed_over=True)
            found[_key(pair)] = pair
    began = [step.began_ms for run in runs for step in run.state.steps.values() if step.began_ms]
    recovered_at = utc_text(max(began)) if began else ""
    return {
        key: replace(
            pair, key_absent_until=_key_absent_until(runs, pair), recovered_at=recovered_at
        )
        for key, pair in found.items()
    }


def _seen_lost(group: Mapping[str, Any], run_created_ms: int) -> dict[str, str]:
    """Return the copies that a run's plan read as inaccessible. A plan is older than its run."""
    return {
        str(database["name"]).lower(): utc_text(run_created_ms)
        for member in group["members"]
        if member.get("role") == SECONDARY
        for database in member.get("databases") or ()
        if database.get("status") == INACCESSIBLE
    }


def _key_absent_until(runs: Sequence[PastRun], pair: Pair) -> str:
    """Return the last time at which the journals show the secondary without its key, if any."""
    steps: list[StepState] = []
    for run in runs:
        for action in _HSM_KEY_ACTIONS:
            step = run.by_action.get(action)
            if step is not None and step.sends > step.refused:
                steps.append(step)
        access = run.by_action.get(READ_ACCESS)
        if access is not None and _shows_no_access(access.outputs.get("access"), pair.secondary):
            steps.append(access)
        group = _as_planned(given_object(_inputs(run), "group"), "")
        if group is not None and _key(group) == _key(pair):
            sent = [run.state.steps.get(step_id) for step_id in _SECONDARY_KEY_STEPS]
            # A link may be enough for the secondary to use the key, so the first request counts.
            steps += [step for step in sent if step is not None and step.sends][:1]
    times = [step.began_ms for step in steps if step.began_ms is not None]
    return utc_text(max(times)) if times else ""


def _shows_no_access(access: Any, instance: str) -> bool:
    """Whether the facts of `sql.key_access` show that an instance could not use its key."""
    if not access:
        return False
    rows = [row for row in access["instances"] if is_same_id(row["id"], instance)]
    if not rows:
        return False
    is_every_key_unusable = bool(access["keys"]) and all(key["problem"] for key in access["keys"])
    return is_every_key_unusable or bool(rows[0]["lacks"])


def _as_planned(group: Mapping[str, Any], since: str) -> Pair | None:
    """Return a group of `sqlmi.groups`; None for an instance that is alone."""
    members = sorted(group.get("members") or (), key=lambda one: one.get("role") == SECONDARY)
    if not group.get("failover_group") or not members or members[-1].get("role") != SECONDARY:
        return None
    name, (primary, secondary) = str(group["failover_group"]["name"]), members
    copies = sorted(str(one["name"]).lower() for one in secondary.get("databases") or ())
    return Pair(name, name, primary["id"], secondary["id"], since=since, read_as_copies=copies)


def _of_inventory(inventory: Inventory) -> dict[_Key, Pair]:
    """Return the groups of an inventory."""
    pairs = {}
    for view in primary_views(inventory):
        name, policy = view["name"], group_policy(view.get("policy"))
        pair = Pair(name, name, view["primary"], view["secondary"], policy=policy)
        pairs[_key(pair)] = pair
    return pairs


def _instances(inventory: Inventory) -> list[InstanceEntry]:
    listed = objects_in(inventory.get("instances"))
    return [one for one in listed if INSTANCE_ID.fullmatch(str(one.get("id")))]


def _creation_dates(inventory: Inventory) -> dict[str, dict[str, str]]:
    return {
        instance["id"].lower(): {
            str(one.get("name")).lower(): str(one.get("created") or "")
            for one in objects_in(instance.get("databases"))
        }
        for instance in _instances(inventory)
    }


async def _located(ctx: StepContext, pair: Pair) -> Pair:
    """Return the pair with its regions.

    Raises:
        AzureError: an instance can't be read, or no longer exists.
    """
    first, second = await each(ctx.cloud.sql.get, (pair.primary, pair.secondary))
    if first is None or second is None:
        gone = short_name(pair.secondary if first else pair.primary)
        hint = "Create a new partner instance, and then the failover group."
        raise AzureError(f"the instance {gone} no longer exists", hint=hint, status=404)
    return replace(pair, location=first.location, partner_location=second.location)


def _with_endpoints(ctx: StepContext, pair: Pair) -> Pair:
    """Return the pair with the private endpoints through which its secondary may reach the HSM.

    Those are the ones in its region. If there is none, it may use any, through a peered network.
    """
    network: Any = ctx.values.get("network") or {}
    hsm = short_name(str(network.get("id") or ""))
    entries = [*network.get("endpoints", ())]
    entries += [left_out["endpoint"] for left_out in network.get("left_out", ())]
    recorded = [Endpoint.from_json(entry) for entry in entries]
    region = region_key(pair.partner_location)
    usable = recorded
    if any(region_key(endpoint.location) == region for endpoint in recorded):
        # The region of an endpoint that could not be read isn't known.
        usable = [each for each in recorded if region_key(each.location) in (region, "")]
    accepted = accepted_ids(ctx.values.get("accept"))
    unwanted = [
        endpoint
        for endpoint in recorded
        if item_id("endpoints", Change(endpoint.id, "", _TEAM, Next.PEOPLE)) in accepted
    ]
    wanted = [endpoint for endpoint in usable if endpoint not in unwanted]
    if not wanted:
        return pair
    ids = [endpoint.for_hsm(hsm).id for endpoint in wanted]
    return replace(pair, hsm=hsm, endpoints=ids, endpoint_count=len(recorded) - len(unwanted))


def _planned_endpoints(ctx: StepContext) -> list[str]:
    """Return the ids of the private endpoints that the plan doesn't leave to people."""
    network: Any = ctx.values.get("network") or {}
    if network.get("left_to_people"):
        return []
    return [str(endpoint["id"]) for endpoint in network.get("endpoints", ())]


async def _endpoint_obstacles(
    ctx: StepContext, pair: Pair, coming: Sequence[str] = ()
) -> list[Obstacle]:
    """Return the secondary's missing private endpoints, except those that the run will create."""
    return [
        Obstacle(
            f"the private endpoint {short_name(endpoint)} must exist first",
            remedy=command("az network private-endpoint show --ids {}", endpoint),
        )
        for endpoint in await missing_endpoints(ctx, pair)
        if endpoint not in coming
    ]


def _needs_partner(pair: Pair, lost: str) -> str:
    survivor = pair.secondary if lost == pair.primary else pair.primary
    create = command("az sql mi create --dns-zone-partner {}", survivor)
    return (
        f"the recovery wrote {short_name(lost)} off, so the group needs a new partner. Unless its"
        " region returns, create an empty instance with the same storage size in another region"
        f" ({create}), connect the two virtual networks, link the protector's key to it (az sql mi"
        f" key create), delete {pair.group}, and create it again with the new instance (az sql"
        " instance-failover-group create)"
    )


def _was_failed_back(pair: Pair, seen: Seen) -> bool:
    """Whether the group was failed back after the recovery had read its roles.

    A group that is gone shows no roles, but a late heal, which removes it, works only on a primary.
    """
    if not pair.failed_over or (seen.groups and not seen.has_turned):
        return False
    is_primary_down = all(database.status == INACCESSIBLE for database in seen.originals.values())
    statuses_on_secondary = {database.status for database in seen.replicas.values()}
    return is_primary_down and statuses_on_secondary == {ONLINE}


def _with_swapped_roles(pair: Pair) -> Pair:
    """Return the pair after a failback, without the times that concern the other instance."""
    return replace(
        pair,
        primary=pair.secondary,
        secondary=pair.primary,
        location=pair.partner_location,
        partner_location=pair.location,
        originals=pair.replicas,
        replicas=pair.originals,
        seen_lost={},
        key_absent_until="",
    )


async def _planned(ctx: StepContext, pair: Pair, written_off: Sequence[str]) -> tuple[Pair, bool]:
    """Return the pair with what is to be done, and whether this run does it."""
    if lost := [one for one in (pair.primary, pair.secondary) if is_among(one, written_off)]:
        return replace(pair, why=_needs_partner(pair, lost[0])), False
    try:
        pair = await _located(ctx, pair)
        seen = await read_pair(ctx, pair)
        if _was_failed_back(pair, seen):
            pair = _with_swapped_roles(pair)
            seen = await read_pair(ctx, pair)
        pair = _with_endpoints(ctx, pair)
        copies = [one.name for one in seen.replicas.values() if one.status == INACCESSIBLE]
        if seen.groups and not copies:
            return pair, False
        if copies:
            pair = replace(pair, discards_writes=await has_discard_tag(ctx, pair))
        due = replace(pair, copies=copies, replaces=bool(seen.groups))
        if own := [one for one in seen.here if pair.is_group(one) and one.policy]:
            due = replace(due, policy=own[0].policy)  # people may have changed it on purpose
        found = await obstacles(ctx, due, seen) or await refusals(ctx, due)
        if copies:
            found += await _endpoint_obstacles(ctx, due, _planned_endpoints(ctx))
        if copies and not found and (await failovers_since_inventory(ctx, due)).logged:
            due = replace(due, failed_over=True)  # so that the gate names it
    except AzureError as error:
        return replace(pair, why=error.message), False
    return (replace(pair, why=format_reasons(found)), False) if found else (due, True)


async def observe_reseed(ctx: StepContext) -> list[dict[str, Any]]:
    """Which databases are dropped, and which failover groups are created?

    This is the plan's list, which the run's own requests don't change. Each drop checks Azure.
    """
    return [
        {
            "failover_group": pair.id,
            "primary": pair.primary,
            "secondary": pair.secondary,
            "drop": [pair.copy_id(name) for name in pair.copies],
            "delete_group_first": pair.replaces,
            "policy": pair.policy,
            **({"discards_writes": True} if pair.discards_writes else {}),
            **({"failed_over": True} if pair.failed_over and pair.copies else {}),
        }
        for pair in _due(ctx)
    ]


def _due(ctx: StepContext) -> list[Pair]:
    """Return the groups that this run reseeds."""
    return [Pair.from_json(one) for one in ctx.plan["reseed"]["groups"]]


def _lost(ctx: StepContext) -> list[str]:
    """Return the instances that the recoveries wrote off."""
    return as_names(ctx.plan["reseed"]["written_off"])


async def is_still_written_off(ctx: StepContext, instance: str) -> bool:
    """Return whether a recovery wrote an instance off, and nothing shows that it is back.

    Azure lists the last known state of a lost region's instances. Only a failover group that is in
    sync shows that one is back.
    """
    plan = given_object(ctx.plan, "reseed")
    if not is_among(instance, as_names(plan.get("written_off"))):
        return False
    for pair in map(Pair.from_json, ctx.plan["reseed"]["recorded"]):
        is_member = any(is_same_id(instance, member) for member in (pair.primary, pair.secondary))
        if is_member and (await _group_change(ctx, pair)).next is Next.NOTHING:
            return False
    return True


async def group_changes(ctx: StepContext) -> list[Change]:
    """Compare each recorded failover group with Azure, and check every database, also new ones."""
    plan: Any = ctx.plan["reseed"]
    pairs = [Pair.from_json(one) for one in plan["recorded"]]
    groups = await each(lambda one: _group_change(ctx, one), pairs)
    reseeded = {pair.copy_id(name).lower() for pair in _due(ctx) for name in pair.copies}
    instances = [*_instances(inventory_if_any(ctx)), *await added_instances(ctx)]
    lost = [one["id"] for one in instances if await is_still_written_off(ctx, one["id"])]
    databases = await each(lambda one: _database_changes(ctx, one, lost, reseeded), instances)
    paired = {member.lower() for pair in pairs for member in (pair.primary, pair.secondary)}
    alone = [
        _lost_instance(one)
        for one in instances
        if one["id"] in lost and one["id"].lower() not in paired
    ]
    return [*groups, *alone, *(one for some in databases for one in some)]


def _lost_instance(recorded: InstanceEntry) -> Change:
    """Return an instance that was written off and has no partner, whatever Azure lists for it."""
    instance = str(recorded["id"])
    why = (
        "the recovery wrote it off, and it has no partner. Unless its region returns, create a new"
        " instance (az sql mi create), link the protector's key to it (az sql mi key create), and"
        " geo-restore each database there (az sql midb recover)"
    )
    text = "az sql recoverable-midb list -g {} --instance-name {}"
    commands = (command(text, group_of(instance), short_name(instance)),)
    title = f"the instance {short_name(instance)}"
    return Change(instance, title, _TEAM, Next.PEOPLE, commands=commands, why=why)


async def _group_change(ctx: StepContext, pair: Pair) -> Change:
    name, title = f"{group_of(pair.primary)}/{pair.group}", f"the failover group {pair.group}"
    try:
        pair = pair if pair.location else await _located(ctx, pair)
        name, seen = pair.id, await read_pair(ctx, pair)
        due, why, commands = await _compared(ctx, pair, seen)
    except AzureError as error:
        due, why = Next.PEOPLE, pair.why or f"it can't be read: {error.message}"
        commands = (list_command(pair.primary), list_command(pair.secondary))
    return Change(name, title, _TEAM, due, commands=commands, why=why)


async def _compared(ctx: StepContext, pair: Pair, seen: Seen) -> tuple[Next, str, tuple[str, ...]]:
    """Return what a group needs, why, and the commands. Either instance may be its primary."""
    own = [one for one in seen.groups if pair.is_group(one)]
    lost = [one.name for one in seen.replicas.values() if one.status == INACCESSIBLE]
    if not own or lost:
        return await _without_secondary(ctx, pair, seen, lost, exists=bool(own))
    text = "az sql instance-failover-group show -g {} -l {} -n {}"
    show = (command(text, group_of(pair.primary), pair.location, pair.group),)
    if any(map(is_seeding, own)):
        return Next.WAIT, "it is still seeding", show
    if not all(map(is_in_sync, own)):
        state = next(one.state for one in own if not is_in_sync(one)) or "unknown"
        return Next.PEOPLE, "; ".join(filter(None, (f"its state is {state}", pair.why))), show
    if seen.has_turned:
        pair = _with_swapped_roles(pair)
    elif absent := sorted(seen.originals.keys() - seen.replicas.keys()):
        commands = show if seen.replicas else reseed_commands(pair, seen, ())
        return Next.PEOPLE, f"its secondary has no copy of {absent[0]}", commands
    if any(own[0].policy.get(part) != value for part, value in pair.policy.items()):
        return Next.PEOPLE, "its policy differs from the inventory's", (create_command(pair),)
    return Next.NOTHING, "", ()


async def _without_secondary(
    ctx: StepContext, pair: Pair, seen: Seen, lost: Sequence[str], *, exists: bool
) -> tuple[Next, str, tuple[str, ...]]:
    """Return the same for a group that is gone, or whose secondary has lost copies."""
    found = await obstacles(ctx, replace(pair, copies=lost), seen)
    state = "its secondary has inaccessible databases" if exists else "it does not exist"
    if not found and any(one.name == pair.name for one in _due(ctx)):
        return Next.LATER, "", reseed_commands(pair, seen, found)
    if any(is_among(one, _lost(ctx)) for one in (pair.primary, pair.secondary)):
        lists = list_command(pair.primary), list_command(pair.secondary)
        return Next.PEOPLE, f"{state}; {pair.why}", lists
    if not any(one.endangers for one in found):
        found += await refusals(ctx, replace(pair, copies=lost, replaces=exists))
        found += await _endpoint_obstacles(ctx, pair)
    if reason := format_reasons(found) or pair.why:
        state += f", and drengine does not reseed it, because {reason}"
    return Next.PEOPLE, state, reseed_commands(pair, seen, found)


async def _database_changes(
    ctx: StepContext, recorded: InstanceEntry, written_off: Sequence[str], reseeded: set[str]
) -> list[Change]:
    instance, listed = str(recorded["id"]), dict[str, str]()
    names = {
        str(one.get("name")).lower(): one.get("name")
        for one in objects_in(recorded.get("databases"))
    }
    why = "the recovery wrote its instance off" if is_among(instance, written_off) else ""
    try:
        for one in () if why else await ctx.cloud.sql.databases(instance):
            listed[one.name.lower()] = one.status
            names.setdefault(one.name.lower(), one.name)
    except AzureError as error:
        why = error.message
    is_online = not why and all(status == ONLINE for status in listed.values())
    if not is_online and not is_among(instance, written_off):
        if await is_stopped_now(ctx.cloud, instance):
            return []  # the comparison of its protector names it
        if not names:
            title = f"the databases of {short_name(instance)}"
            return [Change(instance, title, _TEAM, Next.PEOPLE, why=why)]
    found = []
    for name in map(str, names.values()):
        status = listed.get(name.lower(), "not listed")
        title = f"the database {short_name(instance)}/{name}"
        change = Change(f"{instance}/databases/{name}", title, _TEAM, Next.NOTHING)
        if status != ONLINE and change.id.lower() in reseeded:
            change = replace(change, next=Next.LATER, commands=(list_command(instance),))
        elif status != ONLINE:
            commands, reason = (list_command(instance),), why or f"it is {status}"
            change = replace(change, next=Next.PEOPLE, commands=commands, why=reason)
        found.append(change)
    return found


DISCOVERIES: Final = (
    DiscoverySpec(
        "sqlmi.reseed",
        discover_reseed,
        (
            Parameter("run", "the recovery", type="string"),
            Parameter("inventory", "the one from before the loss", required=False, type="object"),
            Parameter(
                "earlier",
                "the recoveries before it after which the estate was not protected again",
                required=False,
                type="string_list",
            ),
            Parameter("network", "what `hsm.network` found", required=False, type="object"),
            Parameter("accept", "ids of unwanted items", required=False, type="string_list"),
        ),
    ),
)

FACTS: Final = (FactSpec("reseed", observe_reseed, needs=Needs(("sqlmi.reseed",))),)
