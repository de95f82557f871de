"""Name what databases have lost although they are Online again, and how people give it back.

Azure takes settings and restore history from databases that lacked their key for longer than they
heal by themselves. Source: "Azure SQL Transparent Data Encryption with customer-managed key".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from drengine.actions.action import ReadAction, StepContext, Verified
from drengine.actions.key_use.instances import (
    PRIMARY,
    SECONDARY,
    as_instance,
    is_stopped_now,
    roles_now,
    short_name,
)
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.sql.compare_settings import (
    Tags,
    missing_tags,
    recorded_groups,
    recorded_instances,
    retention_changes_of,
    tag_command,
    tags_of,
)
from drengine.actions.sql.forced_failovers import find_failovers
from drengine.actions.sql.forced_failovers import recorded_groups as groups_of_inventory
from drengine.actions.sql.former_roles import former_roles
from drengine.errors import AzureError, GuardError, NotAuthorized
from drengine.model.catalogue import READ_ACCESS, ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import DEFAULT_VALIDITY_SECONDS, Database, expiry_text, group_policy
from drengine.model.excerpts import whole
from drengine.model.findings import BRIEF, named, ok, warn
from drengine.model.follow_up import FAILOVER_GROUPS, mark_tasks, protect_command
from drengine.model.gather import each, gather
from drengine.model.ids import is_same_id, part_of_id
from drengine.model.inventory import InstanceEntry, objects_in
from drengine.model.listeners import LostListener, listener_outputs
from drengine.model.outcome import LOSSES, Loss
from drengine.model.resources import Change, Next, one_line
from drengine.model.retention import long_term
from drengine.model.run import WORK_LEFT
from drengine.model.times import instant_ms, utc_seconds
from drengine.rules.key_access import EXPIRED
from drengine.shell import command, new_version_command

_AT_ONCE: Final = 16
_LOSS_NAMES: Final = {
    Loss.HISTORY: "point-in-time restore history",
    Loss.FAILOVER_GROUP: "failover groups",
    Loss.RETENTION: "long-term retention policies",
    Loss.TAGS: "database tags",
}
_RESTORED_AS: Final = {Loss.FAILOVER_GROUP: FAILOVER_GROUPS, Loss.RETENTION: "retention"}
"""A loss -> the kind of resource whose comparison by a follow-up closes its task."""

_LISTED: Final = 200
"""So many things are listed as work: no one reads thousands, nor do they fit into a record."""


class _Lost(NamedTuple):
    """What is lost of one kind, and the manual task; empty if another step reports the task."""

    kind: Loss
    names: Sequence[str]
    task: str
    listener: LostListener | None = None


class LostSettings(ReadAction):
    """Compare failover groups, restore history, retention policies and tags with before."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Read what there is now, and list what is missing as work for people."""
        groups = ctx.values["groups"]
        with_roles = await each(partial(_members_now, ctx), groups)
        members = [member for of_group in with_roles for member in of_group]
        recorded = {one["id"].lower(): one for one in recorded_instances(ctx)}
        lost_of = partial(_lost_unless_stopped, ctx, recorded, _tags_before(ctx))
        lost_groups, lost_earlier, lost_of_members = await gather(
            each(partial(_lost_group, ctx), groups),
            _lost_before_plan(ctx, groups),
            each(lost_of, members, at_once=_AT_ONCE),
        )
        lost = [
            one for some in (*lost_groups, lost_earlier, *lost_of_members) for one in some or ()
        ]
        stopped = [
            short_name(member["id"])
            for member, some in zip(members, lost_of_members, strict=True)
            if some is None
        ]
        unchecked = f"the settings of stopped instances are not checked: {named(stopped)}"
        notes = (warn("settings", unchecked),) if stopped else ()
        losses = [{"kind": str(one.kind), "name": name} for one in lost for name in one.names]
        work = [*(one.task for one in lost if one.task), *_of_keys(ctx)]
        if not work and not lost:
            nothing = ok("settings", "no setting or restore history is known to be lost")
            return Verified((nothing, *notes))
        kinds = dict.fromkeys(_LOSS_NAMES[one.kind] for one in lost)
        text = f"lost during the outage: {', '.join(kinds)}" if lost else "keys need manual changes"
        listed = work[:_LISTED]
        if more := len(work) - len(listed):
            listed.append(
                f"database owner: {more} more of the same kind; the evidence has them all"
            )
        advice = "The run's end lists the losses and the manual tasks."
        if recorded and any(one.kind is not Loss.HISTORY for one in lost):
            again = protect_command(ctx.root, ctx.run_class)
            advice += f" To restore what the inventory records: {again}"
        found = warn("settings", text, advice, **{BRIEF: ""})
        outputs = listener_outputs(loss.listener for loss in lost if loss.listener)
        outputs[WORK_LEFT] = [*outputs.get(WORK_LEFT, ()), *listed]
        closable: dict[str, Any] = {}
        for loss in lost:
            if loss.kind in _RESTORED_AS and loss.task in listed:
                closable = mark_tasks(_RESTORED_AS[loss.kind], [loss.task], closable)
        return Verified((found, *notes), outputs | closable, {"lost": work, LOSSES: losses})

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return (
            "az sql instance-failover-group show -g RG -l REGION -n GROUP;"
            " az sql midb list -g RG --mi MI"
        )


