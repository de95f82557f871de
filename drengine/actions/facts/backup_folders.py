"""Read the backup that a plan restores, and the target's pre-restore backup."""

from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.lookup.planned_backup import backup_folder_of
from drengine.actions.lookup.storage import folder_facts, with_writable_container
from drengine.actions.shapes.restore_facts import FolderListing
from drengine.runbook.types.catalogue import Needs


async def observe_backup(ctx: StepContext) -> FolderListing:
    """Return the facts of the planned backup folder, as it is in storage now."""
    folder = str(backup_folder_of(ctx) or ctx.values.get("folder") or "")
    return await folder_facts(ctx, folder)


async def observe_target_backup(ctx: StepContext) -> dict[str, Any]:
    """Return the facts of the backup that this run has taken of the target.

    That is the first folder in any step's outputs, other than the one that the plan restores. If
    there is none, `folder` is empty.
    """
    for outputs in ctx.outputs.values():
        folder = str(outputs.get("folder", ""))
        if folder and folder != backup_folder_of(ctx):
            return dict(await folder_facts(with_writable_container(ctx), folder))
    return {"folder": "", "blobs": 0}


FACTS: Final = (
    FactSpec(
        "target-backup",
        observe_target_backup,
        needs=Needs(at_times=("container_url",)),
        reads=("backup.resolve", "storage_sas", "target_container_url"),
    ),
    FactSpec(
        "backup-folder",
        observe_backup,
        needs=Needs(("container_url",)),
        reads=("backup.resolve", "storage_sas"),
    ),
)
