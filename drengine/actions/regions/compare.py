"""Check whether an HSM that was in two regions is in two again, and choose the second one."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.actions.backups.living import living_hsm
from drengine.actions.hsm.create import FAILED_STATES, READY_STATES
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.regions.add_region import (
    PROVE_REGION,
    _remove_region_command,
    observe_extension,
)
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
_WRITE_PERMISSION: Final = "Microsoft.KeyVault/managedHSMs/write"


def _recorded_regions(ctx: StepContext) -> list[str]:
    """Return the HSM's regions in the inventory, the second one first; empty if it had only one."""
    hsm = inventory_if_any(ctx).get("hsm") or {}
    extended_to = hsm.get("regions")
    if not extended_to or not isinstance(extended_to, list):
        return []
    names = (region_key(str(region)) for region in (*extended_to, hsm.get("location") or ""))
    return [name for name in names if name.isascii() and name.isalnum()]


async def _choose_second_region(ctx: StepContext, lost: Collection[str]) -> tuple[str, list[str]]:
    """Choose the first recorded region to which the HSM can be extended.

    Returns:
        That region, or an empty string, and the reasons against the regions that were passed over.
    """
    own_region = region_key((await living_hsm(ctx)).location)
    reasons = []
    for region in _recorded_regions(ctx):
        if region == own_region:
            continue
        if region in lost:
            reasons.append(f"{region} was lost")
            continue
        overrides = {"second_region": region, "excluded_regions": list(EXCLUDED_REGIONS)}
        region_ctx = replace(ctx, inputs={**ctx.inputs, **overrides})
        findings = extendable({"extension": await observe_extension(region_ctx)}, region_ctx)
        blocking = [finding.message for finding in findings if finding.severity is Severity.BLOCK]
        if not blocking:
            return region, reasons
        reasons += blocking
    return "", reasons


async def region_changes(ctx: StepContext) -> list[Change]:
    """Return the change that gives the HSM a second region again; empty if it had none.

    Any second region counts, not only the recorded one.
    """
    recorded = _recorded_regions(ctx)
    if not recorded:
        return []
    hsm = await living_hsm(ctx)
    change = Change(f"{hsm.id}/regions", f"a second region of {hsm.name}", _TEAM, Next.PEOPLE)
    states = await ctx.cloud.hsms.regions(hsm.resource_group, hsm.name)
    for region, state in states.items():
        if region == region_key(hsm.location):
            continue
        if state.lower() in READY_STATES:
            return [_compare_ready_region(ctx, change, region)]
        if state.lower() in FAILED_STATES:
            remedy = _remove_region_command(hsm, region)
        else:
            remedy = command("az keyvault region list --hsm-name {}", hsm.name)
            remedy += subscription_option(hsm.resource_group)
        return [replace(change, why=f"{region} is {state}", commands=(remedy,))]
    planned: Any = ctx.plan.get("second_region") or {}
    region, reasons = await _choose_second_region(ctx, planned.get("lost") or ())
    impossible = (region_key(hsm.location), *EXCLUDED_REGIONS)
    candidates = (candidate for candidate in recorded if candidate not in impossible)
    extend = command(
        "drengine plan mhsm-region-extend --class {} --input hsm={} --input region={} --out {}",
        *(ctx.run_class, hsm.name, region or next(candidates, "REGION"), "region.json"),
    )
    if not region:
        why = "; ".join([*reasons, "add it when it is available, or choose another region"])
        return [replace(change, why=why, commands=(extend,))]
    title = (
        f"the second region {region} of {hsm.name}: it doubles the cost (about {MONTHLY_COST} more"
        " a month), and for about 30 minutes no one may change the HSM's keys, roles or network"
    )
    permissions = ((hsm.id, _WRITE_PERMISSION),)
    return [
        replace(change, title=title, next=Next.PUT, permissions=permissions, commands=(extend,))
    ]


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
    hsm_ctx = replace(ctx, inputs=KnownValues(values["inputs"]))
    recorded = _recorded_regions(hsm_ctx)
    if not recorded:
        return {"region": "", "lost": []}
    recovery = ctx.past_run(str(values["run"]))
    failover: Any = recovery.plan.get("lost") or {}
    recovery_inputs = recovery.state.first_record["inputs"]
    # An HSM in two regions is written off only if neither of them responds.
    regions = recorded if recovery_inputs.get("written_off") else [failover.get("region")]
    lost = sorted(filter(None, regions))
    region, _ = await _choose_second_region(hsm_ctx, lost)
    return {"region": region, "lost": lost}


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
