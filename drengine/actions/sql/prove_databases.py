"""Prove that databases are online, use the target HSM, and return a known row.

The expected databases come from the plan and the inventory, since one that is lost is no longer
listed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import Any, Final

from drengine.actions.action import Action, StepContext, Verified
from drengine.actions.key_use.instances import is_among, is_stopped_now, short_name
from drengine.actions.key_use.stopped_instances import (
    find_started,
    remedy_after_start,
    stopped_task,
)
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.step_instance import az_instance
from drengine.actions.lookup.target import is_elsewhere, kid_on, was_lost
from drengine.actions.sql.databases import copies_in, lost_before, still_lost, to_be_seeded
from drengine.errors import AzureError
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import Database, Operation, Protector
from drengine.model.findings import BRIEF, Finding, Findings, block, counted, named, ok, warn
from drengine.model.follow_up import FAILOVER_GROUPS, mark_tasks
from drengine.model.gather import each, gather
from drengine.model.inventory import DatabaseEntry, InstanceEntry, Inventory
from drengine.model.known_inputs import as_names
from drengine.model.outcome import NONE_EXPECTED, NOT_IN_PLAN, to_reseed
from drengine.model.run import LEFT_OUT, WORK_LEFT
from drengine.model.stopped import is_stopped
from drengine.shell import command

_AT_ONCE: Final = 16


@dataclass(frozen=True, slots=True)
class _Member:
    """An instance, and what plan and inventory say of it; databases by lower-cased name.

    Attributes:
        inventory: its entry in the inventory, empty where there is none.
        planned: the status of each database when the plan was made.
        recorded: each database of the inventory.
        protector: the URI of its protector when the plan was made, empty where it is not known.
    """

    id: str
    inventory: InstanceEntry
    planned: Mapping[str, str]
    recorded: Mapping[str, DatabaseEntry]
    names: Mapping[str, str]
    protector: str = ""

    @property
    def name(self) -> str:
        """The last part of its id."""
        return self.id.rsplit("/", 1)[-1]

    @property
    def thumbprint(self) -> str:
        """The protector's thumbprint before the disaster, empty where it is not known."""
        return str((self.inventory.get("protector") or {}).get("thumbprint", ""))


def _groups(ctx: StepContext) -> list[Mapping[str, Any]]:
    """Return the groups of the plan, and those that the run has found and switched since."""
    return [*ctx.values["groups"], *(ctx.values.get("late_groups") or ())]


def _members(groups: Sequence[Mapping[str, Any]], inventory: Inventory) -> tuple[_Member, ...]:
    known = {str(each["id"]).lower(): each for each in inventory.get("instances") or ()}
    return tuple(
        _member(member, known.get(str(member["id"]).lower(), {}))
        for group in groups
        for member in group["members"]
    )


def _member(planned: Mapping[str, Any], known: InstanceEntry) -> _Member:
    there, before = planned.get("databases") or (), known.get("databases") or ()
    return _Member(
        id=str(planned["id"]),
        inventory=known,
        planned={str(d["name"]).lower(): str(d["status"]) for d in there},
        recorded={str(d["name"]).lower(): d for d in before},
        protector=str((planned.get("protector") or {}).get("uri") or ""),
        names={str(d["name"]).lower(): str(d["name"]) for d in (*before, *there)},
    )


def dropped_databases(groups: Sequence[Mapping[str, Any]], inventory: Inventory) -> list[str]:
    """Name the databases of the inventory that no instance of their group had in the plan."""
    read = [one for one in groups if not any(member.get("unread") for member in one["members"])]
    members = {member.id: member for member in _members(read, inventory)}
    found = []
    for group in read:
        own = [members[str(member["id"])] for member in group["members"]]
        planned = {name for member in own for name in member.planned}
        found += [f"{m.name}/{m.names[name]}" for m in own for name in m.recorded.keys() - planned]
    return sorted(found)


def _is_dropped(row: Mapping[str, Any], dropped: Sequence[str]) -> bool:
    return row["status"] == "not listed" and f"{row['instance']}/{row['name']}" in dropped