async def _members_now(ctx: StepContext, group: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return a group's members with their last roles: people may have failed it back."""
    if not group.get("failover_group"):
        return list(group["members"])
    try:
        primary = (await roles_now(ctx, group))[PRIMARY]
    except GuardError:
        primary, _ = await former_roles(ctx, group)
    return [
        {**member, "role": PRIMARY if is_same_id(member["id"], primary) else SECONDARY}
        for member in group["members"]
    ]


async def lost_listener(ctx: StepContext, group: str, primary: str) -> LostListener:
    """Return the dead listener of a failover group that is gone, with the task for people.

    The task is its `task`. A step reports it with the outputs of `listener_outputs`. A failed read
    raises nothing: the listener is dead all the same, but no host is then said to work.

    Parameters:
        group: the group's name in Azure.
        primary: the resource id of the instance that was its primary.
    """
    name, sql = short_name(primary), ctx.cloud.sql
    try:
        instance, inaccessible = await gather(sql.get(primary), sql.inaccessible(primary))
    except AzureError:
        instance, inaccessible = None, ()
    if instance is None:
        hosts = {row["id"].lower(): row.get("fqdn") for row in recorded_instances(ctx)}
        recorded_host = str(hosts.get(primary.lower()) or "")
        return LostListener.of_group(group, name, recorded_host, is_serving=False)
    return LostListener.of_group(group, name, instance.fqdn, is_serving=not inaccessible)


async def _lost_group(ctx: StepContext, group: Mapping[str, Any]) -> list[_Lost]:
    """Return a failover group of the plan that is gone."""
    try:
        await roles_now(ctx, group)
    except GuardError:
        members = {str(member["id"]): member for member in group["members"]}
        primary, secondary = await former_roles(ctx, group)
        name = group["failover_group"]["name"]
        return [await _describe_lost_group(ctx, name, members[primary], members[secondary])]
    return []


async def _lost_before_plan(ctx: StepContext, groups: Sequence[Mapping[str, Any]]) -> list[_Lost]:
    """Return the inventory's failover groups whose members the plan found without a group."""
    signs_of_group = ("failover_group", "written_off", "elsewhere", "unread")
    alone = {
        str(group["members"][0]["id"]).lower(): group["members"][0]
        for group in groups
        if not any(map(group.get, signs_of_group))
    }
    lost = []
    for recorded in groups_of_inventory(inventory_if_any(ctx)):
        primary = alone.get(recorded.primary.lower())
        secondary = alone.get(recorded.secondary.lower())
        if primary is None or secondary is None:
            continue
        failovers = await find_failovers(ctx, recorded)
        if failovers.forced_at or failovers.planned_at:
            # Either member may have the last writes, so neither is named as the one to use.
            listener = LostListener.without_primary(recorded.name, str(primary.get("fqdn") or ""))
            lost.append(_Lost(Loss.FAILOVER_GROUP, [recorded.name], "", listener))
        else:
            lost.append(await _describe_lost_group(ctx, recorded.name, primary, secondary))
    return lost


async def _describe_lost_group(
    ctx: StepContext, name: str, primary: Mapping[str, Any], secondary: Mapping[str, Any]
) -> _Lost:
    """Return the loss of a group. If copies are lost, too, their proof has the task to reseed."""
    listener = await lost_listener(ctx, name, str(primary["id"]))
    if await ctx.cloud.sql.inaccessible(str(secondary["id"])):
        return _Lost(Loss.FAILOVER_GROUP, [name], "", listener)
    task = f"database owner: create the failover group {name} again; its secondary must be"
    policies = (group_policy(view.get("policy")) for view in recorded_groups(ctx, primary["id"]))
    task += f" empty{_how_to_create(name, primary, secondary, next(policies, {}))}"
    return _Lost(Loss.FAILOVER_GROUP, [name], task, listener)


def _how_to_create(
    name: str, primary: Mapping[str, Any], secondary: Mapping[str, Any], policy: Mapping[str, Any]
) -> str:
    """Return the end of that task; az has no option for a partner in another subscription."""
    own, other = (part_of_id(one["id"], "subscriptions") for one in (primary, secondary))
    names = primary["name"], secondary["name"], short_name(secondary["resource_group"])
    if own.lower() == other.lower():
        return command(
            ": az sql instance-failover-group create -g {} -n {} --mi {} --partner-mi {}"
            " --partner-resource-group {}",
            *(primary["resource_group"], name, *names),
        ) + _options(policy, "--failover-policy", "--grace-period", "--secondary-type")
    return command(
        ". In Azure PowerShell: Set-AzContext -Subscription {};"
        " New-AzSqlDatabaseInstanceFailoverGroup -ResourceGroupName {} -Name {}"
        " -PrimaryManagedInstanceName {} -PartnerManagedInstanceName {}"
        " -PartnerResourceGroupName {} -PartnerSubscriptionId {} -Location {} -PartnerRegion {}",
        *(own, short_name(primary["resource_group"]), name, *names, other),
        *(primary["location"], secondary["location"]),
    ) + _options(policy, "-FailoverPolicy", "-GracePeriodWithDataLossHours", "-SecondaryType")


def _options(policy: Mapping[str, Any], *names: str) -> str:
    """Return a recorded policy as options. Both tools take the grace period in hours."""
    write = policy.get("readWriteEndpoint") or {}
    hours = -(-write.get("failoverWithDataLossGracePeriodMinutes", 0) // 60)
    values = write.get("failoverPolicy"), hours, policy.get("secondaryType")
    return "".join(f" {name} {value}" for name, value in zip(names, values, strict=True) if value)


async def _lost_unless_stopped(
    ctx: StepContext,
    instances: Mapping[str, InstanceEntry],
    before: Tags,
    member: Mapping[str, Any],
) -> list[_Lost] | None:
    """Return what an instance has lost; None if that can't be read because it is stopped."""
    try:
        return await _lost_of(ctx, instances, before, member)
    except AzureError:
        if await is_stopped_now(ctx.cloud, str(member["id"])):
            return None
        raise


async def _lost_of(
    ctx: StepContext,
    instances: Mapping[str, InstanceEntry],
    before: Tags,
    member: Mapping[str, Any],
) -> list[_Lost]:
    """Return what one instance and its databases have lost."""
    sql, instance = ctx.cloud.sql, str(member["id"])
    live, databases = await gather(sql.get(instance), sql.databases(instance))
    known = {str(database["name"]).lower() for database in member["databases"]}
    incident_ms = instant_ms(ctx.inputs.get("incident_at")) or ctx.now_ms
    late = [
        database
        for database in databases
        if database.name.lower() in known and _ms(database.restorable_since) > incident_ms
    ]
    if member.get("role") == SECONDARY:
        late = []  # Azure takes no full backups of a secondary
    recorded = instances.get(instance.lower(), {})
    rows = objects_in(recorded.get("databases"))
    compared = {str(one.get("name")).lower() for one in rows if one.get("retention") is not None}
    kept = await _find_with_long_term_backups(ctx, member, known - compared)
    policies = await each(partial(sql.retention, instance), kept, at_once=_AT_ONCE)
    now = tags_of(live, databases)
    return [
        *_history(member, late),
        *(await _shortened(ctx, recorded) if compared else ()),
        *_retention(
            member, [one for one, has in zip(kept, policies, strict=True) if not long_term(has)]
        ),
        *(
            _tags(member, path, missing)
            for path, tags in before.items()
            if f"{path}/".lower().startswith(f"{instance}/".lower())
            and (missing := missing_tags(tags, now.get(path, {})))
        ),
    ]


async def _find_with_long_term_backups(
    ctx: StepContext, member: Mapping[str, Any], unrecorded: Collection[str]
) -> list[str]:
    """Return the databases without a recorded retention that have long-term backups.

    Those backups are then the only sign that a database had a policy.
    """
    if not unrecorded:
        return []
    backups = await ctx.cloud.sql.backups(as_instance(member))
    names = {backup.database for backup in backups if backup.until}
    return sorted(name for name in names if name.lower() in unrecorded)


def _of_keys(ctx: StepContext) -> Iterator[str]:
    """Yield what is to be done about keys that would be lost again."""
    read = ctx.by_action.get(READ_ACCESS)
    access = read.outputs.get("access") if read else None
    for key in access["keys"] if access else ():
        name = str(key["name"]).partition("/")[0]
        if key["problem"] == EXPIRED:
            validity_seconds = key.get("validity_seconds") or DEFAULT_VALIDITY_SECONDS
            expires = expiry_text(validity_seconds, ctx.now_ms)
            create = new_version_command(ctx.target.name, name, expires)
            yield f"HSM administrator: rotate {name}: its new date is 90 days away: {create}"
        if key["problem"] and key["newer"]:
            yield (
                f"database owner: switch the instances that use {key['name']} to the newest version"
                f" of that key, {key['newer']}: az sql mi tde-key set -t AzureKeyVault -k KEY_ID"
            )


def _ms(text: str) -> int:
    return instant_ms(text) or 0


def _history(member: Mapping[str, Any], late: Sequence[Database]) -> Iterator[_Lost]:
    if late:
        databases = [database.name for database in late]
        since = max(database.restorable_since for database in late)
        task = (
            f"database owner: note that {named(databases)} of {member['name']} can be restored only"
            f" to a time after {utc_seconds(_ms(since))}; nothing brings the earlier history back"
        )
        yield _Lost(Loss.HISTORY, [f"{member['name']}/{name}" for name in databases], task)


async def _shortened(ctx: StepContext, recorded: InstanceEntry) -> list[_Lost]:
    """Return the databases that keep backups for less time than recorded.

    A copy that waits for reseeding is left out: nothing can be set on it yet.
    """
    try:
        compared = await retention_changes_of(ctx, recorded, online_only=True)
    except NotAuthorized as error:
        task = f"database owner: compare the backup retention with the inventory: {error.message}"
        return [_Lost(Loss.RETENTION, (), task)]
    lost: dict[str, list[Change]] = {}
    for one in compared:
        if one.next is not Next.NOTHING:
            lost.setdefault(one.id.split("/")[-3], []).append(one)
    return [
        _Lost(
            Loss.RETENTION,
            [f"{short_name(recorded['id'])}/{name}"],
            f"database owner: restore {' and '.join(one.title for one in changes)}, with the"
            f" runbook mhsm-protect-again or: {one_line(changes)}",
        )
        for name, changes in lost.items()
    ]


def _retention(member: Mapping[str, Any], databases: Sequence[str]) -> Iterator[_Lost]:
    if databases:
        task = (
            f"database owner: set the long-term retention of {named(databases)} again, which have"
            " such backups and no policy left:"
            + command(
                " az sql midb ltr-policy set -g {} --mi {} -n {}",
                *(member["resource_group"], member["name"], databases[0]),
            )
            + " --weekly-retention SPAN"
        )
        yield _Lost(Loss.RETENTION, [f"{member['name']}/{name}" for name in databases], task)


def _tags(member: Mapping[str, Any], path: str, missing: Mapping[str, str]) -> _Lost:
    task = f"database owner: tag {path} again: {tag_command(path, missing)}"
    below = path[len(str(member["id"])) :].removeprefix("/databases")
    return _Lost(Loss.TAGS, [f"{member['name']}{below}"], task)


def _tags_before(ctx: StepContext) -> Tags:
    """Return the tags by the inventory, and as the run found them."""
    recorded: dict[str, Mapping[str, str]] = {}
    for one in inventory_if_any(ctx).get("instances") or ():
        recorded[one["id"]] = one.get("tags") or {}
        for database in one["databases"]:
            recorded[f"{one['id']}/databases/{database['name']}"] = database.get("tags") or {}
    read = ctx.by_action.get(READ_ACCESS)
    found = whole(read.outputs.get("tags") or [], ctx.objects.get_object) if read else []
    return recorded | dict(found)


LOST_SETTINGS: Final = LostSettings(
    ActionSpec(
        name="sql.lost_settings",
        title="Name what databases have lost",
        parameters=(Parameter("groups", "all groups of the plan", type="object_list"),),
        repeat=Repeat.READ,
        rest="GET {mi}/databases",
        expected_ms=10_000,
        recovers=True,
        needs=Needs(at_times=("target_hsm",)),
        reads=("incident_at", "inventory"),
    )
)

ACTIONS: Final = (LOST_SETTINGS,)
