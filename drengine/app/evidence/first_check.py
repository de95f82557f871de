"""Write the command that plans the first daily check of a home, from its newest recovery."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from drengine.actions.lookup.inventory import read_inventory
from drengine.app.status.recoveries import list_runs
from drengine.errors import DrError
from drengine.journal.store import JournalStore
from drengine.model.addresses import hsm_name
from drengine.model.backup_folders import BACKUP_CONTAINER
from drengine.model.inventory import Inventory
from drengine.shell import command

_PLAN_COMMAND: Final = "drengine plan mhsm-backup-readiness --class drill"


def first_check_command(store: JournalStore, hsm: str) -> str:
    """Return the command that plans the first daily check, filled in from the newest recovery.

    A value that no recovery has is a placeholder in capitals.

    Parameters:
        hsm: only a recovery of this HSM counts; empty for any.
    """
    name = hsm_name(hsm).lower()
    for known in reversed(list_runs(store)):
        has_recovered = known.is_recovery and known.is_finished and known.target
        if has_recovered and name in ("", known.source, known.target):
            inputs = _inputs_of_check(store, known.inputs)
            words = [word for assignment in inputs for word in ("--input", assignment)]
            note = "   # FILE is its security-domain file" if "sd_file=FILE" in words else ""
            return command(_PLAN_COMMAND + " {} --out check.json", words) + note
    return f"{_PLAN_COMMAND} --inputs FILE"


def _inputs_of_check(store: JournalStore, recovery_inputs: Mapping[str, Any]) -> Iterator[str]:
    """Yield `name=value` for each input of the check that follows a recovery."""
    inventory: Inventory = {}
    if recovery_inputs.get("inventory"):  # an undelete has no inputs for storage
        with suppress(DrError):
            inventory = read_inventory(store, recovery_inputs["inventory"])
    container = (
        recovery_inputs.get("target_container_url")
        or recovery_inputs.get("container_url")
        or (inventory.get(BACKUP_CONTAINER) or {}).get("url")
    )
    hsm_identities = (inventory.get("hsm") or {}).get("identities") or []
    identity = recovery_inputs.get("storage_identity")
    if not identity and len(hsm_identities) == 1:
        identity = hsm_identities[0]

    yield f"source_hsm={recovery_inputs['target_hsm']}"
    domain_file = recovery_inputs.get("sd_file") or {}
    yield f"sd_file={domain_file.get('path') or 'FILE'}"
    yield f"container_url={container or 'URL'}"
    if recovery_inputs.get("storage_sas") and not recovery_inputs.get("storage_identity"):
        yield f"storage_sas={recovery_inputs['storage_sas']}"  # a reference, never the secret
    else:
        yield f"storage_identity={identity or 'RESOURCE_ID'}"
