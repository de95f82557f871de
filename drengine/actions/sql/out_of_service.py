"""Find the databases that were restoring or offline before a loss, which no step waits for."""

from collections.abc import Mapping
from math import inf

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.common.azure_ids import is_same_id
from drengine.common.times import instant_ms
from drengine.estate.azure_resources import Database
from drengine.estate.complete_inventory import last_read_at
from drengine.estate.consumers.database_status import StatusHistory, is_online, why_not_awaited
from drengine.estate.inventory import DatabaseEntry, Inventory


def why_out_of_service(
    ctx: StepContext, instance_id: str, database: Database, planned_status: str = ""
) -> str:
    """Return why the run doesn't wait for a database to come online; empty if it does.

    Parameters:
        planned_status: its status when the plan was made; empty if the plan doesn't have it.
    """
    if is_online(database.status):
        return ""
    inventory = inventory_if_any(ctx)
    loss_ms = _loss_ms(ctx)
    read_at = last_read_at(inventory, instance_id, "databases")
    # A status that was kept from an earlier day doesn't show the state just before the loss.
    is_before_loss = read_at == inventory.get("taken_at")
    is_created_since = False
    if loss_ms is not None:
        is_before_loss = is_before_loss and (instant_ms(read_at) or inf) <= loss_ms
        is_created_since = (instant_ms(database.created) or 0) > loss_ms
    history = StatusHistory(
        now=database.status,
        recorded=_recorded_status(inventory, instance_id, database.name),
        is_before_loss=is_before_loss,
        planned=planned_status,
        is_created_since=is_created_since,
    )
    return why_not_awaited(history)


def _loss_ms(ctx: StepContext) -> int | None:
    """Return when the loss began; None in a run that follows no loss, such as a failback."""
    recovery = ctx.plan.get("recovery")  # another runbook may have its own discovery of this name
    followed_incident_at = recovery.get("incident_at") if isinstance(recovery, Mapping) else None
    return instant_ms(ctx.inputs.get("incident_at") or followed_incident_at)


def _recorded_status(inventory: Inventory, instance_id: str, name: str) -> str:
    """Return a database's status in the inventory; empty if that lacks the database."""
    database = recorded_databases(inventory, instance_id).get(name.lower())
    if database is None:
        return ""
    return database.get("status") or "unknown"


def recorded_databases(inventory: Inventory, resource_id: str) -> dict[str, DatabaseEntry]:
    """Return the inventory's databases of an instance or server, by name in lower case."""
    for resource in (*(inventory.get("instances") or ()), *(inventory.get("consumers") or ())):
        if is_same_id(resource["id"], resource_id):
            return {entry["name"].lower(): entry for entry in resource.get("databases") or ()}
    return {}
