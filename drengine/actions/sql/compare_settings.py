"""Compare the backup retention and the tags of managed databases with the inventory.

Both are only added to: a retention is never shortened, and a tag is never changed or removed.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import is_stopped_now, short_name
from drengine.actions.key_use.key_users import affects_everything, find_users, raise_if_passing
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.predecessors import lost_hsms
from drengine.errors import AzureError
from drengine.model.cloud import Database, Instance, Operation
from drengine.model.gather import each
from drengine.model.ids import group_of
from drengine.model.inventory import (
    DatabaseEntry,
    FailoverGroupEntry,
    InstanceEntry,
    ProtectorEntry,
    RetentionEntry,
    objects_in,
)
from drengine.model.resources import Change, ConsumerChange, Next
from drengine.model.retention import (
    DEFAULT,
    EVERY,
    lengthened,
    long_term,
    recorded_retention,
    unknown_periods,
)
from drengine.shell import command

Tags = Mapping[str, Mapping[str, str]]
"""Resource id -> its tags."""

TEAM: Final = "database owner"
INSTANCES: Final = "Microsoft.Sql/managedInstances"
_SHORT: Final = "backupShortTermRetentionPolicies"
_LONG: Final = "backupLongTermRetentionPolicies"
_AT_ONCE: Final = 8
_INSTANCE: Final = re.compile(
    rf"/subscriptions/[\w-]+/resourceGroups/[\w.()-]+/providers/{re.escape(INSTANCES)}/[\w-]+",
    re.IGNORECASE,
)
_DATABASE: Final = re.compile(r"[^/\\?\x00-\x1f]*[^/\\?\x00-\x20.]")


def recorded_instances(ctx: StepContext) -> list[InstanceEntry]:
    """Return the managed instances of the inventory that have a valid id."""
    listed = objects_in(inventory_if_any(ctx).get("instances"))
    return [one for one in listed if _INSTANCE.fullmatch(str(one.get("id")))]


async def added_instances(ctx: StepContext) -> list[InstanceEntry]:
    """Return the instances with a key of a lost or the serving HSM that the inventory lacks."""
    recorded = [str(one["id"]) for one in recorded_instances(ctx)]
    added: dict[str, InstanceEntry] = {}
    for name in sorted({one.name.lower() for one in (*lost_hsms(ctx), ctx.target)}):
        found = await find_users(ctx.cloud, ctx.where, name, skipped=recorded)
        raise_if_passing(found)
        for unread in found.expected & found.errors.keys():
            added.setdefault(unread, {"id": unread})
        for one in found.instances:
            protector = cast("ProtectorEntry", one.protector.to_json())
            entry: InstanceEntry = {"id": one.instance.id, "protector": protector}
            added[one.instance.id.lower()] = entry
        for stopped in found.stopped:
            entry = {"id": stopped.instance.id, "protector": {"uri": stopped.protector_uri}}
            added[stopped.instance.id.lower()] = entry
    return [added[key] for key in sorted(added)]


def recorded_groups(ctx: StepContext, instance: str) -> list[FailoverGroupEntry]:
    """Return an instance's failover group as each region showed it when the inventory was taken."""
    return [
        group
        for group in objects_in(inventory_if_any(ctx).get("failover_groups"))
        if instance.lower() in (str(group.get(role)).lower() for role in ("primary", "secondary"))
    ]


def _recorded_databases(instance: InstanceEntry) -> Iterator[tuple[str, DatabaseEntry]]:
    for one in objects_in(instance.get("databases")):
        if isinstance(name := one.get("name"), str) and _DATABASE.fullmatch(name):
            yield name, one


async def of_each_instance(
    ctx: StepContext,
    what: str,
    compare: Callable[[StepContext, InstanceEntry], Awaitable[Sequence[Change]]],
    added: Sequence[InstanceEntry] = (),
) -> list[Change]:
    """Compare each recorded or added instance; one that can't be read doesn't block the others.

    Of a stopped instance, only the state of its key is returned, which names it in the result.
    """

    async def unless_stopped(instance: InstanceEntry) -> Sequence[Change]:
        changes = await of(instance)
        settings = [change for change in changes if not isinstance(change, ConsumerChange)]
        differs = any(change.next is not Next.NOTHING for change in settings)
        if differs and await is_stopped_now(ctx.cloud, str(instance["id"])):
            return []
        return changes

    async def of(instance: InstanceEntry) -> Sequence[Change]:
        try:
            return await compare(ctx, instance)
        except AzureError as error:
            if affects_everything(error):
                raise
            title = f"the {what} of {short_name(instance['id'])}"
            return [Change(instance["id"], title, TEAM, Next.PEOPLE, why=error.message)]

    found = await each(unless_stopped, [*recorded_instances(ctx), *added], at_once=_AT_ONCE)
    return [one for some in found for one in some]


