"""Declare the backup that a plan restores, and its HSM's past: `backup.resolve`, `hsm.lineage`."""

from typing import NotRequired, TypedDict

from drengine.estate.inventory import LineageEntry


class EmptyBackupSigns(TypedDict):
    """Why a backup may be from before its HSM had any keys.

    Attributes:
        relative: another HSM with the same key material.
        evidence: a sentence that says which resource has the same key from both HSMs.
        instead: a larger backup of that HSM; empty if there is none.
    """

    why: str
    relative: str
    evidence: str
    instead: str


class BackupListing(TypedDict):
    """The number of a folder's blobs, their bytes, and a digest of names, sizes and ETags."""

    blobs: int
    size: int
    digest: str


class PlannedBackup(TypedDict):
    """The backup folder that the plan restores.

    Attributes:
        taken_at, taken_at_ms: the time in the folder's name; empty and null if it has none.
        blobs, size, digest: the number of blobs, their bytes, and a digest of their listing.
            Absent if the folder is unlisted.
        unlisted: the storage account's firewall kept this machine from listing the folder.
        archived, container: how many of its blobs are archived, and in which container.
        newer: the usable backups that were taken later.
        broken_off: the newer folders that seem to be incomplete.
        may_be_unfinished: it began so recently that it may still be running.
        lineage: the source's predecessors, if the folder is not the source's own.
        restore_point: the folder is from before the source got its current keys.
        of_replacement: the folder was written while another HSM had the source's name.
        shared_key: why the folder's HSM is known to have the source's key material.
        external_keys: `not known` if the inventory doesn't say which keys are external.
        copy_of: the container from which the folder was copied.
        restored_at, keys_before, found_by: only in a rollback: the time of the restore to undo,
            the number of keys before it (null if unknown), and how the folder was found.
    """

    folder: str
    taken_at: str
    taken_at_ms: int | None
    blobs: NotRequired[int]
    size: NotRequired[int]
    digest: NotRequired[str]
    unlisted: NotRequired[bool]
    archived: NotRequired[int]
    container: NotRequired[str]
    newer: NotRequired[list[str]]
    broken_off: NotRequired[list[str]]
    may_be_unfinished: NotRequired[bool]
    may_be_empty: NotRequired[EmptyBackupSigns]
    lineage: NotRequired[LineageEntry]
    restore_point: NotRequired[bool]
    of_replacement: NotRequired[bool]
    shared_key: NotRequired[str]
    external_keys: NotRequired[str]
    copy_of: NotRequired[str]
    restored_at: NotRequired[str]
    keys_before: NotRequired[int | None]
    found_by: NotRequired[str]


class PlannedLineage(TypedDict):
    """The predecessors of an HSM, according to the journals in the state directory."""

    lineage: LineageEntry


class MissingVersion(TypedDict):
    """A recorded key version that an HSM lacks. `created` is in seconds; null if unknown."""

    name: str
    version: str
    created: int | None
