"""Check whether an HSM that was in two regions is in two again, and choose the second one."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.actions.backups.living import living_hsm
from drengine.actions.hsm.create import FAILED_STATES, READY_STATES
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.regions.add_region import PROVE_REGION, observe_extension
from drengine.model.catalogue import Parameter
from drengine.model.findings import Severity
from drengine.model.ids import region_key
from drengine.model.known_inputs import KnownValues
from drengine.model.resources import Change, Next
from drengine.model.run import StepStatus
from drengine.model.standby import MONTHLY_COST
from drengine.rules.regions import EXCLUDED_REGIONS, extendable
from drengine.shell import command, subscription_option

_TEAM: Final = "HSM administrator"
_WRITE: Final = "Microsoft.KeyVault/managedHSMs/write"


def _recorded(ctx: StepContext) -> list[str]:
    """Return the regions of the inventory, the second one first; none if it has only one."""
    before = inventory_if_any(ctx).get("hsm") or {}
    second = before.get("regions")
    if not second or not isinstance(second, list):
        return []
    names = (region_key(str(one)) for one in (*second, before.get("location") or ""))
    return [name for name in names if name.isascii() and name.isalnum()]


async def _choose(ctx: StepContext, lost: Collection[str]) -> tuple[str, list[str]]:
    """Return the region to add, if any, and why each recorded region before it can't be."""
    own, reasons = region_key((await living_hsm(ctx)).location), []
    for region in (one for one in _recorded(ctx) if one != own):
        if region in lost:
            reasons.append(f"{region} was lost")
            continue
        given = {"second_region": region, "excluded_regions": list(EXCLUDED_REGIONS)}
        here = replace(ctx, inputs={**ctx.inputs, **given})
        found = extendable({"extension": await observe_extension(here)}, here)
        if not (against := [one.message for one in found if one.severity is Severity.BLOCK]):
            return region, reasons
        reasons += against
    return "", reasons


async def region_changes(ctx: StepContext) -> list[Change]:
    """Return the second region, if the inventory has one. Any second region counts."""
    if not (recorded := _recorded(ctx)):
        return []
    hsm = await living_hsm(ctx)
    change = Change(f"{hsm.id}/regions", f"a second region of {hsm.name}", _TEAM, Next.PEOPLE)
    states = await ctx.cloud.hsms.regions(hsm.resource_group, hsm.name)
    for region, state in states.items():
        if region == region_key(hsm.location):
            continue
        if state.lower() in READY_STATES:
            return [_compare_ready_region(ctx, change, region)]
        line = command("az keyvault region list --hsm-name {}", hsm.name) + subscription_option(
            hsm.resource_group
        )
        if state.lower() in FAILED_STATES:
            line = command(
                "az keyvault region remove --hsm-name {} --region {}", hsm.name, region
            ) + subscription_option(hsm.resource_group)
        return [replace(change, why=f"{region} is {state}", commands=(line,))]
    planned: Any = ctx.plan.get("second_region") or {}
    region, reasons = await _choose(ctx, planned.get("lost") or ())
    impossible = (region_key(hsm.location), *EXCLUDED_REGIONS)
    returning = (one for one in recorded if one not in impossible)
    extend = command(
        "drengine plan mhsm-region-extend --class {} --input hsm={} --input region={} --out {}",
        *(ctx.run_class, hsm.name, region or next(returning, "REGION"), "region.json"),
    )
    if not region:
        why = "; ".join([*reasons, "add it when it is available, or choose another region"])
        return [replace(change, why=why, commands=(extend,))]
    title = (
        f"the second region {region} of {hsm.name}: it doubles the cost (about {MONTHLY_COST} more"
        " a month), and for about 30 minutes no one may change the HSM's keys, roles or network"
    )
    needed = ((hsm.id, _WRITE),)
    return [replace(change, title=title, next=Next.PUT, permissions=needed, commands=(extend,))]


def _compare_ready_region(ctx: StepContext, change: Change, region: str) -> Change:
    """Count a region as missing if this run has tested its keys, and the test failed."""
    test = ctx.by_action.get(PROVE_REGION.spec.name)
    if test is None or not test.error or test.status is StepStatus.SUCCEEDED:
        return replace(change, next=Next.NOTHING)
    why = f"{region} was added, but the test of its keys failed: {test.error.get('message')}"
    return replace(change, why=why, commands=(PROVE_REGION.manual(ctx),))


async def discover_second_region(ctx: StepContext) -> dict[str, Any]:
    """Find the `region` to add again, and the regions that the recovery treated as `lost`."""
    values: Any = ctx.values
    here = replace(ctx, inputs=KnownValues(values["inputs"]))
    if not _recorded(here):
        return {"region": "", "lost": []}
    past = ctx.past_run(str(values["run"]))
    failover: Any = past.plan.get("lost") or {}
    given = past.state.first_record["inputs"]
    # An HSM in two regions is written off only if neither of them responds.
    lost = _recorded(here) if given.get("written_off") else [failover.get("region")]
    lost = sorted(filter(None, lost))
    return {"region": (await _choose(here, lost))[0], "lost": lost}


DISCOVERIES: Final = (
    DiscoverySpec(
        "hsm.second_region",
        discover_second_region,
        (
            Parameter("inputs", "the inputs that the comparison reads", type="object"),
            Parameter("run", "id of the recovery", type="string"),
        ),
    ),
)