class ProveDatabases(Action):
    """Wait until every database is Online, points to the target, and returns its known row.

    Every database that the plan or the inventory names is asked for, and every one that its
    instance lists: one that is no longer listed is not recovered. Where there is none at
    all, nothing is proved, and the evidence says whether that was to be expected.

    With `watch_ms` it keeps looking for that long and every look must hold (rule T01: the
    service checks its keys about every ten minutes).
    """

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        work = _work_for_left_out(ctx)  # now, for it is left even if the proof never holds
        return {"since": ctx.now_ms, **({WORK_LEFT: work} if work else {})}

    async def verify(self, ctx: StepContext) -> Verified:
        """Read protectors, database states and canary rows of every member."""
        inventory = inventory_if_any(ctx)
        planned = _members(_groups(ctx), inventory)
        left_out = _left_out(ctx)
        asked = [member for member in planned if member.id.lower() not in left_out]
        read = await each(partial(self._unless_stopped, ctx), asked, at_once=_AT_ONCE)
        members = [member for member, rows in zip(asked, read, strict=True) if rows is not None]
        answers = [rows for rows in read if rows is not None]
        stopped = [member for member in asked if member not in members]
        rows, lost, notes = await _without_copies(ctx, members, answers)
        seeding = [note.message for note in notes]
        closable = mark_tasks(FAILOVER_GROUPS, seeding) if seeding else {}
        work_left = seeding + _work_for_stopped(ctx, stopped)
        dropped = dropped_databases(_groups(ctx), inventory)
        gone = [row for row in rows if _is_dropped(row, dropped)]
        if gone and ctx.run != ctx.root and "groups" not in ctx.plan:
            # One group of several. It holds up no other: the proof of all asks people about these.
            rows, gone = [row for row in rows if row not in gone], []
            notes += (warn("databases", f"gone before the plan was made: {named(dropped)}"),)
        bare = [member.name for member, found in zip(members, answers, strict=True) if not found]
        notes += _without_databases(bare if rows else [])
        notes += (*_not_in_plan(ctx, inventory, planned), *_without_partner(_groups(ctx)))
        unproved = await _not_running(ctx, stopped)
        notes += unproved
        if left_out:
            names = _names(sorted(left_out))
            text = f"people left out {names}; their databases are not proved"
            notes += (warn("databases", text, "Recover them manually, or in a run of their own."),)
            work_left[:0] = _work_for_left_out(ctx)
        bad = [row for row in rows if row["problem"]]
        shown = sorted(rows, key=lambda row: not row["problem"])  # what differs comes first
        evidence: dict[str, Any] = {
            "databases": [{k: v for k, v in row.items() if k != "problem"} for row in shown],
            **({"lost_copies": lost} if lost else {}),
            **_unaccounted(ctx, inventory, planned),
        }
        left, total = _watch_left_ms(ctx), len(rows) + len(lost)
        if len(bad) > len(gone):
            found = (_not_recovered(ctx, bad, total, len(lost)), *notes)
            found += _if_started_again(ctx, bad)
            return Verified(found, evidence=evidence, again_ms=30_000)
        if gone and (left <= 0 or gone == rows):  # all others are proved, and were watched
            evidence["dropped"] = [{"name": f"{row['instance']}/{row['name']}"} for row in gone]
            found = (_not_recovered(ctx, gone, total, len(lost)), *notes)
            return Verified(found, evidence=evidence, settle_ms=0)
        outputs = {WORK_LEFT: work_left, **closable} if work_left else {}
        if not rows:
            if not (lost or left_out or _missing(ctx, inventory, planned)[1]):
                evidence[NONE_EXPECTED] = True
            nothing = _nothing_to_prove(members, is_expected=NONE_EXPECTED in evidence)
            found = notes if unproved and not members else (nothing, *notes)
            return Verified(found, outputs=outputs, evidence=evidence)
        if left > 0:
            online = len(rows) - len(gone)
            count = counted(total if lost else online, "database is", "databases are")
            text = f"{f'{online} of ' if lost else ''}{count} Online{to_reseed(len(lost))}"
            text += f"; confirming for {ceil(left / 60_000)} more min"
            again = max(min(left, 300_000), 1_000)
            found = (block("soak", text), *notes)
            most = self.spec.settle_ms + int(ctx.values["watch_ms"])
            return Verified(found, evidence=evidence, again_ms=again, watches=True, settle_ms=most)
        return Verified((_recovered(rows, len(lost)), *notes), outputs=outputs, evidence=evidence)

    async def _unless_stopped(
        self, ctx: StepContext, member: _Member
    ) -> list[dict[str, Any]] | None:
        """Return the rows of an instance; None if it has been stopped since the plan was made."""
        try:
            rows = await self._instance(ctx, member)
        except AzureError:
            if await is_stopped_now(ctx.cloud, member.id):
                return None
            raise
        return None if any(is_stopped(row["status"]) for row in rows) else rows

    async def _instance(self, ctx: StepContext, member: _Member) -> list[dict[str, Any]]:
        protector, databases = await gather(
            ctx.cloud.sql.protector(member.id), ctx.cloud.sql.databases(member.id)
        )
        rows = []
        same = await _same_material(ctx, member, protector)
        for database in databases:
            row = _row(member, protector, database.name, database.status, same=same)
            row["problem"] = _problem(ctx, member, protector, database, same=same)
            if not row["problem"]:
                await self._canary(ctx, row, member)
            rows.append(row)
        listed = {database.name.lower() for database in databases}
        for place in sorted(member.names.keys() - listed):
            row = _row(member, protector, member.names[place], "not listed", same=None)
            row["problem"] = "it is not listed"
            rows.append(row)
        return rows

    async def _canary(self, ctx: StepContext, row: dict[str, Any], member: _Member) -> None:
        expected = member.recorded.get(row["name"].lower(), {}).get("canary")
        fqdn = str(member.inventory.get("fqdn", ""))
        if not expected or not fqdn:
            row["canary"] = "no row in the inventory"
            return
        found = await ctx.cloud.rows.canary(fqdn, row["name"])
        if found is None:
            row["canary"] = "not read: no way to query the database from here"
        elif found == expected:
            row["canary"] = "equal"
        else:
            row["canary"] = "different"
            row["problem"] = "its known row reads differently"

    def manual(self, ctx: StepContext) -> str:
        return f"az sql midb list {az_instance(ctx)} --query '[].{{name:name,status:status}}'"


