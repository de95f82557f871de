"""Choose the inventory that the next one continues, without what operators have declared gone."""

from __future__ import annotations

from pathlib import Path

from drengine.actions.inventory.take_inventory import inventory_bytes
from drengine.app.kit.inventories import newest_inventory
from drengine.app.kit.kit import Kit
from drengine.app.kit.open_work import OpenWork
from drengine.model.inventory import Inventory
from drengine.model.keep_known import without_gone


def previous_inventory(kit: Kit, hsm: str) -> Inventory:
    """Return the inventory from which the next one keeps values; empty if the kit has none.

    This is the newest inventory, without the resources that operators have accepted as gone.
    """
    return without_gone(newest_inventory(kit, hsm), OpenWork.read(kit).accepted)


def previous_inventory_file(kit: Kit, hsm: str) -> Path | None:
    """Return a local file with `previous_inventory`; None if the kit has none."""
    inventory = previous_inventory(kit, hsm)
    if not inventory:
        return None
    files = {"inventory.json": inventory_bytes(inventory)}
    return kit.local.unpacked("inventory", files) / "inventory.json"
