"""Find the key versions in use that a standby or a backup lacks. Pure."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from drengine.actions.key_use.keys_in_use import KeyInUse
from drengine.common.times import instant_ms
from drengine.estate.azure_resources import KeyVersion, RoleAssignment
from drengine.estate.choose_backup import Backup
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.differences.keys import why_unusable
from drengine.estate.differences.known_versions import KnownVersion, list_known_versions
from drengine.estate.inventory import Inventory


def with_recorded_roles(users: KeyUsers, inventory: Inventory, operator: str) -> KeyUsers:
    """Return the search result with the role assignments that the lost HSM's inventory records.

    They reveal consumers in subscriptions that can't be read. `operator` is the signed-in
    principal.
    """
    roles = (
        RoleAssignment("", assignment["scope"], assignment["role"], assignment["principal"])
        for assignment in inventory.get("roles") or ()
    )
    return users.with_roles(roles, operator, inventory.get("roles_without_key_use") or ())


@dataclass(frozen=True, slots=True)
class KeyCoverage:
    """Which of the keys in use a recovery option does not restore.

    Attributes:
        missing: the keys that it is known to lack.
        unconfirmed: the keys that it may lack, or that it has in an unusable state.
        has_source: false if no backup was found, so that nothing could be compared.
    """

    missing: tuple[KeyInUse, ...] = ()
    unconfirmed: tuple[KeyInUse, ...] = ()
    has_source: bool = True

    @property
    def rank(self) -> tuple[bool, int, int]:
        """The sort key, lower is better. An unconfirmed key is no reason for a slower option."""
        protectors = sum(key.is_protector for key in self.missing)
        return not self.has_source, protectors, len(self.missing)


@dataclass(frozen=True, slots=True)
class KeyHistory:
    """What an inventory shows about the age of the key versions.

    Attributes:
        taken_ms: when it was taken; 0 without an inventory.
        created_ms: key -> version -> when it was created, None if that is unknown.
        vanished: the versions that an earlier inventory had, by key and version.
    """

    taken_ms: int = 0
    created_ms: Mapping[str, Mapping[str, int | None]] = field(default_factory=dict)
    vanished: Mapping[tuple[str, str], KnownVersion] = field(default_factory=dict)

    @staticmethod
    def of(inventory: Inventory) -> KeyHistory:
        """Return the history that an inventory records."""
        created: dict[str, dict[str, int | None]] = {}
        # A protector that is not among the keys was deleted, so an earlier backup may have it.
        for instance in inventory.get("instances") or ():
            used = KeyInUse.of("", str((instance.get("protector") or {}).get("uri") or ""))
            created.setdefault(used.key, {})[used.version] = None
        for key in inventory.get("keys") or ():
            seconds = key.get("created")
            created_ms = 1000 * seconds if isinstance(seconds, int) else None
            created.setdefault(key["name"].lower(), {})[key["version"].lower()] = created_ms
        known = list_known_versions(inventory)
        vanished = {(key.name, key.version): key for key in known if key.gone_ms and key.seen_ms}
        return KeyHistory(instant_ms(inventory.get("taken_at")) or 0, created, vanished)

    def is_in_backup(self, used: KeyInUse, began_ms: int, ended_ms: int) -> bool | None:
        """Return whether a backup written in that period has a key version; None if unknown.

        The times of its creation and loss decide. If it isn't known which version is used, all
        versions of the key must give the same result.
        """
        if gone := self.vanished.get((used.key, used.version)):
            return None if gone.seen_ms < began_ms < gone.gone_ms else gone.is_in(began_ms)
        versions = self.created_ms.get(used.key, {})
        times_ms = [
            created_ms for version, created_ms in versions.items() if used.version in ("", version)
        ]
        # The inventory lacks the version, so the version is newer than the inventory.
        if not times_ms:
            return False if self.taken_ms >= began_ms else None
        known_times_ms = [created_ms for created_ms in times_ms if created_ms is not None]
        if len(known_times_ms) < len(times_ms):
            return None
        if max(known_times_ms) <= began_ms:
            return True
        if min(known_times_ms) > ended_ms:
            return False
        return None


def standby_coverage(
    keys: Iterable[KeyInUse], versions: Mapping[str, Sequence[KeyVersion]], now_ms: int
) -> KeyCoverage:
    """Return which keys in use are missing from the key versions that were read from a standby.

    Parameters:
        versions: by key name in lower case; a key that could not be read is not in it.
    """

    def has_key(used: KeyInUse) -> bool | None:
        if used.key not in versions:
            return None
        matching = [
            version
            for version in versions[used.key]
            if used.version in ("", version.version.lower())
        ]
        if not matching:
            return False
        if all(why_unusable(version, now_ms) for version in matching):
            return None  # present, but unusable: that counts as unconfirmed
        if used.possible_versions - {version.version.lower() for version in matching}:
            return None
        return True

    return _classify_keys(keys, has_key)


def refine_by_age(
    coverage: KeyCoverage, history: KeyHistory, refreshed_ms: int | None
) -> KeyCoverage:
    """Count an unconfirmed key as missing if it was created after the standby's last refresh."""
    if refreshed_ms is None:
        return coverage
    # The standby has the keys of the backup that was last restored into it.
    backup = Backup("", refreshed_ms, 0, 0)
    newer = backup_coverage(coverage.unconfirmed, backup, history).missing
    unconfirmed = tuple(key for key in coverage.unconfirmed if key not in newer)
    return KeyCoverage((*coverage.missing, *newer), unconfirmed)


def backup_coverage(
    keys: Iterable[KeyInUse], backup: Backup | None, history: KeyHistory
) -> KeyCoverage:
    """Return which keys in use a backup lacks. It is encrypted, so only their age can decide."""
    if backup is None:
        return KeyCoverage(unconfirmed=tuple(keys), has_source=False)
    return _classify_keys(
        keys, lambda used: history.is_in_backup(used, backup.began_ms, backup.ended_ms)
    )


def refine_by_standby(
    backup: KeyCoverage, standby: KeyCoverage, backup_ms: int, refreshed_ms: int
) -> KeyCoverage:
    """Use the standby's keys to resolve the keys of a backup that are unconfirmed by their age.

    The standby was restored from a backup. Later backups have all its keys, and earlier backups
    have no key that it lacks.

    Parameters:
        backup_ms: when the backup in question began.
        refreshed_ms: the time of the backup that the standby was restored from.
    """
    missing = []
    if backup_ms <= refreshed_ms:
        missing = [key for key in backup.unconfirmed if key in standby.missing]
    unconfirmed = [key for key in backup.unconfirmed if key not in missing]
    if backup_ms >= refreshed_ms:
        not_on_standby = {*standby.missing, *standby.unconfirmed}
        unconfirmed = [key for key in unconfirmed if key in not_on_standby]
    return KeyCoverage((*backup.missing, *missing), tuple(unconfirmed))


def _classify_keys(
    keys: Iterable[KeyInUse], has_key: Callable[[KeyInUse], bool | None]
) -> KeyCoverage:
    """Sort keys into missing and unconfirmed. `has_key` returns None if it can't tell."""
    missing = []
    unconfirmed = []
    for used in keys:
        is_present = has_key(used) if used.key else None
        if is_present is None:
            unconfirmed.append(used)
        elif not is_present:
            missing.append(used)
    return KeyCoverage(tuple(missing), tuple(unconfirmed))
