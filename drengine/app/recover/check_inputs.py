"""Refuse an invalid input early, before the next question is asked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.app.kit.runbooks import Runbooks
from drengine.app.recover.ways import FAIL_OVER, PROTECT, REBUILD, TRIAGE, UNDELETE, AzureState
from drengine.errors import InputError
from drengine.model.addresses import backup_folder
from drengine.model.backup_folders import folder_form
from drengine.model.canonical import Json
from drengine.model.follow_up import ACCEPT_MISSING
from drengine.model.ids import region_key
from drengine.model.lineage import Lineage, Relative, is_restorable, relative_of
from drengine.model.times import utc_text
from drengine.runbook.inputs import FILES, typed_inputs
from drengine.runbook.suggest import did_you_mean

_NEWEST: Final = "latest"


def check_values(
    inputs: Mapping[str, Json], now_ms: int, runbooks: Runbooks | None = None
) -> Mapping[str, Any]:
    """Check the names and types of inputs, and return their parsed values.

    Files are left to `Documents.add_named`.

    Parameters:
        runbooks: the company's own runbooks, which may declare more inputs.

    Raises:
        InputError: no runbook of a recovery option has such an input, or the value is invalid.
    """
    runbooks = runbooks or Runbooks()
    own = [runbooks.usable(name).runbook for name in (*runbooks.signed, *runbooks.given)]
    shipped = [runbooks.library.shipped(name) for name in (UNDELETE, TRIAGE, FAIL_OVER, REBUILD)]
    specs = {name: spec for runbook in (*own, *shipped) for name, spec in runbook.inputs.items()}
    specs[ACCEPT_MISSING] = runbooks.library.shipped(PROTECT).inputs[ACCEPT_MISSING]
    file_inputs = {name for name, spec in specs.items() if spec.type in FILES}
    values = {
        name: value
        for name, value in inputs.items()
        if value is not None and name not in file_inputs
    }
    with_all_inputs = replace(shipped[-1], inputs=specs)
    return typed_inputs(with_all_inputs, values, now=utc_text(now_ms), allow_lab_names=True)


def check_region(inputs: Mapping[str, Json], azure: AzureState) -> None:
    """Check that HSMs can be created in the region that is named as `location`.

    Raises:
        InputError: Azure does not offer Managed HSMs in that region.
    """
    region = region_key(str(inputs.get("location") or ""))
    if region and azure.regions and region not in azure.regions:
        raise InputError(
            f"Managed HSMs are not offered in {region}{did_you_mean(region, azure.regions)}",
            hint=f"Give one of: {', '.join(sorted(azure.regions))}",
        )


def check_backup(
    inputs: Mapping[str, Json], hsm: str, lineage: Lineage, relatives: Sequence[Relative] = ()
) -> None:
    """Check that a named backup folder belongs to the lost HSM, a predecessor or a relative.

    Raises:
        InputError: the folder's name shows that it belongs to another HSM.
    """
    folder = backup_folder(str(inputs.get("backup") or _NEWEST))
    if folder == _NEWEST or relative_of(folder, relatives, lineage.names(hsm)):
        return
    if not is_restorable(hsm, folder, lineage):
        raise InputError(
            f"folder {folder} is not a backup of {hsm}, whose folders are named {folder_form(hsm)}",
            hint="Without the input 'backup' the newest one from before the loss is taken.",
        )
