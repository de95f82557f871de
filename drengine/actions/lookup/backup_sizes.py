"""Read the size and the last write of the backups among which a plan chooses."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

from drengine.common.gather import each
from drengine.estate.azure_resources import BlobItem
from drengine.estate.backup_folders import folder_time_ms
from drengine.estate.choose_backup import Backup, is_truncated, select_compared

_AT_ONCE: Final = 16


async def read_backup_sizes(
    folders: Sequence[str],
    began_ms: int | None,
    list_blobs: Callable[[str], Awaitable[Sequence[BlobItem]]],
) -> list[Backup]:
    """Return the backups that `choose_backup` needs, the newest first.

    Those that began after the loss aren't listed. A container can have thousands of backups, so
    only the compared ones are, and those between them if the newest ones are too small.

    Parameters:
        began_ms: when the loss began; if None, every backup counts as earlier.
        list_blobs: takes a folder.
    """

    async def read_size(backup: Backup) -> Backup:
        blobs = await list_blobs(backup.folder)
        written_ms = max((blob.modified_ms for blob in blobs), default=0)
        size, is_archived = sum(blob.size for blob in blobs), any(blob.archived for blob in blobs)
        return replace(backup, written_ms=written_ms, size=size, is_archived=is_archived)

    backups = [Backup(folder, folder_time_ms(folder) or 0, 0, 0) for folder in folders]
    backups.sort(key=lambda backup: backup.began_ms, reverse=True)
    earlier = [backup for backup in backups if began_ms is None or backup.began_ms <= began_ms]
    later = backups[: len(backups) - len(earlier)]
    compared = select_compared(earlier)
    sized = await each(read_size, compared, at_once=_AT_ONCE)
    largest_size = max((backup.size for backup in sized), default=0)
    whole = [backup for backup in sized if not is_truncated(backup, largest_size)]
    if whole:
        newer = [backup for backup in earlier if backup.began_ms > whole[0].began_ms]
        unread = [backup for backup in newer if backup not in compared]
        sized += await each(read_size, unread, at_once=_AT_ONCE)
    return [*later, *sorted(sized, key=lambda backup: backup.began_ms, reverse=True)]
