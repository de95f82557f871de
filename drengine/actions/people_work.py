"""Name the work that people do outside a run, and check what of it is done.

What is left open is the step's output: `status` and the report close with it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from drengine.actions.action import ReadAction, StepContext, Verified
from drengine.actions.estate.put_back import explain_failure, survey
from drengine.actions.inventory.compare_endpoints import endpoints_before, lets_instances_in
from drengine.actions.inventory.compare_extensions import diagnostic_changes, lock_changes
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import target_hsm
from drengine.errors import AzureError, Waiting
from drengine.model.catalogue import WORK, WORK_ACTION, ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import HsmResource, find_named
from drengine.model.extensions import DiagnosticSetting, Lock
from drengine.model.findings import named, ok
from drengine.model.follow_up import mark_tasks
from drengine.model.gather import each
from drengine.model.ids import region_key
from drengine.model.resources import Change, Next, one_line
from drengine.model.run import WORK_LEFT
from drengine.shell import command, name_subscriptions

Check = Callable[[StepContext, HsmResource], Awaitable[bool]]
"""Whether nothing of the work is left to do at the target HSM."""


async def _has_endpoints(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether the HSM has as many approved private endpoints as before, or needs none."""
    return len(hsm.private_endpoints) >= endpoints_before(ctx) and await lets_instances_in(ctx, hsm)


async def _admits_instances(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether the firewall admits the instances, or the inventory shows that there are none."""
    inventory = inventory_if_any(ctx)
    has_no_instances = inventory.get("instances") == [] and not endpoints_before(ctx)
    return has_no_instances or await lets_instances_in(ctx, hsm)


async def _has_regions(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether the HSM is in every region that the inventory names."""
    before = (inventory_if_any(ctx).get("hsm") or {}).get("regions") or ()
    return set(before) <= {*hsm.regions, region_key(hsm.location)}


async def _has(kind: str, ctx: StepContext, hsm: HsmResource) -> bool:
    return await ctx.cloud.subscription.has_extension(hsm.id, kind)


CHECKS: Final[Mapping[str, Check]] = {
    "private-endpoints": _has_endpoints,
    "firewall": _admits_instances,
    "regions": _has_regions,
    "lock": partial(_has, "Microsoft.Authorization/locks"),
    "diagnostic-settings": partial(_has, "Microsoft.Insights/diagnosticSettings"),
}
_ABOUT: Final = {
    "private-endpoints": "endpoints",
    "firewall": "endpoints",
    "regions": "regions",
    "lock": "locks",
    "diagnostic-settings": "diagnostics",
}
"""A check -> the kind of resource that its task is about, unless the runbook names another."""

_OF_ENDPOINTS: Final = ("private-endpoints", "firewall")
_RECORDED: Final = {
    "lock": (Lock.MEMBER, lock_changes),
    "diagnostic-settings": (DiagnosticSetting.MEMBER, diagnostic_changes),
}
"""A check -> the inventory's member for its resources, and their comparison with Azure."""


class PeopleWork(ReadAction):
    """List the work for people that is not done.

    The run stops for work with `wait` until its check holds, and continues with `resume`.
    """

    async def verify(self, ctx: StepContext) -> Verified:
        """Check each piece of work.

        Raises:
            Waiting: one of them must be done before the run can continue.
        """
        work = ctx.values[WORK]
        left = [one for one in await each(partial(_left_of, ctx), work) if one]
        for one in left:
            if one.get("wait"):
                resume = command("drengine resume {}", ctx.root)
                skip = command("drengine skip {} {} --reason TEXT", ctx.run, ctx.step)
                raise Waiting(
                    f"the run waits for people: {_told(one)}",
                    hint=f"Then: {resume}   # where it is not needed: {skip}",
                )
        text = f"{len(work) - len(left)} of {len(work)} manual tasks are done"
        outputs: dict[str, Any] = {}
        for task in left:
            if kind := task.get("about") or _ABOUT.get(str(task.get("check"))):
                outputs = mark_tasks(kind, [_told(task)], outputs)
        return Verified((ok("work", text),), {WORK_LEFT: [_told(one) for one in left], **outputs})

    def manual(self, ctx: StepContext) -> str:
        """Return the commands of all the work."""
        commands = (str(work["command"]) for work in ctx.values[WORK] if work.get("command"))
        return "\n".join(map(name_subscriptions, commands))


def _told(work: Mapping[str, Any]) -> str:
    how = f": {name_subscriptions(str(work['command']))}" if work.get("command") else ""
    return f"{work['who']}: {work['do']}{how}"


async def _left_of(ctx: StepContext, work: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return a task unless it is done. It gets the commands of the missing recorded resources."""
    check = str(work.get("check"))
    if check in _RECORDED and not work.get("wait"):
        member, compare = _RECORDED[check]
        recorded = await compare(ctx)
        # An empty list says that the HSM had none; null says that they couldn't be read.
        if recorded or inventory_if_any(ctx).get(member) is not None:
            missing = [change for change in recorded if change.next is not Next.NOTHING]
            missing = [await explain_failure(ctx, change) for change in missing]
            return _creating(work, missing) if missing else None
    is_done = await _is_done(ctx, work)
    if check == "regions" and not is_done:
        return _adding_region(ctx, work)
    if work.get("check") not in _OF_ENDPOINTS or (is_done and work["check"] == "firewall"):
        return None if is_done else work
    found = await survey(ctx, "endpoints")
    if not found.missing:
        return None if is_done else work
    task = _creating(work, found.missing)
    return {**task, "do": f"{task['do']} ({named(found.obstacles)})"} if found.obstacles else task


def _adding_region(ctx: StepContext, work: Mapping[str, Any]) -> Mapping[str, Any]:
    """Put the recorded second region into a task's command, in place of `REGION`."""
    regions = (inventory_if_any(ctx).get("hsm") or {}).get("regions")
    if not regions or not work.get("command"):
        return work
    option = command("--region {}", region_key(str(regions[0])))
    return {**work, "command": str(work["command"]).replace("--region REGION", option)}


def _creating(work: Mapping[str, Any], missing: Sequence[Change]) -> Mapping[str, Any]:
    titles = ", ".join(f"{one.title} ({one.why})" if one.why else one.title for one in missing)
    how = one_line(missing) or work.get("command")
    return {**work, "do": f"create {titles}", "command": how, "about": ""}


async def _is_done(ctx: StepContext, work: Mapping[str, Any]) -> bool:
    """Return whether a check says that it is done; what cannot be checked is left to do."""
    if not work.get("check"):
        return False
    try:
        hsm = await _target(ctx)
        return hsm is not None and await CHECKS[work["check"]](ctx, hsm)
    except AzureError:
        if work.get("wait"):
            raise
        return False


async def _target(ctx: StepContext) -> HsmResource | None:
    """Return the target; where a runbook has no input for its resource group, it is looked for."""
    if ctx.inputs.get("resource_group"):
        return await target_hsm(ctx)
    return find_named(await ctx.cloud.hsms.all(), ctx.target.name)


PEOPLE_WORK: Final = PeopleWork(
    ActionSpec(
        name=WORK_ACTION,
        title="List the remaining manual tasks",
        parameters=(
            Parameter(WORK, "who does what, by which command, and its check", type="object_list"),
        ),
        repeat=Repeat.READ,
        expected_ms=5_000,
        needs=Needs(at_times=("target_hsm",)),
        reads=("estate.changes", "hsm.network", "inventory", "resource_group"),
    )
)

ACTIONS: Final = (PEOPLE_WORK,)
