"""Decide which backup folders are valid for an HSM, and which of them is the newest.

An HSM that was rebuilt, or that took over as a standby, has the keys of its predecessor. Until it
has a backup with keys of its own, the predecessor's backups from before the succession are valid
for it.

Two kinds of backup are used only if a person names them. One is a pre-restore backup, which
Azure requires, and which holds what the restore replaced. The other is a backup of a
relative: an HSM that is known only to have the same key material.

A replacement is an HSM that someone created under a recorded name, without the recorded keys. Its
backups have the same folder names, but are never chosen for the recorded HSM.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from math import inf
from typing import Any, Final

from drengine.common.times import instant_ms, utc_seconds
from drengine.estate.backup_folders import folder_time_ms, is_folder_of
from drengine.estate.backup_shapes import EmptyBackupSigns
from drengine.estate.hsm.standby import OF_TAG, REFRESHED_TAG
from drengine.estate.inventory import LineageEntry

PREDECESSOR_TAG: Final = "drengine-predecessor"
"""`NAME@TIME`, in one tag because their number is limited."""

LINEAGE: Final = "lineage"
"""The JSON key of an inventory, and of a planned backup, that holds `Lineage.to_json`."""

SHARED_KEY: Final = "shared_key"
"""The JSON key of a planned backup of a relative that holds `Relative.evidence`."""

_REFRESH_MS: Final = 3_600_000
"""A refresh takes its pre-restore backup within this time after the backup that it restores."""


class Since(StrEnum):
    """What happened at the time of a succession."""

    SUCCEEDED = "succeeded"
    """The HSM got the keys by a restore, or took over."""

    CREATED = "created"
    """The HSM was created empty: its first backup is a pre-restore backup."""

    REFRESHED = "refreshed"
    """A standby's backup was taken at that time. When the standby took over is not known."""

    STARTED = "started"
    """A replacement was created, and a person has since made it the recorded HSM."""

    REPLACED = "replaced"
    """A replacement was created. The HSM under the name lacks the keys until its next event."""

    POSSIBLY_REPLACED = "possibly replaced"
    """The same, but without positive evidence."""

    FOUND = "found"
    """The HSM under the name had the recorded keys again."""


_REPLACEMENTS: Final = (Since.REPLACED, Since.POSSIBLY_REPLACED)
_WITHOUT_HANDOVER: Final = (*_REPLACEMENTS, Since.FOUND)


@dataclass(frozen=True, slots=True)
class Succession:
    """The event in which an HSM got the keys of another one, or of an earlier one of its name.

    It also records when a name stopped having the keys; the HSM is its own predecessor then.
    """

    at_ms: int
    hsm: str
    predecessor: str
    since: Since = Since.SUCCEEDED


@dataclass(frozen=True, slots=True)
class Relative:
    """Another HSM with a key of the lost one: a predecessor, a successor, or a standby.

    Attributes:
        evidence: a sentence for people: which resource has the same key from both HSMs.
        linked_ms: when such a key of the relative was first linked; 0 if there is none.
        own_linked_ms: when such a key of the lost HSM was first linked; 0 if there is none.
    """

    name: str
    evidence: str
    linked_ms: int = 0
    own_linked_ms: int = 0


