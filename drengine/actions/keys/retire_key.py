"""Retire versions of a key: unlink and disable them, watch, and delete a key that is not needed.

Azure deletes whole keys only. So single versions stay disabled for good. Everything but the
deletion can be taken back, and is, if a database is lost meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import ceil
from typing import Final

from drengine.actions.action import (
    Absent,
    Action,
    Kept,
    Present,
    ProbeResult,
    ReadAction,
    StepContext,
    Verified,
    known_operation,
)
from drengine.actions.key_use.instances import keys_if_there, short_name
from drengine.actions.key_use.key_users import gap_task
from drengine.actions.key_use.losing import Retiring
from drengine.actions.keys.retiring import find_lost, observe_gaps
from drengine.actions.keys.standbys import planned_standbys, work_on_standbys
from drengine.actions.sql.protectors import link_spec
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Irreversible, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import Operation
from drengine.model.findings import Findings, block, counted, named, ok, warn
from drengine.model.gather import AT_ONCE, each, send_each
from drengine.model.run import WORK_LEFT
from drengine.rules.dropping import LOG_DELAY_MS
from drengine.shell import command

_LOOK_MS: Final = 300_000
"""How often watched databases are read. They heal by themselves for 30 minutes."""

_SHOWN: Final = 100
"""So many rows have their command in a record, which has a longest length."""

_COMPROMISED: Final = "the key is compromised, and stays disabled and unlinked"

_LONGEST_MS: Final = 366 * 86_400_000


async def _rows(
    ctx: StepContext, planned: Sequence[JsonObject], *, linked: bool
) -> dict[int, JsonObject]:
    """Return the rows of the plan that are linked now, or those that are not, by their places."""
    instances = sorted({str(row["instance"]) for row in planned})
    listed = await each(lambda one: keys_if_there(ctx.cloud, one), instances)
    there = {
        (instance, row.name.lower())
        for instance, rows in zip(instances, listed, strict=True)
        for row in rows or ()
    }
    gone = {instance for instance, rows in zip(instances, listed, strict=True) if rows is None}
    return {
        place: row
        for place, row in enumerate(planned)
        if ((row["instance"], str(row["name"]).lower()) in there) is linked
        and row["instance"] not in gone
    }


def _standby_rows(ctx: StepContext) -> list[JsonObject]:
    return [row for standby in planned_standbys(ctx) for row in standby["rows"]]


async def _change_rows(
    ctx: StepContext, rows: Iterable[JsonObject], *, links: bool
) -> Operation | JsonObject:
    """Link or unlink rows, those of one instance one after the other; return the last operation.

    Raises:
        DrError: an instance refused, or did not answer; the others have had their requests.
    """
    of: dict[str, list[JsonObject]] = {}
    for row in rows:
        of.setdefault(row["instance"], []).append(row)

    async def change(instance: str) -> Operation | JsonObject:
        sql, operation = ctx.cloud.sql, None
        for row in of[instance]:
            operation = await (
                sql.put_key(instance, row["name"], row["uri"])
                if links
                else sql.delete_key(instance, row["name"])
            )
        return operation or {}

    return [{}, *await send_each(change, of)][-1]


@dataclass(frozen=True)
class Link(Action):
    """Remove the rows of what is retired from the instances, or add them again.

    One row of each of many instances a send: an instance changes one at a time, and before a send
    all of them are looked at. Source: DELETE and PUT {mi}/keys/{name}.
    """

    links: bool = False
    of_standbys: bool = False

    def _planned(self, ctx: StepContext) -> Sequence[JsonObject]:
        return _standby_rows(ctx) if self.of_standbys else ctx.plan["retiring"]["rows"]

    async def _left(self, ctx: StepContext) -> dict[int, JsonObject]:
        return await _rows(ctx, self._planned(ctx), linked=not self.links)

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if known := await known_operation(ctx, self):
            return known
        left = await self._left(ctx)
        return Absent(f"{len(left)} are left") if left else Present({}, "all are done")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Name the rows that are changed next, by their places in the plan."""
        left = await self._left(ctx)
        rows = {row["instance"]: place for place, row in left.items()}
        return {"rows": sorted(rows.values())[:AT_ONCE]}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        planned = self._planned(ctx)
        rows = [planned[place] for place in ctx.before["rows"]]
        return await _change_rows(ctx, rows, links=self.links)

    async def verify(self, ctx: StepContext) -> Verified:
        left = await self._left(ctx)
        word = "linked" if self.links else "unlinked"
        if late := [left[place] for place in ctx.before.get("rows") or () if place in left]:
            where = named([f"{row['name']} at {short_name(row['instance'])}" for row in late])
            return Verified((block("key-links", f"not {word} yet: {where}"),))
        rows = self._planned(ctx)
        instances = named(sorted({short_name(row["instance"]) for row in rows}))
        text = f"{word} at {instances}" if rows else "it was linked nowhere"
        if left:
            text = f"{len(rows) - len(left)} of {len(rows)} rows are {word}"
        return Verified((ok("key-links", text),), more=bool(left))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Link again what was unlinked, unless the key is compromised and stays disabled."""
        if self.links:
            return Kept("it was linked before this run, too")
        return Kept(_COMPROMISED) if ctx.inputs.get("compromised") else None

    async def undo(self, ctx: StepContext) -> Operation | JsonObject:
        """Link every row again; the same row twice is accepted."""
        return await _change_rows(
            ctx, (await _rows(ctx, self._planned(ctx), linked=False)).values(), links=True
        )

    async def verify_undone(self, ctx: StepContext) -> Findings:
        if left := await _rows(ctx, self._planned(ctx), linked=False):
            text = f"{counted(len(left), 'row is', 'rows are')} not linked again yet"
            return (block("key-links", text),)
        return (ok("key-links", "every row is linked again"),)

    def manual(self, ctx: StepContext) -> str:
        verb, planned = "create" if self.links else "delete", self._planned(ctx)
        rows = [planned[place] for place in ctx.before.get("rows") or range(len(planned))]
        commands = [
            command(
                "az sql mi key {} --mi {} -g {} -k {} --subscription {}",
                verb,
                short_name(row["instance"]),
                str(row["instance"]).split("/")[4],
                row["uri"],
                str(row["instance"]).split("/")[2],
            )
            for row in rows[:_SHOWN]
        ]
        more = [f"# and {len(rows) - _SHOWN} more of the same kind"] if len(rows) > _SHOWN else []
        return "\n".join(commands + more)


@dataclass(frozen=True)
class Enable(Action):
    """Disable the versions that the plan found enabled, or enable them again.

    Source: PATCH /keys/{name}/{version}.
    """

    enables: bool = False

    async def _left(self, ctx: StepContext) -> list[str]:
        """Return the versions that are not yet as they are to be."""
        going = Retiring.of(ctx, ctx.plan["retiring"])
        planned = {str(v["version"]) for v in ctx.plan["retiring"]["versions"] if v["enabled"]}
        there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
        return [v.version for v in there if v.version in planned and v.enabled is not self.enables]

    async def probe(self, ctx: StepContext) -> ProbeResult:
        left = await self._left(ctx)
        return Absent(f"{len(left)} are left") if left else Present({}, "all are done")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        going = Retiring.of(ctx, ctx.plan["retiring"])
        data = ctx.cloud.hsm(going.hsm.uri)
        for version in await self._left(ctx):
            await data.enable_key(going.key, version, enabled=self.enables)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        left, word = await self._left(ctx), "enabled" if self.enables else "disabled"
        if left:
            return Verified((block("key-state", f"not {word} yet: {named(left)}"),))
        return Verified((ok("key-state", f"every version is {word}"),))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Enable again what was disabled, unless the key is compromised or deleted."""
        if self.enables:
            return Kept("it was enabled before this run, too")
        if ctx.inputs.get("compromised"):
            return Kept(f"{_COMPROMISED}. To enable it again: {self._command(ctx, 'true')}")
        going = Retiring.of(ctx, ctx.plan["retiring"])
        there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
        return None if there else Kept("the key is deleted")

    async def undo(self, ctx: StepContext) -> Operation | JsonObject:
        return await ENABLE.start(ctx)

    async def verify_undone(self, ctx: StepContext) -> Findings:
        if left := await ENABLE._left(ctx):  # noqa: SLF001 - the same class
            text = f"{counted(len(left), 'version is', 'versions are')} not enabled again yet"
            return (block("key-state", text),)
        return (ok("key-state", "every version is enabled again"),)

    def _command(self, ctx: StepContext, enabled: str) -> str:
        plan = ctx.plan["retiring"]
        return "\n".join(
            command(
                "az keyvault key set-attributes --hsm-name {} -n {} --version {} --enabled {}",
                *(ctx.target.name, plan["key"], one["version"], enabled),
            )
            for one in plan["versions"]
            if one["enabled"]
        )

    def manual(self, ctx: StepContext) -> str:
        return self._command(ctx, str(self.enables).lower())


