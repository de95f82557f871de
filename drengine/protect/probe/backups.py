"""Find the key versions in use that no backup holds, and decide what is due for them. Pure.

Such a version is lost with the HSM, and its databases with it. The probe only records it, and
`check --if-due` then takes the backup.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, TypedDict

from drengine.actions.key_use.keys_in_use import KeyInUse
from drengine.common.times import HOUR_MS
from drengine.estate.azure_resources import KeyVersion
from drengine.estate.backup_folders import complete_folders, folder_time_ms
from drengine.estate.differences.inventory_losses import version_id
from drengine.estate.inventory import Inventory

_REPORT_AFTER_MS: Final = HOUR_MS


class UnbackedVersion(TypedDict):
    """A version without a backup: when a probe first found it in use, and whether that was sent."""

    since_ms: int
    is_reported: bool


@dataclass(frozen=True, slots=True)
class BackupReading:
    """What one probe has found about the backups.

    Attributes:
        backup_ms: when the newest known backup began; 0 if none is known.
        is_held: `KEY/VERSION` of each version in use that was read -> whether a backup has it.
        is_complete: whether `is_held` has every version in use that the HSM has.
    """

    backup_ms: int = 0
    is_held: Mapping[str, bool] = field(default_factory=dict)
    is_complete: bool = False

    @classmethod
    def of(
        cls,
        uses: Sequence[KeyInUse],
        versions: Mapping[str, Sequence[KeyVersion]],
        inventory: Inventory,
        earlier_backup_ms: int,
    ) -> BackupReading:
        """Compare the versions in use with an HSM's own inventory.

        A check takes its inventory even if its backup has failed, so the creation time counts, too.
        """
        times_ms = [folder_time_ms(folder) or 0 for folder in complete_folders(inventory)]
        backup_ms = max([earlier_backup_ms, *times_ms])
        has_no_backup = not backup_ms and (inventory.get("backup_container") or {}).get("listed")
        recorded = set(map(version_id, inventory.get("keys") or ()))
        is_held = {}
        for use in uses:
            if version := _find_version(use, versions.get(use.key, ())):
                number = version.version.lower()
                is_newer = has_no_backup or 0 < backup_ms < 1000 * (version.created or 0)
                is_held[f"{use.key}/{number}"] = (use.key, number) in recorded and not is_newer
        return cls(backup_ms, is_held, all(use.key in versions for use in uses))

    def update(
        self, before: Mapping[str, UnbackedVersion], now_ms: int
    ) -> dict[str, UnbackedVersion]:
        """Return the versions without a backup. One that wasn't read this time stays."""
        unbacked = {
            name: entry
            for name, entry in before.items()
            if not self.is_held.get(name, self.is_complete)
        }
        for name, is_held in self.is_held.items():
            if not is_held:
                unbacked.setdefault(name, {"since_ms": now_ms, "is_reported": False})
        return unbacked


def _find_version(use: KeyInUse, versions: Sequence[KeyVersion]) -> KeyVersion | None:
    """Return the version of a use. A consumer that names none follows the newest."""
    matching = [version for version in versions if use.version in ("", version.version.lower())]
    return max(reversed(matching), key=lambda version: version.created or 0, default=None)


def list_overdue(unbacked: Mapping[str, UnbackedVersion], now_ms: int) -> list[str]:
    """Return the versions that have had no backup for an hour, and weren't reported yet."""
    return [
        name
        for name, entry in unbacked.items()
        if now_ms - entry["since_ms"] >= _REPORT_AFTER_MS and not entry["is_reported"]
    ]


def mark_reported(
    unbacked: Mapping[str, UnbackedVersion], names: Sequence[str]
) -> dict[str, UnbackedVersion]:
    """Return the versions, with some marked as reported."""
    return {
        name: {**entry, "is_reported": entry["is_reported"] or name in names}
        for name, entry in unbacked.items()
    }
