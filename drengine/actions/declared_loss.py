"""Find which regions are lost, from the HSM and the instances that a person has declared lost.

A region that doesn't respond is never lost for that reason alone.
"""

from contextlib import suppress
from typing import Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.actions.key_use.key_users import find_users
from drengine.actions.lookup.find_hsm import responds
from drengine.actions.lookup.inventory import read_inventory
from drengine.actions.lookup.replacement import read_source_replacement
from drengine.actions.shapes.declared_loss import DeclaredLoss
from drengine.common.addresses import hsm_name
from drengine.common.azure_ids import is_among, region_key
from drengine.common.errors import AzureError
from drengine.common.times import is_same_time
from drengine.estate.inventory import Inventory
from drengine.estate.session_knowledge import RecordedHsm
from drengine.runbook.types.catalogue import Parameter
from drengine.runbook.types.known_inputs import as_names

DECLARED: Final = Parameter(
    "declared", "the lost regions, as `region.declared` found them", required=False, type="object"
)
"""The parameter by which another discovery receives the result."""


async def discover_declared_loss(ctx: StepContext) -> DeclaredLoss:
    """Return the regions of the HSM and of the instances that are written off (declared lost).

    A region doesn't count if another instance there still responds, and uses a key of the HSM. Nor
    does the region of an HSM that is written off because it was replaced.
    """
    lost_hsm = hsm_name(str(ctx.values.get("written_off") or ""))
    lost_instances = as_names(ctx.values.get("written_off_instances"))
    if not lost_hsm and not lost_instances:
        return {"region": None, "regions": []}
    inventory_file = ctx.values.get("inventory")
    inventory = read_inventory(ctx.objects, inventory_file) if inventory_file else {}
    source = str(ctx.values.get("hsm") or (inventory.get("hsm") or {}).get("name") or lost_hsm)
    users = await find_users(
        ctx.cloud, ctx.where, source, inventory=inventory, quick=True, skipped=lost_instances
    )

    locations = {entry["id"]: entry.get("location") for entry in inventory.get("instances") or ()}
    locations |= {instance.id: instance.location for instance in users.listed}
    regions = {
        region_key(str(location or ""))
        for instance_id, location in locations.items()
        if is_among(instance_id, lost_instances)
    }
    hsm_region = ""
    if lost_hsm and not await is_replaced(ctx, lost_hsm, inventory):
        hsm_region = await _find_region(ctx, lost_hsm, inventory)
    working_regions = {
        region_key(running.instance.location) for running in users.protected_by_hsm().instances
    }
    lost_regions = {*regions, hsm_region} - working_regions - {""}
    return {
        "region": hsm_region if hsm_region in lost_regions else None,
        "regions": sorted(lost_regions),
    }


async def is_replaced(ctx: StepContext, name: str, inventory: Inventory) -> bool:
    """Return whether a written-off HSM was replaced, rather than lost with its region."""
    if await read_source_replacement(ctx):
        return True
    # That overlooks an HSM that a cancelled run has tagged, and finds none without an inventory.
    hsm = None
    with suppress(AzureError):
        hsm = await ctx.cloud.hsms.find(name)
    if hsm is None or isinstance(hsm, RecordedHsm):
        return False
    if is_same_time((inventory.get("hsm") or {}).get("created_at"), hsm.created_at):
        return False
    # With a second region, a response doesn't show that the first one works.
    return len(hsm.all_regions) == 1 and await responds(ctx.cloud, hsm.uri)


async def _find_region(ctx: StepContext, name: str, inventory: Inventory) -> str:
    """Return an HSM's primary region from the inventory, or else from Azure; empty if unknown."""
    if location := (inventory.get("hsm") or {}).get("location"):
        return region_key(location)
    with suppress(AzureError):
        if hsm := await ctx.cloud.hsms.find(name):
            return region_key(hsm.location)
    return ""


def given_loss(ctx: StepContext) -> DeclaredLoss:
    """Return the parameter `declared` of a discovery. Without it, no region is lost."""
    declared: DeclaredLoss | None = ctx.values.get(DECLARED.name)
    return declared or {"region": None, "regions": []}


DISCOVERIES: Final = (
    DiscoverySpec(
        "region.declared",
        discover_declared_loss,
        (
            Parameter("hsm", "the HSM whose keys are used", type="string"),
            Parameter(
                "written_off", "its name, if it is declared lost", required=False, type="string"
            ),
            Parameter(
                "written_off_instances",
                "instances that are declared lost",
                required=False,
                type="string_list",
            ),
            Parameter("inventory", "where they were", required=False, type="object"),
        ),
    ),
)