async def _same_material(ctx: StepContext, member: _Member, protector: Protector) -> bool | None:
    """Whether the protector's version of before is the same key now; None if that is not known.

    A newer version has another thumbprint: the old one is then compared as it is linked.
    """
    old = member.thumbprint.upper()
    if not old:  # of the service, or the inventory lacks the instance
        return None
    if protector.thumbprint.upper() == old:
        return True
    rows = await ctx.cloud.sql.keys(member.id)
    if protector.with_row(rows).thumbprint.upper() == old:
        return True
    before = str(member.inventory["protector"].get("uri") or "")
    if not (ctx.target.holds(protector.uri) and was_lost(ctx, before)):
        return False
    kid = kid_on(before, ctx.target.host).lower()
    if kid == protector.uri.lower():
        return False
    linked = [row.thumbprint.upper() for row in rows if row.uri.lower() == kid]
    return linked[0] == old if linked else None


async def _without_copies(
    ctx: StepContext, members: Sequence[_Member], answers: Sequence[list[dict[str, Any]]]
) -> tuple[list[dict[str, Any]], list[dict[str, Any]], Findings]:
    """Return the rows that must hold, the lost copies, and what people do about these."""
    rows = [row for answer in answers for row in answer]
    if all(row["status"] == "Online" for row in rows):
        return rows, [], ()
    groups = _groups(ctx)
    copies = await copies_in(ctx, groups)
    names = {member.name for member in members if member.id.lower() in copies}
    lost = [row for row in rows if row["instance"] in names and row["status"] != "Online"]
    notes = []
    for group in groups:
        own = {str(member["id"]).rsplit("/", 1)[-1] for member in group["members"]}
        if gone := [f"{row['instance']}/{row['name']}" for row in lost if row["instance"] in own]:
            notes.append(to_be_seeded(ctx, group, gone))
        elif earlier := lost_before(ctx, group):
            stay = [row for row in rows if row["instance"] in own and _stays_lost(row, earlier)]
            lost += stay
            notes += (
                [still_lost(ctx, [f"{r['instance']}/{r['name']}" for r in stay])] if stay else []
            )
    named_copies = [{"instance": row["instance"], "name": row["name"]} for row in lost]
    return [row for row in rows if row not in lost], named_copies, tuple(notes)


