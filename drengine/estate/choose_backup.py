"""Choose the backup that a plan restores, for `recover` and for every other plan. Pure."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from drengine.common.errors import InputError
from drengine.common.text import format_names
from drengine.common.times import DAY_MS, utc_seconds
from drengine.common.traits import Trait
from drengine.estate.backup_folders import folder_time_ms
from drengine.estate.differences.known_versions import KnownVersion
from drengine.estate.inventory import Inventory

_LONGEST_BACKUP_MS: Final = 3_600_000
_PAUSE_MS: Final = 300_000
_MAX_COMPARED: Final = 4
"""How many of the newest backups, and of the last backups of each day, are compared by size."""


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup folder.

    Attributes:
        began_ms: when the backup began, from the folder's name.
        written_ms: when its last blob was written; 0 if that is not known.
        size: in bytes; 0 if the folder is empty or could not be listed.
        is_listed: False if the backup is known only from an inventory or a journal. It had
            finished when it was recorded there.
        is_archived: a blob is in the archive tier, and takes hours to become readable.
    """

    folder: str
    began_ms: int
    written_ms: int
    size: int
    is_listed: bool = True
    is_archived: bool = False

    @property
    def ended_ms(self) -> int:
        """The latest time at which the backup can have finished.

        The blobs of a copy in another container are newer than the backup. In that case the
        maximum duration of a backup is assumed.
        """
        latest = self.began_ms + _LONGEST_BACKUP_MS
        return self.written_ms if self.began_ms <= self.written_ms < latest else latest


@dataclass(frozen=True, slots=True)
class BackupCriteria:
    """What is known of a loss, and decides which backup fits.

    Attributes:
        began_ms: when the loss began. If None, it is unknown, and no backup is too late.
        protectors: the key versions that consumers are encrypted under.
        recorded_size: the size of the largest recent backup in the inventory; 0 if unknown.
    """

    began_ms: int | None = None
    protectors: Sequence[KnownVersion] = ()
    recorded_size: int = 0


@dataclass(frozen=True, slots=True)
class BackupChoice:
    """The chosen backup, and why newer ones were passed over. The lists have the newest first.

    Attributes:
        backup: None if no backup is from before the loss.
        later: the backups that were not finished when the loss began.
        truncated: those that are less than half the size of the largest one compared. If all are,
            it has only the newest.
        lacking: the newest of a plausible size, if it is passed over, too. It lacks the versions in
            `rescued`, or else it is archived.
    """

    backup: Backup | None
    later: Sequence[Backup] = ()
    truncated: Sequence[Backup] = ()
    lacking: Backup | None = None
    rescued: Sequence[KnownVersion] = ()

    @property
    def passed_over(self) -> Backup | None:
        """The newest backup, unless that is the chosen one."""
        newest = next(iter([*self.later, *self.truncated]), self.lacking)
        return None if newest == self.backup else newest

    @property
    def rescued_keys(self) -> str:
        """The names of the keys for which an older backup was chosen, as a text."""
        return format_names(sorted({key.name for key in self.rescued}))


def may_be_incomplete(backup: Backup, began_ms: int | None, inventories_ms: Sequence[int]) -> bool:
    """Return whether the loss may have interrupted a backup. Azure does not mark finished ones.

    That is assumed if the backup ended at most five minutes before the loss, and no inventory was
    taken in between.

    Parameters:
        began_ms: when the loss began; None if unknown.
        inventories_ms: when inventories were taken. Operators take one after each backup.
    """
    if began_ms is None or not backup.is_listed:
        return False
    if any(backup.ended_ms <= taken_ms <= began_ms for taken_ms in inventories_ms):
        return False  # an inventory was taken between the backup and the loss
    return 0 <= began_ms - backup.ended_ms <= _PAUSE_MS


def find_recorded_size(inventory: Inventory) -> int:
    """Return the size of the largest of an inventory's newest backups; 0 if it records none."""
    sizes = [int(backup.get("size") or 0) for backup in inventory.get("backups") or ()]
    return max(sizes[-_MAX_COMPARED:], default=0)