@dataclass(frozen=True, slots=True)
class Lineage:
    """What is known about predecessors and pre-restore backups. Combine sources with `|`.

    Attributes:
        accepted: folders of relatives that a plan has accepted. An inventory doesn't store them.
    """

    successions: frozenset[Succession] = frozenset()
    restore_points: frozenset[str] = frozenset()
    accepted: frozenset[str] = frozenset()

    def __or__(self, other: Lineage) -> Lineage:
        return Lineage(
            self.successions | other.successions,
            self.restore_points | other.restore_points,
            self.accepted | other.accepted,
        )

    def knows_origin(self, hsm: str) -> bool:
        """Whether a succession records from which HSM this HSM got its keys."""
        return bool(self._handovers_to(hsm.lower()))

    def _handovers_to(self, name: str) -> list[Succession]:
        return [
            event
            for event in self.successions
            if event.hsm == name and event.since not in _WITHOUT_HANDOVER
        ]

    def replacement_of(self, hsm: str, at_ms: float = inf) -> Succession | None:
        """Return since when a replacement had the HSM's name at a time; None if none had it."""
        earlier = [
            event for event in self.successions if event.hsm == hsm.lower() and event.at_ms <= at_ms
        ]
        ended_ms = max(
            (event.at_ms for event in earlier if event.since not in _REPLACEMENTS), default=-inf
        )
        # "replaced" is sorted after "possibly replaced", so the stronger evidence counts.
        return max(
            (event for event in earlier if event.at_ms > ended_ms), key=_sort_key, default=None
        )

    def is_of_replacement(self, hsm: str, folder: str) -> bool:
        """Whether a backup folder with an HSM's name was written while a replacement had it."""
        started_ms = folder_time_ms(folder) or 0
        return is_folder_of(hsm, folder) and self.replacement_of(hsm, started_ms) is not None

    def names(self, hsm: str) -> list[str]:
        """Return the lower-case names of the HSM and of its predecessors, the latest first."""
        return list(dict.fromkeys(name for name, _, _ in self.periods(hsm)))

    def periods(self, hsm: str) -> Iterator[tuple[str, Succession | None, float]]:
        """Yield the HSMs that held the keys, from `hsm` back through its predecessors.

        Each period is the HSM's name, the succession in which it got the keys (None if none is
        known), and the time until which it held them (infinity if the period has no known end).
        """
        name = hsm.lower()
        before_ms = until_ms = inf
        while True:
            earlier = (event for event in self._handovers_to(name) if event.at_ms < before_ms)
            began = max(earlier, key=_sort_key, default=None)
            yield name, began, until_ms
            if began is None or began.since is Since.STARTED:
                return
            name = began.predecessor
            before_ms = began.at_ms
            # A refresh doesn't end the predecessor's period: the takeover came at some later time.
            if began.since is not Since.REFRESHED:
                until_ms = began.at_ms

    def to_json(self) -> LineageEntry:
        """Return the lineage as an inventory and a plan store it."""
        return {
            "successions": [
                {"hsm": hsm, "predecessor": predecessor, "at": utc_seconds(at_ms), "since": since}
                for at_ms, hsm, predecessor, since in sorted(map(_sort_key, self.successions))
            ],
            "restore_points": sorted(self.restore_points),
        }


def _sort_key(event: Succession) -> tuple[int, str, str, str]:
    return event.at_ms, event.hsm, event.predecessor, str(event.since)


def succession(hsm: str, predecessor: str, at_ms: int, since: Since = Since.SUCCEEDED) -> Lineage:
    """Return a lineage with the one event that `hsm` got the keys of `predecessor` at a time.

    The time is rounded down to whole seconds, like that in the name of a backup folder.
    """
    event = Succession(at_ms - at_ms % 1000, hsm.lower(), predecessor.lower(), since)
    return Lineage(frozenset({event}))


def predecessor_tag(predecessor: str, at_ms: int) -> dict[str, str]:
    """Return the Azure tag that records whose keys an HSM has, and since when.

    `at_ms` is when the HSM is created, or when a standby takes over.
    """
    return {PREDECESSOR_TAG: f"{predecessor}@{utc_seconds(at_ms)}"}


def lineage_of_tags(hsm: str, tags: Mapping[str, Any]) -> Lineage:
    """Return the lineage that an HSM's tags record. A tag that can't be parsed is ignored."""
    predecessor, _, tagged_at = str(tags.get(PREDECESSOR_TAG) or "").partition("@")
    tagged_ms = instant_ms(tagged_at)
    refreshed_ms = instant_ms(tags.get(REFRESHED_TAG))
    lineage = Lineage()
    since = Since.CREATED
    if tags.get(OF_TAG) and refreshed_ms is not None:
        lineage = succession(hsm, str(tags[OF_TAG]), refreshed_ms, Since.REFRESHED)
        # A standby that got the predecessor tag after its last refresh took over at that time.
        if (tagged_ms or 0) > refreshed_ms:
            since = Since.SUCCEEDED
    if predecessor and tagged_ms is not None:
        lineage |= succession(hsm, predecessor, tagged_ms, since)
    return lineage


def lineage_of(document: Mapping[str, Any]) -> Lineage:
    """Return the lineage in an inventory or a planned backup. Damaged entries are ignored.

    It combines the HSM's tags with the member `lineage`. If the planned backup is of another HSM
    with the same key material, its folder is in `accepted`.
    """
    hsm = _as_mapping(document.get("hsm"))
    recorded = _as_mapping(document.get(LINEAGE))
    lineage = lineage_of_tags(str(hsm.get("name")), _as_mapping(hsm.get("tags")))
    for event in map(_as_mapping, _as_list(recorded.get("successions"))):
        at_ms = instant_ms(event.get("at"))
        since = event.get("since")
        if at_ms is not None and event.get("predecessor") and since in tuple(Since):
            lineage |= succession(
                str(event.get("hsm")), str(event["predecessor"]), at_ms, Since(since)
            )
    restore_points = frozenset(map(str, _as_list(recorded.get("restore_points"))))
    accepted = frozenset([str(document.get("folder"))] if document.get(SHARED_KEY) else ())
    return lineage | Lineage(restore_points=restore_points, accepted=accepted)


