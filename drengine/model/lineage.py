"""Decide which backup folders are valid for an HSM, and which of them is the newest.

An HSM that was rebuilt, or that took over as a standby, has the keys of its predecessor. Until it
has a backup with keys of its own, the predecessor's backups from before the succession are valid
for it.

Two kinds of backup are used only if a person names them. One is a restore point: the backup that
Azure requires before a restore, which holds what the restore replaced. The other is a backup of a
relative: an HSM that is known only to have the same key material.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from math import inf
from typing import Any, Final

from drengine.model.backup_folders import folder_time_ms, is_folder_of
from drengine.model.inventory import LineageEntry
from drengine.model.standby import OF_TAG, REFRESHED_TAG
from drengine.model.times import instant_ms, utc_seconds

PREDECESSOR_TAG: Final = "drengine-predecessor"
"""`NAME@TIME`, in one tag because their number is limited."""

LINEAGE: Final = "lineage"
"""The JSON key of an inventory, and of a planned backup, that holds `Lineage.to_json`."""

SHARED_KEY: Final = "shared_key"
"""The JSON key of a planned backup of a relative that holds `Relative.evidence`."""

_REFRESH_MS: Final = 3_600_000
"""A refresh takes its restore point within this time after the backup that it restores."""


class Since(StrEnum):
    """What happened at the time of a succession."""

    SUCCEEDED = "succeeded"
    """The HSM got the keys by a restore, or took over."""

    CREATED = "created"
    """The HSM was created empty: its first backup is a restore point."""

    REFRESHED = "refreshed"
    """The backup that a standby holds was taken. When it took over is not known."""


@dataclass(frozen=True, slots=True)
class Succession:
    """The event in which an HSM got the keys of another one, or of an earlier one of its name."""

    at_ms: int
    hsm: str
    predecessor: str
    since: Since = Since.SUCCEEDED


@dataclass(frozen=True, slots=True)
class Relative:
    """Another HSM with a key of the lost one: a predecessor, a successor, or a standby.

    Attributes:
        evidence: a sentence for people: which resource has the same key from both HSMs.
        linked_ms: the earliest date of such a key row on the relative; 0 if there is none.
        own_linked_ms: the same on the lost HSM.
    """

    name: str
    evidence: str
    linked_ms: int = 0
    own_linked_ms: int = 0


@dataclass(frozen=True, slots=True)
class Lineage:
    """What is known about predecessors and restore points. Combine sources with `|`.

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
        """Whether anything records from where an HSM got its keys."""
        return any(one.hsm == hsm.lower() for one in self.successions)

    def names(self, hsm: str) -> list[str]:
        """Return the HSM and its predecessors in lower case; their folders have to be listed."""
        return list(dict.fromkeys(name for name, _, _ in self.periods(hsm)))

    def periods(self, hsm: str) -> Iterator[tuple[str, Succession | None, float]]:
        """Yield who held the keys, the latest first: its name, since when, and until when."""
        name, before, until = hsm.lower(), inf, inf
        while True:
            its = (one for one in self.successions if one.hsm == name and one.at_ms < before)
            began = max(its, key=_order, default=None)
            yield name, began, until
            if began is None:
                return
            name, before = began.predecessor, began.at_ms
            until = until if began.since is Since.REFRESHED else began.at_ms

    def to_json(self) -> LineageEntry:
        """Return it as an inventory and a plan store it."""
        return {
            "successions": [
                {"hsm": hsm, "predecessor": of, "at": utc_seconds(at_ms), "since": since}
                for at_ms, hsm, of, since in sorted(map(_order, self.successions))
            ],
            "restore_points": sorted(self.restore_points),
        }


def _order(one: Succession) -> tuple[int, str, str, str]:
    return one.at_ms, one.hsm, one.predecessor, str(one.since)


def succession(hsm: str, predecessor: str, at_ms: int, since: Since = Since.SUCCEEDED) -> Lineage:
    """Return the lineage of one succession. Its time is in whole seconds, like that of a folder."""
    one = Succession(at_ms - at_ms % 1000, hsm.lower(), predecessor.lower(), since)
    return Lineage(frozenset({one}))


def predecessor_tag(predecessor: str, at_ms: int) -> dict[str, str]:
    """Return the tag for an HSM that is created, or a standby that takes over, at that time."""
    return {PREDECESSOR_TAG: f"{predecessor}@{utc_seconds(at_ms)}"}


