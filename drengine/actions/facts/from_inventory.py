"""Read the parts of a plan's inventory that decisions are based on."""

from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.network import needs_endpoint
from drengine.actions.lookup.inventory import (
    inventory_if_any,
    inventory_reference,
    is_after_incident,
)
from drengine.estate.complete_inventory import summarize_kept


async def observe_network_before(ctx: StepContext) -> dict[str, Any]:
    """Return whether the lost HSM was reachable only through private endpoints, and their ids."""
    inventory = inventory_if_any(ctx)
    if not inventory:
        return {"needs_endpoint": None, "endpoints": []}
    endpoints = inventory["hsm"].get("private_endpoints") or ()
    return {"needs_endpoint": needs_endpoint(ctx), "endpoints": list(endpoints)}


async def observe_inventory(ctx: StepContext) -> dict[str, Any]:
    """Return the parts of the inventory that decisions are based on; empty if there is none."""
    inventory = inventory_if_any(ctx)
    if not inventory:
        return {}
    return {
        "sha256": inventory_reference(ctx)["sha256"],
        "taken_at": inventory.get("taken_at", ""),
        "hsm": inventory["hsm"],
        "security_domain": inventory.get("security_domain"),
        "keys": len(inventory["keys"]),
        "roles": inventory["roles"],
    }


async def observe_kept_values(ctx: StepContext) -> dict[str, Any]:
    """Return a sentence on the inventory's values that were copied from an earlier inventory.

    They could not be read when this one was taken. `summary` is empty if there are none.
    `taken_late_at` is the inventory's time, and is present only if the incident had begun by then.
    """
    inventory = inventory_if_any(ctx)
    fact = {"summary": summarize_kept(inventory)}
    if is_after_incident(inventory, ctx.inputs):
        fact["taken_late_at"] = inventory["taken_at"]
    return fact


async def observe_external_keys(ctx: StepContext) -> list[dict[str, Any]]:
    """Return the keys in the inventory that refer to keys outside Azure."""
    keys = inventory_if_any(ctx).get("keys") or ()
    return [
        {"name": key["name"], "created_ms": 1000 * (key.get("created") or 0)}
        for key in keys
        if key.get("external")
    ]


FACTS: Final = (
    FactSpec(
        "network-before",
        observe_network_before,
        reads=("hsm.network", "inventory", "public_access"),
    ),
    FactSpec("inventory", observe_inventory, reads=("inventory",)),
    FactSpec("kept-values", observe_kept_values, reads=("incident_at", "inventory")),
    FactSpec("external-keys", observe_external_keys, reads=("inventory",)),
)