def _is_expected(ctx: StepContext, instance: str, name: str, present: Mapping[str, Any]) -> bool:
    """Whether a database exists, or is on an instance of a group that was emptied for reseeding."""
    return name.lower() in present or (not present and bool(recorded_groups(ctx, instance)))


async def retention_changes(ctx: StepContext) -> list[Change]:
    """Return the policies that keep backups for longer than those of a new database."""
    return await of_each_instance(ctx, "backup retention", retention_changes_of)


async def retention_changes_of(
    ctx: StepContext, recorded: InstanceEntry, *, online_only: bool = False
) -> list[Change]:
    """Return them for one instance. Other databases had nothing to lose, and aren't read."""
    instance = str(recorded["id"])
    kept = {
        name: before
        for name, one in _recorded_databases(recorded)
        if (before := recorded_retention(one.get("retention")))
        and lengthened(DEFAULT, before) != DEFAULT
    }
    if not kept:
        return []
    status = {one.name.lower(): one.status for one in await ctx.cloud.sql.databases(instance)}

    async def compare(name: str) -> list[Change]:
        if status.get(name.lower()) != "Online":
            found = _policies(instance, name, DEFAULT, kept[name])
            return [] if online_only else [replace(one, next=Next.LATER) for one in found]
        found = _policies(instance, name, await ctx.cloud.sql.retention(instance, name), kept[name])
        if [one.next for one in found] == [Next.PUT, Next.PUT]:
            # One operation at a time for each database.
            found[1] = replace(found[1], next=Next.LATER)
        return found

    names = [name for name in kept if _is_expected(ctx, instance, name, status)]
    return [one for some in await each(compare, names, at_once=_AT_ONCE) for one in some]


def _policies(
    instance: str, name: str, now: RetentionEntry, before: RetentionEntry
) -> list[Change]:
    """Return the long-term and the short-term policy of a database, if they were recorded."""
    wanted = lengthened(now, before)

    def change(policy: str, title: str, verb: str, options: Sequence[object]) -> Change:
        body = _body(policy, wanted)
        text = "az sql midb {} set -g {} --mi {} -n {} {}"
        return Change(
            f"{instance}/databases/{name}/{policy}/default",
            title.format(f"{short_name(instance)}/{name}"),
            TEAM,
            Next.NOTHING if body == _body(policy, now) else Next.PUT,
            body,
            ((instance, f"{INSTANCES}/databases/{policy}/write"),),
            (command(text, verb, group_of(instance), short_name(instance), name, list(options)),),
        )

    found = []
    if long_term(before):
        periods = long_term(wanted)
        options: list[object] = [
            word for every, span in periods.items() for word in (f"--{every}-retention", span)
        ]
        options += ["--week-of-year", wanted["week_of_year"]] if "week_of_year" in wanted else []
        listed = ", ".join(f"{every} {span}" for every, span in long_term(before).items())
        one = change(_LONG, f"the long-term retention of {{}} ({listed})", "ltr-policy", options)
        if unknown := unknown_periods(now):
            one = replace(one, next=Next.PEOPLE, why=f"its period {unknown[0]} can't be compared")
        found.append(one)
    if before.get("days", 0) > DEFAULT["days"]:
        title = f"the point-in-time retention of {{}} ({before['days']} days)"
        days = ["--retention-days", wanted["days"]]
        found.append(change(_SHORT, title, "short-term-retention-policy", days))
    return found


def _body(policy: str, retention: RetentionEntry) -> dict[str, Any]:
    """Return a whole policy: a PUT resets every field that it leaves out."""
    if policy == _SHORT:
        return {"properties": {"retentionDays": retention.get("days")}}
    own: dict[str, object] = {f"{every}Retention": retention.get(every, "PT0S") for every in EVERY}
    if "week_of_year" in retention:
        own["weekOfYear"] = retention["week_of_year"]
    if "tier" in retention:
        own["backupStorageAccessTier"] = retention["tier"]
    return {"properties": own}


