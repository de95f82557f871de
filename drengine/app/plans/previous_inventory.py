"""Find the previous inventory of an HSM, from which a new one keeps what can't be read."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from drengine.actions.inventory.take_inventory import inventory_bytes
from drengine.actions.lookup.inventory import parse_inventory
from drengine.app.connect import MAX_INPUT_BYTES
from drengine.app.home import Home
from drengine.errors import DrError
from drengine.evidence.corrective_actions_store import read_acceptances
from drengine.evidence.report.readiness import is_check, read_check
from drengine.files import read_file
from drengine.journal.store import JournalStore
from drengine.model.addresses import hsm_name
from drengine.model.canonical import JsonObject
from drengine.model.inventory import Inventory
from drengine.model.keep_known import without_gone
from drengine.model.runbook import Runbook


def find_checked_inventory(store: JournalStore, hsm: str, *, is_lab: bool) -> Path | None:
    """Return the newest inventory that a check in this state directory has taken of an HSM."""
    for run in reversed(store.runs_beginning_with(f'"{hsm}"'.encode())):
        with suppress(DrError):  # a damaged run must not fail every later check
            if not is_check(store.read(run)):
                continue
            check = read_check(store.read(run))
            is_same_hsm = check.hsm.lower() == hsm.lower() and check.is_lab == is_lab
            if is_same_hsm and check.inventory and store.has_object(check.inventory):
                return store.object_path(check.inventory)
    return None


def without_accepted(home: Home, inventory: Inventory) -> Inventory:
    """Return an inventory without what `drengine ready --accept` has declared to be gone."""
    with suppress(DrError):  # damaged corrective actions must not stop an inventory
        return without_gone(inventory, read_acceptances(home.folder))
    return inventory


def with_previous_inventory(
    home: Home, store: JournalStore, runbook: Runbook, inputs: JsonObject
) -> JsonObject:
    """Return the inputs with the last check's inventory, unless the kit or a person gave one.

    A new inventory keeps from the previous one the values that can't be read.
    """
    name = runbook.name_of("previous_inventory")
    hsm = inputs.get(runbook.name_of("source_hsm"))
    if not name or name in inputs or not isinstance(hsm, str):
        return inputs
    path = find_checked_inventory(store, hsm_name(hsm), is_lab=home.lab is not None)
    if path is None:
        return inputs
    with suppress(DrError):  # a damaged inventory is passed on as it is
        data = read_file(path, "the inventory", max_bytes=MAX_INPUT_BYTES)
        recorded = parse_inventory(data, str(path))
        remaining = without_accepted(home, recorded)
        if remaining != recorded:
            path = store.object_path(store.put_object(inventory_bytes(remaining)))
    return {**inputs, name: str(path)}
