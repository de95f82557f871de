"""Collect what is known about the predecessors, relatives and restore points of an HSM."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final
from urllib.parse import urlsplit

from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.backup_folders import folder_prefix, folder_time_ms, is_folder_of
from drengine.model.cloud import Consumer, InstanceKey, StorageTarget, find_named
from drengine.model.consumers import MANAGED_INSTANCE, SQL_SERVER, kind_of
from drengine.model.gather import each, gather
from drengine.model.key_users import KeyUsers
from drengine.model.lineage import (
    Backups,
    Lineage,
    Relative,
    backups_for,
    lineage_of_tags,
    succession,
)
from drengine.model.run import StepState
from drengine.model.times import instant_ms

_RESTORES: Final = ("hsm.restore", "living.restore", "standby.refresh")
_MARK: Final = "standby.mark"
_COMPARED: Final = 4
"""So many of the newest backups of each relative are compared."""

_REBUILD_MS: Final = 86_400_000
"""A rebuild that repeats its restore point does so within this time."""


def lineage_of_run(
    inputs: Mapping[str, Any], by_action: Mapping[str, StepState], taken: Iterable[str]
) -> Lineage:
    """Return the succession and the restore points of one run.

    Parameters:
        taken: the folders of all backups that the run has taken.
    """
    target, source = str(inputs.get("target_hsm")), str(inputs.get("source_hsm") or "")
    restore = next((by_action[name] for name in _RESTORES if name in by_action), None)
    if restore is None:  # a run that marks a standby and restores nothing is a takeover
        began_ms = by_action[_MARK].began_ms if _MARK in by_action else None
        return succession(target, source, began_ms) if began_ms and source else Lineage()
    restored_ms = (restore.intent_at_ms or restore.ended_ms) if restore.status.is_done else None
    points = frozenset(
        folder
        for folder in taken
        if is_folder_of(target, folder) and (folder_time_ms(folder) or 0) <= (restored_ms or inf)
    )
    found = Lineage(restore_points=points)
    return found | succession(target, source, restored_ms) if restored_ms and source else found


async def tagged_lineage(cloud: Cloud, hsm: str) -> Lineage:
    """Return what the tags say of an HSM that Azure still lists, as after the loss of a region."""
    with suppress(AzureError):
        if listed := find_named(await cloud.hsms.all(), hsm):
            return lineage_of_tags(hsm, listed.tags)
    return Lineage()


async def list_backups(cloud: Cloud, place: StorageTarget, hsm: str, lineage: Lineage) -> Backups:
    """Return the folders of a container that count for an HSM."""
    listings = await gather(
        *(cloud.storage.list_folders(place, folder_prefix(name)) for name in lineage.names(hsm))
    )
    return backups_for(hsm, (folder for listed in listings for folder in listed), lineage)


def hsm_of_key(uri: str, suffix: str) -> str:
    """Return the HSM of a key URI in lower case; empty for a key that is somewhere else."""
    host = (urlsplit(uri).hostname or "").lower()
    if not host.endswith(f".{suffix}"):
        return ""
    return host.removesuffix(f".{suffix}").rpartition(".")[2]  # REGION.HSM.… is the HSM's, too


async def find_relatives(cloud: Cloud, users: KeyUsers, hsm: str, suffix: str) -> list[Relative]:
    """Return the HSMs from which a user has a key of the same name, version and thumbprint.

    Managed instances and SQL servers keep their old key rows, so this outlasts both HSMs.
    """

    async def rows_of(server: Consumer) -> tuple[str, str, Sequence[InstanceKey]]:
        with suppress(AzureError):
            return server.name, SQL_SERVER, await cloud.consumers.keys(server.id)
        return server.name, SQL_SERVER, ()

    linked = [(one.instance.name, MANAGED_INSTANCE, one.rows) for one in users.instances]
    linked += await each(rows_of, [one for one in users.consumers if one.type == SQL_SERVER])
    pairs: dict[str, list[tuple[str, InstanceKey, InstanceKey]]] = {}
    for user, kind, rows in linked:
        own = {_material(row): row for row in rows if hsm_of_key(row.uri, suffix) == hsm.lower()}
        for row in rows:
            other, same = hsm_of_key(row.uri, suffix), own.get(_material(row))
            if same and row.thumbprint and other not in ("", hsm.lower()):
                evidence = (
                    f"{kind_of(kind).singular} {user} has the key {_material(row)[0]} with the"
                    f" same thumbprint from both {hsm} and {other}"
                )
                pairs.setdefault(other, []).append((evidence, row, same))
    return [
        Relative(
            other,
            evidence=min(evidence for evidence, _, _ in found),
            linked_ms=min(instant_ms(row.created) or 0 for _, row, _ in found),
            own_linked_ms=min(instant_ms(row.created) or 0 for _, _, row in found),
        )
        for other, found in sorted(pairs.items())
    ]


def _material(row: InstanceKey) -> tuple[str, str]:
    return urlsplit(row.uri).path.lower().removeprefix("/keys/").strip("/"), row.thumbprint


def may_be_first(hsm: str, folder: str, folders: Iterable[str], lineage: Lineage) -> bool:
    """Whether a folder is among the first of an HSM whose origin is not recorded."""
    first_ms = min((folder_time_ms(one) or 0 for one in folders), default=0)
    is_early = (folder_time_ms(folder) or 0) - first_ms < _REBUILD_MS
    return is_early and is_folder_of(hsm, folder) and not lineage.knows_origin(hsm)


async def doubt_about(
    cloud: Cloud, place: StorageTarget, folder: str, relatives: Sequence[Relative]
) -> dict[str, str]:
    """Return why a folder may be an empty restore point, for `doubt_text`; nothing if it doesn't.

    A relative's backup is only suggested. Key rows don't prove which HSM came first: Azure
    documents their date as that of the key, not of the link.
    """
    if not relatives:
        return {}
    taken_ms = folder_time_ms(folder) or 0

    async def size(one: str) -> int:
        return sum(blob.size for blob in await cloud.storage.list_blobs(place, f"{one}/"))

    async def earlier(relative: Relative) -> list[str]:
        until = max(taken_ms, relative.own_linked_ms)
        with suppress(AzureError):
            listed = (await list_backups(cloud, place, relative.name, Lineage())).usable
            return [one for one in listed if (folder_time_ms(one) or 0) < until][:_COMPARED]
        return []

    listings = zip(relatives, await each(earlier, relatives), strict=True)
    whose = {one: relative for relative, listed in listings for one in listed}
    sizes = dict.fromkeys([folder, *whose], 0)
    with suppress(AzureError):
        sizes = dict(zip(sizes, await each(size, list(sizes)), strict=True))
    own, largest = sizes[folder], max(sizes.values())
    before = [one for one in relatives if one.linked_ms <= one.own_linked_ms > taken_ms]
    if not before and 2 * own >= largest:
        return {}

    def rank(one: str) -> tuple[bool, int]:  # a relative can have an empty restore point, too
        return (at_ms := folder_time_ms(one) or 0) >= whose[one].linked_ms, at_ms

    larger = (one for one in whose if sizes[one] > own and 2 * sizes[one] >= largest)
    instead = max(larger, key=rank, default="")
    relative = whose[instead] if instead else before[0]
    why = (
        "It is older than the key rows of the HSM's users"
        if before
        else f"It is less than half as large as a backup of {relative.name}"
    )
    return {
        "why": why,
        "relative": relative.name,
        "evidence": relative.evidence,
        "instead": instead,
    }