class Watch(Action):
    """Watch the users of the HSM while the key is disabled, and end at once if one lacks it."""

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        return {"since": ctx.now_ms}

    async def verify(self, ctx: StepContext) -> Verified:
        """Read whether a database or a consumer is without its key; `lost` names those."""
        losses = await find_lost(ctx)
        if lost := losses.lost:
            found = ok("watch", f"lost without the key: {named(lost)}")
            return Verified((found,), {"lost": named(lost)})
        since = int(ctx.outputs[ctx.step].get("since", ctx.now_ms))
        left = since + _watch_ms(ctx) - ctx.now_ms
        if left > 0:
            text = f"no database has lost its key; confirming for {ceil(left / 60_000)} more min"
            again_ms = max(min(left, _LOOK_MS), 1_000)
            return Verified((block("watch", text),), again_ms=again_ms, watches=True)
        if losses.unread:
            text = "no database that could be read missed the key; not checked: "
            return Verified((warn("watch", text + named(losses.unread)),), {"lost": ""})
        return Verified((ok("watch", "no database missed the key"),), {"lost": ""})

    def manual(self, ctx: StepContext) -> str:
        return "\n".join(
            f'az rest --url "{instance}/inaccessibleManagedDatabases?api-version=2025-01-01"'
            for instance in ctx.plan["retiring"]["instances"]
        )