def _stays_lost(row: Mapping[str, Any], earlier: frozenset[str]) -> bool:
    return row["status"] == "Inaccessible" and row["name"].lower() in earlier


def _work_for_left_out(ctx: StepContext) -> list[str]:
    """Return how the databases come back whose groups people gave up."""
    if not (left_out := _left_out(ctx)):
        return []
    names = ("source_hsm", "target_hsm", "resource_group", "incident_at")
    same = {name: ctx.inputs.get(name) for name in names}
    same["inventory"] = (ctx.inputs.get("inventory") or {}).get("path")
    inputs = [word for name in same if same[name] for word in ("--input", f"{name}={same[name]}")]
    plan = command(
        "drengine plan sqlmi-repoint --class {} {} --out rest.json", ctx.run_class, inputs
    )
    text = (
        f"database owner: recover the databases of {_names(sorted(left_out))}, which people left"
        " out of this run. A new plan skips what is already done; with written_off_instances and"
        f" write_off_reason it switches a healthy instance without its unhealthy partner: {plan}"
    )
    return [text]


def _row(
    member: _Member, protector: Protector, name: str, status: str, *, same: bool | None
) -> dict[str, Any]:
    return {
        "instance": member.name,
        "name": name,
        "status": status,
        "canary": "not read",
        "protector": protector.uri,
        "thumbprint_equal": same,
        "problem": "",
        "before": member.planned.get(name.lower(), "not in the plan"),
    }


def _problem(
    ctx: StepContext,
    member: _Member,
    protector: Protector,
    database: Database,
    *,
    same: bool | None,
) -> str:
    """Return why a database that is listed is not recovered, by what is listed of it."""
    old = member.thumbprint
    if database.status != "Online":
        return f"it is {database.status} {database.reason_code}".strip()
    if not ctx.target.holds(protector.uri) and not _was_left(ctx, member, protector):
        return f"its protector is {protector.uri}"
    if old and same is False:
        return f"the protector's thumbprint is not {old}"
    return ""


def _was_left(ctx: StepContext, member: _Member, protector: Protector) -> bool:
    """Whether the protector is no key of the lost HSM, and the one that it was before."""
    before = (member.inventory.get("protector") or {}).get("uri") or member.protector
    same = str(before or "").lower() == protector.uri.lower()
    return is_elsewhere(ctx, protector.uri) and same


def _not_recovered(
    ctx: StepContext, bad: Sequence[Mapping[str, Any]], of: int, copies: int
) -> Finding:
    first = bad[0]
    text = f"{len(bad)} of {of} databases are not recovered: "
    text += f"{first['instance']}/{first['name']}: {first['problem']}{to_reseed(copies)}"
    gone = [f"{row['instance']}/{row['name']}" for row in bad if row["status"] == "not listed"]
    if not gone:
        return block("databases", text)
    if len(bad) > 1:
        text += f"; not listed by their instances: {named(gone)}"
    advice = "The plan or the inventory lists them. You can restore a dropped database to"
    advice += (
        " a point in time; if it was dropped on purpose, two people each run this command with the"
    )
    advice += " same file, before the next resume:"
    advice += command(" drengine mark-done {} {} --evidence FILE", ctx.run, ctx.step)
    return block("databases", text, advice)


