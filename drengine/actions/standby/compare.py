"""Compare the standbys after a recovery with those before it, and name the HSMs left over.

Here the serving HSM is the run's target, and the lost one its source.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, cast

from drengine.actions.action import DiscoverySpec, ReadAction, StepContext, Verified
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.predecessors import lost_hsms
from drengine.actions.standby.attach import is_attached, observe_old_standby
from drengine.actions.standby.mark import tag_command
from drengine.errors import AzureError
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import HsmResource, find_named
from drengine.model.findings import named, ok
from drengine.model.follow_up import protect_command
from drengine.model.gather import each
from drengine.model.ids import group_of, region_key
from drengine.model.inventory import HsmEntry, StandbyEntry
from drengine.model.known_inputs import KnownValues
from drengine.model.lineage import lineage_of
from drengine.model.resources import Change, Next
from drengine.model.run import WORK_LEFT
from drengine.model.standby import (
    MONTHLY_COST,
    OF_TAG,
    STATE_TAG,
    Standby,
    StandbyState,
    recorded_standbys,
    standby_of,
)
from drengine.model.times import instant_ms
from drengine.rules.standby import why_not_attachable
from drengine.shell import command

_TEAM: Final = "HSM administrator"


@dataclass(frozen=True, slots=True)
class _Old:
    """An HSM that is, or was, a standby of the estate.

    Attributes:
        why: why this run can't attach and refresh it; `commands` remove that obstacle.
        gaps: what may hide one of its users.
    """

    hsm: HsmResource
    next: Next
    why: str = ""
    commands: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()


def _as_refresh(ctx: StepContext, hsm: HsmResource) -> StepContext:
    """Return the context in which a refresh of that HSM would run."""
    names = {"source_hsm": ctx.target.name, "target_hsm": hsm.name}
    return replace(ctx, inputs={**ctx.inputs, **names, "resource_group": hsm.resource_group})


def _recorded(ctx: StepContext) -> dict[str, StandbyEntry]:
    return recorded_standbys(inventory_if_any(ctx))


async def _list_hsms(ctx: StepContext) -> Sequence[HsmResource]:
    """List the HSMs, including the subscriptions that hold nothing but a standby.

    A session lists only the subscriptions that it was told about. So each comparison locates the
    standbys itself: a plan must see the same ones as the end of its run.
    """
    recorded_ids = [str(standby.get("id") or "") for standby in _recorded(ctx).values()]
    for name in sorted({hsm.name.lower() for hsm in (*lost_hsms(ctx), ctx.target)}):
        with suppress(AzureError):  # during an outage, a standby is reported as unreadable
            await ctx.cloud.hsms.locate((), recorded_ids, standbys_of=name)
    return await ctx.cloud.hsms.all()


def _predecessors(ctx: StepContext, hsms: Sequence[HsmResource]) -> set[str]:
    """Return the HSMs that had the keys before the serving one, in lower case.

    One that only the lineage names, and that still exists, may need its standby for itself.
    """
    named_only = lineage_of(inventory_if_any(ctx)).names(ctx.source.name)
    gone = {name for name in named_only if find_named(hsms, name) is None}
    return gone | {one.name.lower() for one in lost_hsms(ctx)}


def _candidates(ctx: StepContext, hsms: Sequence[HsmResource]) -> list[HsmResource]:
    """Return the standbys of the serving HSM and its predecessors, and one that has served."""
    lost, serving = _predecessors(ctx, hsms), ctx.target.name.lower()
    found = [
        hsm
        for hsm in hsms
        if (tags := standby_of(hsm)) and hsm.name.lower() != serving
        if tags.source.lower() in {*lost, serving} or hsm.name.lower() in lost
    ]
    return sorted(found, key=lambda hsm: hsm.name.lower())


def _may_be_taking_over(ctx: StepContext, hsm: HsmResource, tags: Standby) -> bool:
    """Whether its mark may be that of a takeover from the serving HSM that has switched nothing."""
    if tags.state == StandbyState.READY or tags.source.lower() != ctx.target.name.lower():
        return False
    # A failback has an inventory of the standby, with the mark of the takeover that it ends.
    before = inventory_if_any(ctx).get("hsm") or {}
    is_same = str(before.get("name")).lower() == hsm.name.lower()
    return not (is_same and tags.tags.items() <= (before.get("tags") or {}).items())


async def _why_source_may_need(ctx: StepContext, hsm: HsmResource, tags: Standby) -> str:
    """Return why a standby may still protect a predecessor that no list shows; empty if not."""
    replaced = {lost.name.lower() for lost in (*lost_hsms(ctx), ctx.target)}
    if not tags.source or {tags.source.lower(), hsm.name.lower()} & replaced:
        return ""
    trace = await find_hsm(ctx, tags.source)
    if trace.live:
        return f"it is the standby of {tags.source}, which still exists"
    if trace.why_unknown:
        return f"it is the standby of {tags.source}, which may still exist: {trace.why_unknown}"
    return ""


async def _judge(ctx: StepContext, listed: HsmResource, serving: HsmResource) -> _Old:
    # The list of all HSMs may show earlier tags.
    hsm = await ctx.cloud.hsms.get(listed.resource_group, listed.name) or listed
    tags, here = standby_of(hsm) or Standby("", "", ""), _as_refresh(ctx, hsm)
    if why := await _why_source_may_need(ctx, hsm, tags):
        return _Old(hsm, Next.PEOPLE, why, (_plan_again(ctx),))
    seen = await observe_old_standby(here)
    if why := why_not_attachable(seen):
        # Keys that were deleted on purpose: the refresh's own gate lets a person accept their loss.
        may_refresh = is_attached(hsm, serving.name) and seen["common"] and not seen["users"]
        return _Old(hsm, Next.PEOPLE, why, (_plan_refresh(here),) if may_refresh else ())
    if _may_be_taking_over(ctx, hsm, tags):
        ready = tag_command(here, {OF_TAG: serving.name, STATE_TAG: StandbyState.READY})
        why = "a takeover has marked it; make sure that it was cancelled, then mark it as ready"
        return _Old(hsm, Next.PEOPLE, why, (ready, _plan_again(ctx)))
    # One that was attached by a run whose refresh failed has keys from before the recovery.
    has_served = hsm.name.lower() == ctx.source.name.lower()
    since = inventory_if_any(ctx).get("taken_at") if has_served else serving.created_at
    is_current = (instant_ms(tags.refreshed_at) or 0) + 1000 > (instant_ms(since) or 0)
    if is_attached(hsm, serving.name) and is_current and not seen["lacks"]:
        return _Old(hsm, Next.NOTHING)
    if not ctx.inputs.get("container_url"):
        again = f"{_plan_again(ctx)} --input container_url=URL"
        return _Old(hsm, Next.PEOPLE, "its refresh needs a backup container", (again,))
    identity = str(ctx.inputs.get("storage_identity") or "")
    if identity and identity.lower() not in map(str.lower, hsm.identities):
        add = command(
            "az keyvault update-hsm --hsm-name {} -g {} --mi-user-assigned {}",
            *(hsm.name, hsm.resource_group, [*hsm.identities, identity]),
        )
        why = "it lacks the identity that may read the backups"
        return _Old(hsm, Next.PEOPLE, why, (add, _plan_again(ctx)))
    return _Old(hsm, Next.PUT, gaps=tuple(seen["gaps"]))


async def _standbys(ctx: StepContext, hsms: Sequence[HsmResource]) -> list[_Old]:
    """Return each standby with what it needs. A run attaches one, and names the others."""
    if (serving := find_named(hsms, ctx.target.name)) is None:
        return []

    async def judged(hsm: HsmResource) -> _Old:
        try:
            return await _judge(ctx, hsm, serving)
        except AzureError as error:  # a standby in a lost region must not stop the rest
            why = f"its keys and users can't be compared: {error.message}"
            return _Old(hsm, Next.PEOPLE, why, (_plan_again(ctx),))

    found = await each(judged, _candidates(ctx, hsms))
    later = [one for one in found if one.next is Next.PUT][1:]
    why, again = "one run attaches one standby", (_plan_again(ctx),)
    return [_Old(one.hsm, Next.PEOPLE, why, again) if one in later else one for one in found]


def _plan_again(ctx: StepContext) -> str:
    return protect_command(ctx.plan["recovery"]["run"], ctx.run_class)


def _plan(ctx: StepContext, runbook: str, inputs: Mapping[str, object]) -> str:
    """Return the command that plans a runbook with these inputs and the run's backup storage."""
    storage = {
        "container_url": ctx.inputs.get("container_url") or "URL",
        "storage_identity": ctx.inputs.get("storage_identity"),
    }
    given = (f"{name}={value}" for name, value in {**inputs, **storage}.items() if value)
    words = [word for one in given for word in ("--input", one)]
    return command(
        "drengine plan {} --class {} {} --out standby.json", runbook, ctx.run_class, words
    )


