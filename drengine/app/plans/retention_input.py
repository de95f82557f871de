"""Fill in a new HSM's soft-delete retention from the inventory, unless it is given."""

from __future__ import annotations

from contextlib import suppress

from drengine.actions.hsm.create import retention_in
from drengine.actions.lookup.inventory import read_inventory
from drengine.app.connect import keep_file
from drengine.errors import InputFileError
from drengine.journal.store import JournalStore
from drengine.model.canonical import JsonObject
from drengine.model.runbook import Runbook


def with_recorded_retention(
    store: JournalStore, runbook: Runbook, inputs: JsonObject
) -> JsonObject:
    """Return the inputs with the inventory's soft-delete retention, unless one is given.

    It is added only if the runbook shows it to an approver. The retention can't be changed later,
    and Terraform replaces an imported HSM if it differs.
    """
    name = runbook.name_of("soft_delete_days")
    if not name or name in inputs or name in runbook.defaults:
        return inputs
    is_shown = any(step.gate and "like-source" in step.gate.rules for step in runbook.steps)
    path = inputs.get(runbook.name_of("inventory"))
    if not is_shown or not isinstance(path, str):
        return inputs
    with suppress(InputFileError):  # the planner reports it, with the input's name
        if days := retention_in(read_inventory(store, keep_file(store, path))):
            return {**inputs, name: days}
    return inputs
