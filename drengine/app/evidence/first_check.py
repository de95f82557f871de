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

_PLAN: Final = "drengine plan mhsm-backup-readiness --class drill"


def first_check_command(store: JournalStore, hsm: str) -> str:
    """Return the command; a value that no recovery knows is a placeholder in capitals.

    Parameters:
        hsm: only a recovery of this HSM counts; empty for any.
    """
    name = hsm_name(hsm).lower()
    for known in reversed(list_runs(store)):
        has_recovered = known.is_recovery and known.is_finished and known.target
        if has_recovered and name in ("", known.source, known.target):
            inputs = _inputs_of_check(store, known.inputs)
            words = [word for value in inputs for word in ("--input", value)]
            note = "   # FILE is its security-domain file" if "sd_file=FILE" in words else ""
            return command(_PLAN + " {} --out check.json", words) + note
    return f"{_PLAN} --inputs FILE"


def _inputs_of_check(store: JournalStore, given: Mapping[str, Any]) -> Iterator[str]:
    inventory: Inventory = {}
    if given.get("inventory"):  # an undelete has no inputs for storage
        with suppress(DrError):
            inventory = read_inventory(store, given["inventory"])
    container = given.get("target_container_url") or given.get("container_url")
    container = container or (inventory.get(BACKUP_CONTAINER) or {}).get("url")
    identities = (inventory.get("hsm") or {}).get("identities") or []
    identity = given.get("storage_identity") or (identities[0] if len(identities) == 1 else "")
    yield f"source_hsm={given['target_hsm']}"
    yield f"sd_file={(given.get('sd_file') or {}).get('path') or 'FILE'}"
    yield f"container_url={container or 'URL'}"
    if given.get("storage_sas") and not given.get("storage_identity"):
        yield f"storage_sas={given['storage_sas']}"  # a reference, never the secret
    else:
        yield f"storage_identity={identity or 'RESOURCE_ID'}"
