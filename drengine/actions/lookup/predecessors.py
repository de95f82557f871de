"""List the HSMs that were lost before the one that serves now."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any, read_inventory
from drengine.errors import InputFileError, JournalDamaged
from drengine.model.addresses import NamedHsm
from drengine.model.inventory import Inventory
from drengine.model.known_inputs import given_object
from drengine.model.lineage import Lineage, lineage_of


def known_lineage(ctx: StepContext) -> Lineage:
    """Return the lineage that a recovery's inventory, its backup and the journals record."""
    of_backup = lineage_of(ctx.plan.get("backup") or {})
    of_journals = lineage_of(ctx.plan.get("lineage") or {})
    return lineage_of(inventory_if_any(ctx)) | of_backup | of_journals


def earlier_losses(ctx: StepContext) -> list[Mapping[str, Any]]:
    """Return `hsm` and `inventory` of each earlier recovery in the plan, the newest first."""
    losses: Any = given_object(ctx.plan, "recovery").get("earlier")
    return list(losses or ())


def lost_hsms(ctx: StepContext) -> list[NamedHsm]:
    """Return the run's source, followed by the HSMs that the earlier recoveries replaced."""
    names = {str(loss["hsm"]).lower(): str(loss["hsm"]) for loss in earlier_losses(ctx)}
    names.pop(ctx.source.name.lower(), None)
    return [ctx.source, *(NamedHsm(name, ctx.where.hsm_suffix) for name in names.values())]


def earlier_inventory(ctx: StepContext, reference: Mapping[str, Any] | None) -> Inventory:
    """Return the inventory from before an earlier loss; an empty one if it can't be read."""
    try:
        return read_inventory(ctx.objects, reference) if reference else {}
    except (InputFileError, JournalDamaged):
        return {}