def _watch_ms(ctx: StepContext) -> int:
    """Return how long to watch; before a deletion, until the activity log has caught up.

    Only that log shows when a key that was linked long ago became the protector. Without its entry,
    backups that need the retired key would seem to be from long after the last change.
    """
    requested_ms = int(ctx.values["watch_ms"])
    if ctx.inputs.get("delete") and ctx.plan["retiring"]["instances"]:
        return max(requested_ms, LOG_DELAY_MS)
    return requested_ms


class Check(ReadAction):
    """Read back that what was to be retired is unlinked and disabled."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Compare, and say what a database lost."""
        going = Retiring.of(ctx, ctx.plan["retiring"])
        there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
        enabled = [v.version for v in there if v.version in going.versions and v.enabled]
        linked = await _rows(ctx, ctx.plan["retiring"]["rows"], linked=True)
        if lost := str(ctx.values["lost"] or ""):
            text = (
                f"NOT RETIRED: {lost} lost its key meanwhile;"
                f" {counted(len(enabled), 'version is', 'versions are')} enabled"
                f" again, {counted(len(linked), 'row')} linked"
            )
            advice = (
                "These databases auto-heal within an hour. If one does not: drengine plan"
                " tde-inaccessible-triage   Then end this run: "
            )
            advice += command("drengine cancel {} --reason TEXT", ctx.root)
            return Verified((block("retired", text, advice),))
        if enabled or linked:
            text = f"{counted(len(enabled), 'version is', 'versions are')} enabled,"
            text += f" {counted(len(linked), 'row is', 'rows are')} linked"
            advice = "Someone changed that meanwhile: find out who needs the key."
            return Verified((block("retired", text, advice),))
        versions = named(sorted(going.versions))
        text = f"these versions of {going.key} are disabled on {going.hsm.name}, and unlinked"
        work = await work_on_standbys(ctx)
        if left := await _rows(ctx, _standby_rows(ctx), linked=True):
            how = UNLINK_STANDBYS.manual(replace(ctx, before={"rows": sorted(left)}))
            work.insert(0, f"database owner: unlink the standby's copy of the key: {how}")
        work += map(gap_task, (await observe_gaps(ctx))["gaps"])
        return Verified(
            (ok("retired", f"{text}: {versions}"),),
            {WORK_LEFT: work} if work else {},
            {"versions": sorted(going.versions)},
        )

    def manual(self, ctx: StepContext) -> str:
        name = ctx.plan["retiring"]["key"]
        return command("az keyvault key list-versions --hsm-name {} -n {}", ctx.target.name, name)