async def send_retention(ctx: StepContext, request: Mapping[str, Any]) -> Operation | None:
    """Set a policy. It is read again first, because someone may have lengthened it meanwhile."""
    database, policy, _ = request["id"].rsplit("/", 2)
    instance, _, name = database.rsplit("/", 2)
    own = request["body"]["properties"]
    asked = {every: own.get(f"{every}Retention") for every in EVERY}
    asked |= {"days": own.get("retentionDays"), "week_of_year": own.get("weekOfYear")}
    now = await ctx.cloud.sql.retention(instance, name)
    body = _body(policy, lengthened(now, recorded_retention(asked) or {}))
    if body == _body(policy, now):
        return None
    return await ctx.cloud.resources.put_resource(request["id"], body)


async def tag_changes(ctx: StepContext) -> list[Change]:
    """Return the instances and databases that had tags."""
    return await of_each_instance(ctx, "tags", _tag_changes_of)


async def _tag_changes_of(ctx: StepContext, recorded: InstanceEntry) -> list[Change]:
    instance, found = str(recorded["id"]), []
    tagged = {name: tags for name, one in _recorded_databases(recorded) if (tags := _tags(one))}
    if not tagged and not _tags(recorded):
        return []
    change = partial(_tag_change, instance)
    if (live := await ctx.cloud.sql.get(instance)) is None:
        gone = change("", _tags(recorded), {})
        return [replace(gone, next=Next.PEOPLE, why="the instance doesn't exist", commands=())]
    if _tags(recorded):
        found.append(change("", _tags(recorded), live.tags))
    listed = await ctx.cloud.sql.databases(instance) if tagged else ()
    present = {one.name.lower(): one for one in listed}
    for name, tags in tagged.items():
        if (database := present.get(name.lower())) and database.status == "Online":
            found.append(change(name, tags, database.tags))
        elif _is_expected(ctx, instance, name, present):
            found.append(replace(change(name, tags, {}), next=Next.LATER))
    return found


def _tags(recorded: InstanceEntry | DatabaseEntry) -> dict[str, str]:
    tags = recorded.get("tags")
    pairs: Iterable[tuple[str, object]] = tags.items() if isinstance(tags, dict) else ()
    return {name: value for name, value in pairs if isinstance(value, str)}


def tags_of(instance: Instance | None, databases: Iterable[Database]) -> Tags:
    """Return the tags of an instance and of its databases; nothing of what has none."""
    if instance is None:
        return {}
    found = {f"{instance.id}/databases/{one.name}": one.tags for one in databases}
    return {path: tags for path, tags in {instance.id: instance.tags, **found}.items() if tags}


def missing_tags(before: Mapping[str, str], now: Mapping[str, str]) -> dict[str, str]:
    """Return the tags that are gone. Azure ignores the letter case of their names."""
    names = {name.lower() for name in now}
    return {name: value for name, value in before.items() if name.lower() not in names}


def tag_command(resource: str, tags: Mapping[str, str]) -> str:
    """Return the command that adds tags to a resource, and keeps its others."""
    pairs = [f"{name}={value}" for name, value in tags.items()]
    return command("az tag update --operation Merge --resource-id {} --tags {}", resource, pairs)


def _tag_change(
    instance: str, database: str, before: Mapping[str, str], now: Mapping[str, str]
) -> Change:
    resource = f"{instance}/databases/{database}" if database else instance
    missing = missing_tags(before, now)
    return Change(
        resource,
        f"the tags of {short_name(instance)}{f'/{database}' if database else ''}",
        TEAM,
        Next.PUT if missing else Next.NOTHING,
        {"tags": dict(missing)},
        ((instance, f"{INSTANCES}{'/databases' if database else ''}/write"),),
        (tag_command(resource, missing),),
    )


async def send_tags(ctx: StepContext, request: Mapping[str, Any]) -> Operation | None:
    """Add tags to those that the resource has now, because a PATCH replaces them all.

    The tags API merges by itself, but SQL Managed Instance Contributor may not use it.
    """
    now = (await ctx.cloud.resources.get(request["id"]) or {}).get("tags") or {}
    if not (missing := missing_tags(request["body"]["tags"], now)):
        return None
    return await ctx.cloud.resources.patch_resource(request["id"], {"tags": {**now, **missing}})
