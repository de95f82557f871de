"""Remember which keys a run has found purged. Only a role that it holds briefly can read that."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.common.errors import AzureError
from drengine.common.read_limit import read_timeout
from drengine.common.times import instant_ms
from drengine.estate.access.chain import AccessCause, CauseKind
from drengine.estate.access.reading import AccessReading, KeyRead, key_name
from drengine.estate.azure_resources import StorageTarget
from drengine.estate.backup_folders import folder_prefix, folder_time_ms, recorded_container
from drengine.estate.differences.purged_keys import find_last_backup, format_key_restore
from drengine.estate.hsm.lineage import backups_for, lineage_of

_LIST_SECONDS: Final = 15
"""The databases of other keys wait for this step, also if this machine can't reach the backups."""


async def list_restores(ctx: StepContext, reading: AccessReading) -> dict[str, str]:
    """Return the lower-case name of each purged key -> the command that restores it."""
    hsm, restores = ctx.target.name, dict(ctx.purged_keys())
    purged = {key_name(key.uri) for key in reading.keys if key.purge_date == ""}
    for key in sorted(name for name in purged if name.lower() not in restores):
        inventory = inventory_if_any(ctx)
        url = recorded_container(inventory) or str(ctx.inputs.get("found_container_url") or "")
        backup = find_last_backup(hsm, key.lower(), (), inventory) or await _find_backup(ctx, url)
        restores[key.lower()] = format_key_restore(hsm, key, backup, url)
    return restores


async def _find_backup(ctx: StepContext, url: str) -> str:
    """Return a container's newest backup from before the incident; empty if none is known."""
    hsm, began_ms = ctx.target.name, instant_ms(ctx.inputs.get("incident_at")) or ctx.now_ms
    folders: list[str] = []
    if url:
        with suppress(AzureError, TimeoutError):
            async with read_timeout(_LIST_SECONDS):
                storage = ctx.cloud.storage
                folders += await storage.list_folders(StorageTarget(url), folder_prefix(hsm))
    newest_first = backups_for(hsm, folders, lineage_of(inventory_if_any(ctx))).usable
    return next((name for name in newest_first if (folder_time_ms(name) or 0) < began_ms), "")


def with_known_purges(ctx: StepContext, reading: AccessReading) -> AccessReading:
    """Return a reading in which such keys stay purged, until a read shows something else."""
    purged = ctx.purged_keys()

    def recall(key: KeyRead) -> KeyRead:
        is_unknown = key.newest is None and key.purge_date is None
        is_purged = is_unknown and key_name(key.uri).lower() in purged
        return replace(key, purge_date="") if is_purged else key

    return replace(reading, keys=tuple(map(recall, reading.keys)))


def with_restore(ctx: StepContext, cause: AccessCause) -> AccessCause:
    """Return a cause; that of a purged key with the command that the run has completed."""
    restore = ctx.purged_keys().get(cause.subject.lower())
    is_purged = cause.kind is CauseKind.KEY_PURGED
    return replace(cause, command=restore) if restore and is_purged else cause