def _plan_refresh(ctx: StepContext) -> str:
    names = {"source_hsm": ctx.source.name, "standby_hsm": ctx.target.name}
    return _plan(
        ctx, "mhsm-standby-refresh", {**names, "resource_group": ctx.inputs["resource_group"]}
    )


def _absent(ctx: StepContext, hsms: Sequence[HsmResource]) -> Iterator[tuple[str, str, str, str]]:
    """Yield name, resource group, region and fate of each earlier standby that is none now."""
    recorded, lost = _recorded(ctx), ctx.source.name.lower()
    serving = find_named(hsms, ctx.target.name)
    tags = standby_of(serving) if serving else None
    if serving and tags and tags.source.lower() == lost != serving.name.lower():
        # Earlier inventories record no standbys, but this HSM's tags show that there was one.
        recorded.setdefault(serving.name.lower(), {"name": serving.name, "id": serving.id})
    present = {one.name.lower() for one in _candidates(ctx, hsms)}
    before = inventory_if_any(ctx).get("hsm") or {}
    for key in sorted(recorded.keys() - present):
        name = str(recorded[key]["name"])
        place: StandbyEntry | HsmEntry = recorded[key]
        if key == ctx.target.name.lower():  # the two swap places
            fate, place = "serves now", cast("HsmEntry", {**place, **before})
        else:
            fate = "has other tags now" if find_named(hsms, name) else "is gone, or can't be read"
        yield name, group_of(str(place.get("id") or "")), str(place.get("location") or ""), fate