def select_compared(backups: Sequence[Backup]) -> list[Backup]:
    """Return the backups whose sizes show what is plausible. Both lists have the newest first.

    A new HSM under the old name leaves several backups of its empty state within hours. That is why
    the last backups of the days before are compared, too.
    """
    last_of_day = {backup.began_ms // DAY_MS: backup for backup in reversed(backups)}
    compared = {*backups[:_MAX_COMPARED], *list(last_of_day.values())[-_MAX_COMPARED:]}
    return [backup for backup in backups if backup in compared]


def is_truncated(backup: Backup, largest_size: int) -> bool:
    """Return whether a backup is so small that it seems incomplete; Azure doesn't mark that."""
    return backup.is_listed and (not backup.size or 2 * backup.size < largest_size)


def choose_backup(
    backups: Sequence[Backup], criteria: BackupCriteria, folders: Collection[str] = ()
) -> BackupChoice:
    """Choose the newest backup from before the loss that has a plausible size and the protectors.

    If none fits, the newest from before the loss is chosen all the same.

    Parameters:
        backups: the newest first.
        folders: all backups that exist, also those that are too old to be in `backups`.
    """
    began_ms = criteria.began_ms
    earlier = [backup for backup in backups if began_ms is None or backup.ended_ms <= began_ms]
    later = [backup for backup in backups if backup not in earlier]
    if not earlier:
        return BackupChoice(None, later)

    largest_size = max(criteria.recorded_size, *(row.size for row in select_compared(earlier)))
    too_small = [backup for backup in earlier if is_truncated(backup, largest_size)]
    newest = next((backup for backup in earlier if backup not in too_small), earlier[0])
    truncated = [backup for backup in too_small if backup.began_ms >= newest.began_ms]

    whole_folders = set(folders) - {backup.folder for backup in too_small}
    older = _find_backup_with(criteria.protectors, newest, whole_folders)
    if older is None:
        whole = [backup for backup in earlier if backup not in too_small]
        older = _find_readable(criteria.protectors, newest, whole)
    if older is None:
        return BackupChoice(newest, later, truncated)
    lacked = [key for key in criteria.protectors if not key.is_in(newest.began_ms)]
    rescued = [key for key in lacked if key.is_in(older.began_ms)]
    return BackupChoice(older, later, truncated, newest, rescued)


def _find_backup_with(
    protectors: Sequence[KnownVersion], newest: Backup, folders: Collection[str]
) -> Backup | None:
    """Return an older backup that has the protectors of `newest`, and those that have vanished.

    Only the last backups of vanished protectors are considered. A protector that none of these
    backups has doesn't count, because no choice restores it.
    """
    candidates = [newest]
    for key in protectors:
        backup_ms = folder_time_ms(key.backup) or 0
        if key.gone_ms and key.backup in folders and backup_ms < newest.began_ms:
            candidates.append(Backup(key.backup, backup_ms, 0, 0, is_listed=False))
    needed = [key for key in protectors if any(key.is_in(row.began_ms) for row in candidates)]
    fitting = [row for row in candidates if all(key.is_in(row.began_ms) for key in needed)]
    best = max(fitting, key=lambda backup: backup.began_ms, default=newest)
    return None if best == newest else best


def _find_readable(
    protectors: Sequence[KnownVersion], newest: Backup, whole: Sequence[Backup]
) -> Backup | None:
    """Return a backup with the same protectors that can be read now, if `newest` is archived."""
    if not newest.is_archived:
        return None
    needed = [key for key in protectors if key.is_in(newest.began_ms)]
    for backup in whole:
        if not backup.is_archived and all(key.is_in(backup.began_ms) for key in needed):
            return backup
    return None


def _advise_input(folder: str) -> str:
    return f"add --input backup={folder}"


def require_backup(
    choice: BackupChoice,
    hsm: str,
    began_ms: int | None,
    *,
    may_pass_over: bool,
    advise: Callable[[str], str] = _advise_input,
) -> Backup:
    """Return the backup of a choice among at least one, unless only a person can decide.

    Parameters:
        may_pass_over: a person sees the choice before it starts, or it is only an exercise.
        advise: takes a folder, and returns how to plan with it.

    Raises:
        InputError: no backup is from before the loss, or a newer one would be passed over.
    """
    began = utc_seconds(began_ms) if began_ms is not None else "unknown"
    if choice.backup is None:
        raise InputError(
            f"no whole backup of {hsm} was finished before the loss began ({began}):"
            f" {format_folders(choice.later)}",
            hint=f"If one of them is to be taken: {advise(choice.later[0].folder)}",
        ).with_traits(Trait.NO_EARLIER_BACKUP)
    newest = choice.passed_over
    if newest is None or may_pass_over:
        return choice.backup
    if newest in choice.later:
        reason = f"ended after the loss began ({began}), so it may include the damage"
    elif newest in choice.truncated:
        reason = "is less than half the size of earlier ones, so it may be incomplete"
    elif choice.rescued:
        reason = f"lacks {choice.rescued_keys}, which consumers use"
    else:
        reason = "is in the archive tier, so it takes hours to become readable"
    raise InputError(
        f"choose the backup of {hsm}: the newest, {newest.folder}, {reason}. The older"
        f" {choice.backup.folder} fits better, but lacks all later changes; nothing was changed",
        hint=f"To restore the older one: {advise(choice.backup.folder)}\n"
        f"To restore the newest: {advise(newest.folder)}",
    )


def format_folders(backups: Iterable[Backup]) -> str:
    """Return the names of backups, for a message."""
    return format_names([backup.folder for backup in backups])