def _recovered(rows: Sequence[Mapping[str, Any]], copies: int) -> Finding:
    read = sum(row["canary"] == "equal" for row in rows)
    text = counted(len(rows) + copies, "database is", "databases are")
    text = f"{f'{len(rows)} of ' if copies else ''}{text} Online on the target's key"
    if read == len(rows):
        text += " and return their known rows"
    else:
        text += f"; {read} of them return a row known from before"
    return ok("databases", text + to_reseed(copies))


def _nothing_to_prove(members: Sequence[_Member], *, is_expected: bool) -> Finding:
    text = "no databases, nothing to prove: neither plan nor inventory names one"
    if not members:
        return (ok if is_expected else warn)(
            "databases", f"{text}, and no instance is to be proved"
        )
    names = named(sorted(member.name for member in members))
    return warn("databases", f"{text}, and none is listed by {names}")


def _without_databases(names: Sequence[str]) -> Findings:
    if not names:
        return ()
    shown = named(sorted(names))
    some = counted(len(names), "instance has", "instances have")
    text = f"{some} no databases, nothing to prove of them: {shown}"
    return (warn("databases", text),)


def _stopped_when_planned(ctx: StepContext) -> list[str]:
    """Return the ids of the stopped instances that the plan leaves out, unless found later."""
    switched = {str(member["id"]) for group in _groups(ctx) for member in group["members"]}
    stopped = (str(entry["instance"]) for entry in ctx.plan.get("stopped") or ())
    return [instance_id for instance_id in stopped if instance_id not in switched]


async def _not_running(ctx: StepContext, stopped_since: Sequence[_Member]) -> Findings:
    """Name the instances that are not proved because they are stopped, or were so for the plan."""
    unplanned = set(_stopped_when_planned(ctx))
    started = unplanned.intersection(await find_started(ctx))
    stopped = {member.id for member in stopped_since} | (unplanned - started)
    findings = []
    if stopped:
        text = f"the databases of stopped instances are not proved: {_names(sorted(stopped))}"
        marks = {} if stopped_since else {BRIEF: ""}  # the plan has named the others
        findings.append(warn("databases", text, **marks))
    if started:
        text = "the databases of instances that have started since the plan was made are not proved"
        findings.append(warn("databases", f"{text}: {_names(sorted(started))}"))
    return tuple(findings)


def _work_for_stopped(ctx: StepContext, stopped: Sequence[_Member]) -> list[str]:
    """Return the tasks for stopped instances, unless the search at the end of a run lists them."""
    has_search = any(step.action == "proof.users" for step in ctx.steps)
    if ctx.run != ctx.root or (has_search and not ctx.inputs.get("only_instances")):
        return []
    return [
        stopped_task(ctx, member.id, member.protector)
        for member in stopped
        if member.protector and not is_elsewhere(ctx, member.protector)
    ]


def _if_started_again(ctx: StepContext, bad: Sequence[Mapping[str, Any]]) -> Findings:
    """Say what helps an instance whose child run has ended because it was stopped then."""
    if "groups" not in ctx.plan:
        return ()  # this is the child run itself
    # Azure doesn't stop a member of a failover group.
    alone = [str(group["members"][0]["id"]) for group in _groups(ctx) if len(group["members"]) == 1]
    protectors = {
        row["instance"]: row["protector"]
        for row in bad
        if row["status"] == "Inaccessible" or not ctx.target.holds(row["protector"])
        if not is_elsewhere(ctx, row["protector"])
    }
    findings = []
    for instance_id in alone:
        name = short_name(instance_id)
        if key_uri := protectors.get(name):
            remedy = remedy_after_start(instance_id, key_uri, ctx.target, ctx.where.subscription)
            text = f"if {name} was stopped earlier in this run, {remedy.advice}: {remedy.command}"
            findings.append(warn("databases", text))
    return tuple(findings)


