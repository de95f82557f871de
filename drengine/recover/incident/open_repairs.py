"""Find the open runs that repair vaults. Every `recover` looks for them first."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId
from drengine.host.home import Home

VAULT_INPUT: Final = "target_vault"


def find_open_repairs(home: Home, run_class: str) -> Mapping[str, RunId]:
    """Return the name of each vault that an open run on this machine repairs -> that run."""
    runs = {}
    with home.open(only_reads=True) as store:
        for row in store.roots(routine=False, only_open=True):
            with suppress(JournalDamaged):  # an unrelated, damaged run must not block a recovery
                vault = store.first_record(row.run)["inputs"].get(VAULT_INPUT)
                if vault and row.run_class == run_class:
                    runs[str(vault).lower()] = row.run
    return runs


def read_last_inputs(home: Home, run_class: str, vault: str) -> JsonObject:
    """Return the inputs of a vault's newest repair on this machine; empty if there is none."""
    with home.open(only_reads=True) as store:
        for row in store.roots(routine=False):
            with suppress(JournalDamaged):
                inputs: JsonObject = store.first_record(row.run)["inputs"]
                if str(inputs.get(VAULT_INPUT)).lower() == vault and row.run_class == run_class:
                    return inputs
    return {}