def _build(ctx: StepContext, hsms: Sequence[HsmResource], group: str, region: str) -> list[str]:
    """Return the commands that plan a new standby where an earlier one was."""
    serving, name = find_named(hsms, ctx.target.name), ctx.target.name
    own = region_key(serving.location) if serving else ""
    recovery: Any = ctx.plan["recovery"]
    region = region_key(region) or own
    if region == recovery.get("lost_region"):
        region = "REGION"  # people choose another one, unless it is back
    names = (f"{name[:20].rstrip('-')}-sb{number}" for number in range(1, 10))
    taken = {*_recorded(ctx), ctx.source.name.lower(), *(hsm.name.lower() for hsm in hsms)}
    domain = recovery.get("sd_file") or "SECURITY_DOMAIN_FILE"
    if not group or (serving and group_of(serving.id).lower() == group.lower()):
        group = f"{group_of(serving.id) if serving else ctx.inputs['resource_group']}-standby"
        create = "az group create --subscription {} -n {} -l {}"
        first = [command(create, *group.split("/")[2::2], region)] if serving else []
    else:
        first = []
    inputs = {
        "source_hsm": name,
        "standby_hsm": next((one for one in names if one.lower() not in taken), "NAME"),
        "against": "hsm" if region == own else "region",
        "resource_group": group,
        "location": region,
    }
    if ctx.signed.version:  # the kit supplies the inventory and the security domain
        return [*first, _plan(ctx, "mhsm-standby-build", inputs)]
    inputs |= {"inventory": f"{name}.json", "sd_file": domain}
    take = command(
        "drengine inventory --hsm {} --sd-file {} --out {}", name, domain, f"{name}.json"
    )
    return [*first, take, _plan(ctx, "mhsm-standby-build", inputs)]


def _title(ctx: StepContext, one: _Old) -> str:
    title = f"the standby {one.hsm.name}"
    if one.next is not Next.PUT:
        return title
    title += (
        f": attach it to {ctx.target.name}, replace all its keys and role assignments with that"
        " HSM's, and link its keys to the instances"
    )
    gaps = f". This accepts that a user of it may be hidden: {'; '.join(one.gaps)}"
    return title + (gaps if one.gaps else "")