def lineage_of_tags(hsm: str, tags: Mapping[str, Any]) -> Lineage:
    """Return what the tags of an HSM say. A tag that can't be parsed is ignored."""
    found, since = Lineage(), Since.CREATED
    name, _, at = str(tags.get(PREDECESSOR_TAG) or "").partition("@")
    at_ms, refreshed_ms = instant_ms(at), instant_ms(tags.get(REFRESHED_TAG))
    if tags.get(OF_TAG) and refreshed_ms is not None:
        found = succession(hsm, str(tags[OF_TAG]), refreshed_ms, Since.REFRESHED)
        since = Since.SUCCEEDED if (at_ms or 0) > refreshed_ms else since
    return found | succession(hsm, name, at_ms, since) if name and at_ms is not None else found


def lineage_of(document: Mapping[str, Any]) -> Lineage:
    """Return what an inventory or a planned backup records. Damaged entries are ignored."""
    hsm, recorded = _mapping(document.get("hsm")), _mapping(document.get(LINEAGE))
    found = lineage_of_tags(str(hsm.get("name")), _mapping(hsm.get("tags")))
    for one in map(_mapping, _list(recorded.get("successions"))):
        at_ms, since = instant_ms(one.get("at")), one.get("since")
        if at_ms is not None and one.get("predecessor") and since in tuple(Since):
            found |= succession(str(one.get("hsm")), str(one["predecessor"]), at_ms, Since(since))
    points = frozenset(map(str, _list(recorded.get("restore_points"))))
    accepted = frozenset([str(document.get("folder"))] if document.get(SHARED_KEY) else ())
    return found | Lineage(restore_points=points, accepted=accepted)


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}


def _list(value: object) -> Iterable[object]:
    return value if isinstance(value, (list, tuple)) else ()


@dataclass(frozen=True, slots=True)
class Backups:
    """The backup folders that are valid for an HSM.

    Attributes:
        usable: the newest first: its own, then those of each predecessor. Choose the first one
            that is complete and not empty.
        set_aside: its own folders that are restore points, or are older than its succession.
    """

    usable: tuple[str, ...]
    set_aside: tuple[str, ...]


def backups_for(hsm: str, folders: Iterable[str], lineage: Lineage) -> Backups:
    """Return which of a container's folders are valid backups for an HSM."""
    times = {folder: at_ms for folder in folders if (at_ms := folder_time_ms(folder))}
    listed = sorted(times, key=lambda folder: (times[folder], folder), reverse=True)
    usable: list[str] = []
    for name, began, until in lineage.periods(hsm):
        own = [one for one in listed if is_folder_of(name, one) and times[one] < until]
        if began is not None:
            since_ms = began.at_ms + (_REFRESH_MS if began.since is Since.REFRESHED else 0)
            own = [one for one in own if times[one] >= since_ms]
            # In another container, or after old folders were deleted, the first one has keys.
            if began.since is Since.CREATED and any(
                is_folder_of(began.predecessor, one) and times[one] < since_ms for one in listed
            ):
                own = own[:-1]
        usable += [one for one in own if one not in lineage.restore_points and one not in usable]
    aside = [one for one in listed if is_folder_of(hsm, one) and one not in usable]
    return Backups(tuple(usable), tuple(aside))


def is_restorable(hsm: str, folder: str, lineage: Lineage) -> bool:
    """Whether a folder is the HSM's own, a predecessor's before the succession, or accepted."""
    if is_folder_of(hsm, folder) or folder in lineage.accepted:
        return True
    return folder in backups_for(hsm, [folder], lineage).usable


def relative_of(
    folder: str, relatives: Iterable[Relative], known: Iterable[str]
) -> Relative | None:
    """Return the relative that a folder is a backup of.

    Parameters:
        known: the recorded predecessors, for which the time of the succession decides instead.
    """
    if any(is_folder_of(name, folder) for name in known):
        return None
    return next((one for one in relatives if is_folder_of(one.name, folder)), None)


def doubt_text(hsm: str, folder: str, doubt: Mapping[str, str]) -> tuple[str, str]:
    """Return the warning about a backup that may be an empty restore point, and what to do."""
    text = f"BACKUP MAY BE EMPTY: {folder} may be the restore point from before {hsm} got its keys."
    text += f" {doubt['why']}, and {doubt['evidence']}"
    if doubt["instead"]:
        advice = (
            f"Unless you know that it has the keys, plan with --input backup={doubt['instead']}"
        )
        return text, advice
    return text, (
        f"Look in other containers for a backup of {doubt['relative']}, and name it with the inputs"
        " container_url and backup."
    )