def _as_mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}


def _as_list(value: object) -> Iterable[object]:
    return value if isinstance(value, (list, tuple)) else ()


@dataclass(frozen=True, slots=True)
class Backups:
    """The backup folders that are valid for an HSM.

    Attributes:
        usable: the newest first: its own, then those of each predecessor. Choose the first one
            that is complete and not empty.
        set_aside: its own folders that are pre-restore backups, are older than its succession, or
            were written by a replacement.
    """

    usable: tuple[str, ...]
    set_aside: tuple[str, ...]


def backups_for(hsm: str, folders: Iterable[str], lineage: Lineage) -> Backups:
    """Return which of a container's folders are valid backups for an HSM, and which it sets aside.

    A folder is valid if the HSM or a predecessor wrote it while it held the keys, unless it is a
    pre-restore backup, which holds what the restore replaced.
    Folders without a time in their name are ignored.
    """
    start_times: dict[str, int] = {}
    for folder in folders:
        if started_ms := folder_time_ms(folder):
            start_times[folder] = started_ms
    newest_first = sorted(
        start_times, key=lambda folder: (start_times[folder], folder), reverse=True
    )

    usable: list[str] = []
    for name, began, until_ms in lineage.periods(hsm):
        period_folders = [
            folder
            for folder in newest_first
            if is_folder_of(name, folder) and start_times[folder] < until_ms
        ]
        if began is not None:
            period_folders = _after_succession(period_folders, began, start_times)
        usable += [
            folder
            for folder in period_folders
            if folder not in lineage.restore_points
            and folder not in usable
            and not lineage.is_of_replacement(name, folder)
        ]
    set_aside = [
        folder for folder in newest_first if is_folder_of(hsm, folder) and folder not in usable
    ]
    return Backups(tuple(usable), tuple(set_aside))


def _after_succession(own: list[str], began: Succession, times: Mapping[str, int]) -> list[str]:
    """Return the folders of an HSM that were taken after it got its predecessor's keys.

    Parameters:
        own: the HSM's folders, the newest first.
        times: every folder of the container -> when its backup was started.
    """
    since_ms = began.at_ms
    if began.since is Since.REFRESHED:
        # Skip the pre-restore backup that the standby's refresh took after that time.
        since_ms += _REFRESH_MS
    later = [folder for folder in own if times[folder] >= since_ms]
    if began.since is not Since.CREATED:
        return later
    # The first backup of an HSM that was created empty is its pre-restore backup, but only if the
    # container has an earlier backup of the predecessor. In another container, or after old folders
    # were deleted, the first backup has keys.
    has_predecessor_backup = any(
        is_folder_of(began.predecessor, folder) and started_ms < since_ms
        for folder, started_ms in times.items()
    )
    return later[:-1] if has_predecessor_backup else later


def is_restorable(hsm: str, folder: str, lineage: Lineage) -> bool:
    """Whether a backup folder may be restored for an HSM.

    That is true of all its own folders, even pre-restore backups, of a relative's folder that a
    plan has accepted, and of a predecessor's backups from before the succession.
    """
    if is_folder_of(hsm, folder) or folder in lineage.accepted:
        return True
    return folder in backups_for(hsm, [folder], lineage).usable


def relative_of(
    folder: str, relatives: Iterable[Relative], predecessors: Iterable[str]
) -> Relative | None:
    """Return which other HSM with the same key material wrote a backup folder; None if none did.

    Parameters:
        predecessors: the recorded predecessors. They don't count as relatives, because the time of
            the succession decides whether their backups are valid.
    """
    if any(is_folder_of(name, folder) for name in predecessors):
        return None
    return next((relative for relative in relatives if is_folder_of(relative.name, folder)), None)


def empty_backup_warning(hsm: str, folder: str, doubt: EmptyBackupSigns) -> tuple[str, str]:
    """Return the warning and the advice for a backup that may be from before its HSM had keys."""
    text = f"BACKUP MAY BE EMPTY: {folder} may be the pre-restore backup of the empty {hsm}."
    text += f" {doubt['why']}, and {doubt['evidence']}"
    if doubt["instead"]:
        advice = (
            f"Unless you know that it has the keys, plan with --input backup={doubt['instead']}"
        )
    else:
        advice = (
            f"Look in other containers for a backup of {doubt['relative']}, and name it with the"
            " inputs container_url and backup."
        )
    return text, advice