def _missing(
    ctx: StepContext, inventory: Inventory, members: Sequence[_Member]
) -> tuple[list[str], list[str]]:
    """Return the inventory's instances that the plan lacks: those written off, and the others."""
    planned = {member.id.lower() for member in members}
    planned |= {instance_id.lower() for instance_id in _stopped_when_planned(ctx)}
    known = [str(each["id"]) for each in inventory.get("instances") or ()]
    if only := as_names(ctx.inputs.get("only_instances")):  # another run has the others
        known = [each for each in known if is_among(each, only)]
    missing = sorted(each for each in known if each.lower() not in planned)
    given_up = as_names(ctx.inputs.get("written_off_instances"))
    lost = [each for each in missing if is_among(each, given_up)]
    return lost, [each for each in missing if each not in lost]


def _unaccounted(
    ctx: StepContext, inventory: Inventory, members: Sequence[_Member]
) -> dict[str, list[str]]:
    """Return for the evidence which instances are neither in the plan nor written off."""
    _, gone = _missing(ctx, inventory, members)
    is_whole_plan = ctx.plan.get("groups") == ctx.values["groups"]
    return {NOT_IN_PLAN: [short_name(each) for each in gone]} if gone and is_whole_plan else {}


def _not_in_plan(ctx: StepContext, inventory: Inventory, members: Sequence[_Member]) -> Findings:
    """Return which instances of the inventory are proved nowhere; one group says nothing of it."""
    if ctx.plan.get("groups") != ctx.values["groups"]:
        return ()
    lost, gone = _missing(ctx, inventory, members)
    found = []
    if lost:
        some = counted(len(lost), "instance is", "instances are")
        text = f"{some} written off, including all databases:"
        text += f" {_names(lost)}. Reason: {ctx.inputs.get('write_off_reason')}"
        found.append(warn("databases", text, "Restore them to another instance where possible."))
    if gone:
        some = counted(len(gone), "instance")
        text = f"{some} of the inventory used no key of the source when the plan was"
        text += f" made, or were gone; their databases are not proved: {_names(gone)}"
        found.append(warn("databases", text, "Find out what became of them."))
    return tuple(found)


def _left_out(ctx: StepContext) -> frozenset[str]:
    """Return the instances whose child runs people gave up."""
    names = {name for each in ctx.outputs.values() for name in each.get(LEFT_OUT, ())}
    groups = [group for group in _groups(ctx) if group.get("name") in names]
    return frozenset(str(member["id"]).lower() for group in groups for member in group["members"])


def _without_partner(groups: Sequence[Mapping[str, Any]]) -> Findings:
    """Return what people do for instances whose partner in a failover group is written off."""
    return tuple(
        warn(
            "databases",
            f"{group['name']} is the {lost['role'].lower()} of {lost['failover_group']}, and its"
            f" partner {short_name(lost['partner'])} is written off",
            "Make a secondary the primary first: az sql instance-failover-group set-primary"
            " --allow-data-loss. Then delete the group, and create it with a new partner.",
        )
        for group in groups
        if (lost := group.get("written_off"))
    )


def _names(instances: Sequence[str]) -> str:
    return named([short_name(each) for each in instances])


def _watch_left_ms(ctx: StepContext) -> int:
    watch_ms = int(ctx.values.get("watch_ms") or 0)
    return int(ctx.outputs[ctx.step].get("since", ctx.now_ms)) + watch_ms - ctx.now_ms


DATABASES = ProveDatabases(
    ActionSpec(
        name="proof.databases",
        title="Prove that the databases are Online on the target's keys",
        parameters=(
            Parameter("groups", "groups with their members", type="object_list"),
            Parameter(
                "late_groups",
                "further groups that the run found",
                required=False,
                type="object_list",
            ),
            Parameter(
                "watch_ms",
                "how long every check must keep passing",
                required=False,
                type="duration",
            ),
        ),
        outputs=("since",),
        repeat=Repeat.READ,
        settle_ms=7_200_000,
        expected_ms=300_000,
        recovers=True,
        needs=Needs(at_times=("target_hsm",)),
        reads=(
            "inventory",
            "only_instances",
            "source_hsm",
            "sqlmi.groups",
            "sqlmi.stopped",
            "written_off_instances",
        ),
    )
)

ACTIONS: Final = (DATABASES,)