class Delete(Action):
    """Soft-delete the key with all its versions; it is never purged.

    Source: DELETE /keys/{name}.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        going = Retiring.of(ctx, ctx.plan["retiring"])
        there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
        return Absent(f"{going.key} is there") if there else Present({}, f"{going.key} is gone")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        going = Retiring.of(ctx, ctx.plan["retiring"])
        return {"until": await ctx.cloud.hsm(going.hsm.uri).delete_key(going.key)}

    async def verify(self, ctx: StepContext) -> Verified:
        going = Retiring.of(ctx, ctx.plan["retiring"])
        if await ctx.cloud.hsm(going.hsm.uri).versions(going.key):
            return Verified((block("key-deleted", f"{going.key} is still there"),))
        until = ctx.outputs.get(ctx.step, {}).get("until") or "the HSM's retention ends"
        text = f"{going.key} is deleted; it can be recovered until {until}"
        return Verified((ok("key-deleted", text),))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep it deleted: to recover a key takes a role that this run does not need."""
        return Kept(
            command(
                "it is deleted. A Crypto Officer can recover it: az keyvault key recover"
                " --hsm-name {} -n {}",
                ctx.target.name,
                ctx.plan["retiring"]["key"],
            )
        )

    def manual(self, ctx: StepContext) -> str:
        name = ctx.plan["retiring"]["key"]
        return command("az keyvault key delete --hsm-name {} -n {}", ctx.target.name, name)


_enable_spec: Final = partial(
    ActionSpec,
    repeat=Repeat.BY_NAME,
    rest="PATCH /keys/{name}/{version}",
    permissions=Permissions(inside_hsm=("keys/write/action", "keys/read/action")),
    quiet_ms=10_000,
    settle_ms=600_000,
    expected_ms=5_000,
)

UNLINK: Final = Link(
    link_spec(
        "key.unlink",
        "Unlink the key from the instances",
        rest="DELETE {mi}/keys/{name}",
        in_production="unlinks keys from SQL instances",
        needs=Needs(("key.retiring",)),
        reads=("compromised",),
        permissions=Permissions(instances=("Microsoft.Sql/managedInstances/keys/delete",)),
    )
)
UNLINK_STANDBYS: Final = Link(
    link_spec(
        "key.unlink_standbys",
        "Unlink the standbys' copies of the key from the instances",
        in_production="unlinks keys from SQL instances",
        rest="DELETE {mi}/keys/{name}",
        needs=Needs(("key.retiring",)),
        reads=("compromised",),
        permissions=Permissions(instances=("Microsoft.Sql/managedInstances/keys/delete",)),
    ),
    of_standbys=True,
)
LINK_AGAIN: Final = Link(
    link_spec(
        "key.link_again",
        "Link the key to the instances again",
        needs=Needs(("key.retiring",)),
        reads=("compromised",),
    ),
    links=True,
)
DISABLE: Final = Enable(
    _enable_spec(
        "key.disable",
        "Disable the key",
        in_production="disables key versions",
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("compromised",),
    )
)
ENABLE: Final = Enable(
    _enable_spec(
        "key.enable",
        "Enable the key again",
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("compromised",),
    ),
    enables=True,
)
WATCH: Final = Watch(
    ActionSpec(
        name="key.watch",
        title="Watch the databases while the key is disabled",
        parameters=(Parameter("watch_ms", "how long", type="duration"),),
        outputs=("since", "lost"),
        repeat=Repeat.READ,
        settle_ms=_LONGEST_MS,
        expected_ms=3_600_000,
        needs=Needs(("key.retiring",)),
        reads=("delete", "target_hsm"),
    )
)
CHECK: Final = Check(
    ActionSpec(
        name="key.check_retired",
        title="Read back that the key is retired",
        parameters=(Parameter("lost", "what the watch found", type="string"),),
        repeat=Repeat.READ,
        expected_ms=5_000,
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("compromised", "inventory"),
    )
)
DELETE: Final = Delete(
    ActionSpec(
        name="key.delete",
        title="Delete the key",
        in_production="deletes a key",
        outputs=("until",),
        repeat=Repeat.FINDABLE,
        rest="DELETE /keys/{name}",
        quiet_ms=60_000,
        settle_ms=600_000,
        expected_ms=5_000,
        irreversible=Irreversible("a deleted key is purged when its retention ends"),
        needs=Needs(("target_hsm", "key.retiring")),
        permissions=Permissions(inside_hsm=("keys/delete", "keys/read/action")),
    )
)
ACTIONS: Final[tuple[Action, ...]] = (
    UNLINK,
    DISABLE,
    UNLINK_STANDBYS,
    WATCH,
    ENABLE,
    LINK_AGAIN,
    CHECK,
    DELETE,
)
