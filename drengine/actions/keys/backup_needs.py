"""Decide whether a database backup needs a key version to be restored.

Azure doesn't show which key a backup was encrypted with. So the decision rests on the history of
the backup's own instance, and on nothing that other instances have linked.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from drengine.model.cloud import SQL_KEY_BITS, KeptBackup, KeyVersion
from drengine.model.times import instant_ms, utc_seconds

_DAY_MS: Final = 86_400_000

_FULL_BACKUP_MS: Final = 7 * _DAY_MS
"""A point-in-time restore begins with the last full backup, and Azure takes one each week."""

_OLD_LOG_MS: Final = 28 * _DAY_MS
"""Parts of the log keep the protector under which they were written, until they are overwritten.
Microsoft gives no time for that, so this is an allowance."""

_POINT_IN_TIME_MS: Final = 35 * _DAY_MS
"""The longest retention of point-in-time backups."""


class Need(Enum):
    """Whether a backup needs a key version. Only the backup's owners can settle `POSSIBLE`."""

    NO = auto()
    POSSIBLE = auto()
    CERTAIN = auto()


@dataclass(frozen=True, slots=True)
class History:
    """What is known about an instance's use of one key version as its protector.

    Attributes:
        was_linked: whether a link, or the version's tags, show that the instance had the version.
        changed_ms: the last known change of the protector; 0 if none is known.
        changed_by_ms: the latest time at which the version can have been the protector.
    """

    was_linked: bool
    changed_ms: int
    changed_by_ms: int


def could_protect(key: KeyVersion) -> bool:
    """Whether SQL may accept a key as a protector. An unknown type or size doesn't rule it out."""
    if key.kty and not key.kty.upper().startswith("RSA"):
        return False
    return key.bits in (0, *SQL_KEY_BITS)


def judge_backup(backup: KeptBackup, key: KeyVersion, history: History) -> tuple[Need, str]:
    """Return whether a backup needs a key version to be restored, and why.

    Azure doesn't show which key a backup was encrypted with. So the decision rests on the history
    of the backup's own instance, and on nothing that other instances have linked. `NO` always rests
    on evidence.
    """
    created_ms = 1000 * (key.created or 0)
    taken_ms = instant_ms(backup.since)
    is_long_term = bool(backup.until)

    if not history.was_linked and not could_protect(key):
        return Need.NO, "SQL doesn't accept such a key"
    if created_ms > history.changed_by_ms:
        return Need.NO, "the protector hasn't changed since the key was created"
    if taken_ms is None:
        return Need.POSSIBLE, "Azure doesn't show when they were taken"
    if is_long_term and taken_ms < created_ms:
        return Need.NO, "they are older than the key"

    oldest_data_ms = taken_ms if is_long_term else _first_full_backup_ms(backup, taken_ms)
    database_created_ms = instant_ms(backup.database_created) or 0
    if history.changed_by_ms > 0 and database_created_ms >= history.changed_by_ms:
        return Need.NO, "the database was created after the protector changed"
    if oldest_data_ms >= history.changed_by_ms + _OLD_LOG_MS:
        return Need.NO, "they were taken long after the protector changed"
    if oldest_data_ms >= history.changed_by_ms:
        return Need.POSSIBLE, "they can have parts of the log from before the protector changed"
    if not history.was_linked:
        # Unlinking a key leaves no trace on the instance.
        return Need.POSSIBLE, "nothing shows whether the key was their protector"
    if max(oldest_data_ms, created_ms) > history.changed_ms:
        return Need.POSSIBLE, "nothing shows when the protector last changed"
    return Need.CERTAIN, "they were taken before the protector changed"


def _first_full_backup_ms(backup: KeptBackup, restore_point_ms: int) -> int:
    """Return how old the full backup can be on which the earliest restore point depends."""
    database_created_ms = instant_ms(backup.database_created) or 0
    return min(restore_point_ms, max(restore_point_ms - _FULL_BACKUP_MS, database_created_ms))


def needed_until(backup: KeptBackup, history: History) -> str:
    """Return the UTC time by which Azure has deleted every part of a backup that needs the key."""
    if backup.until:
        return backup.until
    return utc_seconds(history.changed_by_ms + _OLD_LOG_MS + _FULL_BACKUP_MS + _POINT_IN_TIME_MS)
