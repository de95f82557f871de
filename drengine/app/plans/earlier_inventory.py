"""Find an inventory for the follow-up of a recovery that had none, as when the kit was down."""

from __future__ import annotations

from functools import partial

from drengine.app.kit.inventories import inventory_files
from drengine.app.kit.kit import Kit
from drengine.app.plans.choose_inventory import read_back_to
from drengine.app.plans.follow_up import inventories_of_recovery, loss_of
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId


def inventory_before_loss(kit: Kit, store: JournalStore, recovery: RunId) -> str:
    """Return the path of the kit's newest signed inventory from before a recovery's loss.

    This is for the follow-up of a recovery that had no inventory, as when the kit was down. The
    path is empty if there is none, or if the follow-up inherits an inventory from a recovery.
    """
    if inventories_of_recovery(store, recovery):
        return ""
    hsm, lost_ms = loss_of(store, recovery)
    skip = partial(kit.skip, f"an inventory of {hsm}")
    for inventory in read_back_to(inventory_files(kit, hsm), hsm, (lost_ms - 1,), skip):
        if 0 < inventory.taken_ms < lost_ms:  # a later one can't show what the loss took away
            return inventory.path
    return ""