async def standby_changes(ctx: StepContext) -> list[Change]:
    """Return a change for each standby that the estate had, unless a new one has replaced it."""
    hsms = await _list_hsms(ctx)
    found = await _standbys(ctx, hsms)
    changes: list[Change] = []
    missing = [
        Change(
            f"standby/{name}",
            f"a standby of {ctx.target.name}",
            _TEAM,
            Next.PEOPLE,
            commands=tuple(_build(ctx, hsms, group, region)),
            why=f"{name} {fate}, and a new one needs a quorum of custodians",
        )
        for name, group, region, fate in _absent(ctx, hsms)
    ]
    for one in found:
        hsm, commands = one.hsm, one.commands
        if one.next is Next.PEOPLE and not commands:
            commands = tuple(_build(ctx, hsms, group_of(hsm.id), hsm.location))
        elif one.next is Next.PUT:
            commands = (_plan_again(ctx),)
        change = Change(hsm.id, _title(ctx, one), _TEAM, one.next, commands=commands, why=one.why)
        (missing if one.next is Next.PEOPLE else changes).append(change)
    old = {*_recorded(ctx), ctx.source.name.lower()}
    lost_ms = instant_ms(ctx.plan["recovery"].get("incident_at")) or 0
    built = sum(
        one.next is not Next.PEOPLE
        and one.hsm.name.lower() not in old
        and (instant_ms(one.hsm.created_at) or 0) >= lost_ms
        for one in found
    )
    return changes + missing[built:]


async def discover_old_standby(ctx: StepContext) -> dict[str, Any]:
    """Find the standby that the run attaches and refreshes; its `name` is empty without one."""
    values: Any = ctx.values
    here = replace(ctx, inputs=KnownValues(values["inputs"]), plan={"recovery": values["recovery"]})
    for one in await _standbys(here, await _list_hsms(here)):
        if one.next is Next.PUT and (tags := standby_of(one.hsm)):
            place = {"name": one.hsm.name, "resource_group": one.hsm.resource_group}
            return {**place, "of": tags.source, "state": tags.state, "gaps": list(one.gaps)}
    return {"name": "", "resource_group": "", "of": "", "state": "", "gaps": []}


async def _task_for(ctx: StepContext, hsm: HsmResource) -> str:
    """Return what to do with an HSM that is left over; never its deletion while it is needed."""
    cost = f"It costs about {MONTHLY_COST} a month until it is purged"
    try:
        seen = await observe_old_standby(_as_refresh(ctx, hsm))
    except AzureError:
        seen, condition = {}, "you have checked its keys and users, which can't be read now"
    else:
        condition = f"its audit log shows no use ({named(seen['gaps'])})" if seen["gaps"] else ""
    if seen and (why := why_not_attachable(seen)):
        return f"do not delete {hsm.name}: {why}. {cost}"
    until = " and ".join(filter(None, ("no database backup needs its keys", condition)))
    delete = command("az keyvault delete --hsm-name {} -g {}", hsm.name, hsm.resource_group)
    return f"{hsm.name} is left over. {cost}. Keep it until {until}; then delete it: {delete}"


class NameLeftOver(ReadAction):
    """List the old HSM and the old standbys that still exist, and protect nothing any more."""

    async def verify(self, ctx: StepContext) -> Verified:
        hsms = await _list_hsms(ctx)
        # A standby that can be attached, once people have removed an obstacle, is still needed.
        left = [
            one.hsm
            for one in await _standbys(ctx, hsms)
            if one.next is Next.PEOPLE and not one.commands
        ]
        names = {one.name.lower() for one in lost_hsms(ctx)} - {ctx.target.name.lower()}
        left += [hsm for hsm in hsms if hsm.name.lower() in names and not standby_of(hsm)]
        tasks = [f"{_TEAM}: {await _task_for(ctx, hsm)}" for hsm in left]
        text = "no HSM that you can read is left over"
        if left:
            text = f"left over: {named([hsm.name for hsm in left])}"
        return Verified((ok("left-over", text),), {WORK_LEFT: tasks})

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return "az keyvault list --resource-type hsm -o table"


NAME_LEFT_OVER: Final = NameLeftOver(
    ActionSpec(
        name="hsm.name_left_over",
        title="List the old HSMs that still cost money",
        repeat=Repeat.READ,
        expected_ms=10_000,
        needs=Needs(("recovery.inspect", "source_hsm", "target_hsm")),
        reads=("container_url", "hsm.standby", "inventory", "resource_group", "storage_identity"),
    )
)

ACTIONS: Final = (NAME_LEFT_OVER,)

DISCOVERIES: Final = (
    DiscoverySpec(
        "standby.old",
        discover_old_standby,
        (
            Parameter("inputs", "the inputs that the comparison reads", type="object"),
            Parameter("recovery", "the result of `recovery.inspect`", type="object"),
        ),
    ),
)
