"""Collect what is known about the predecessors, relatives and pre-restore backups of an HSM.

A predecessor is an HSM that this one has replaced. A relative is an HSM that has the same key
material, as the keys linked on a consumer show. A run takes a pre-restore backup of its
target before it restores into it.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Final
from urllib.parse import urlsplit

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any, read_inventory
from drengine.actions.shapes.recovery import EarlierLoss
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import AzureError, InputFileError, JournalDamaged
from drengine.common.gather import each, gather
from drengine.common.times import instant_ms
from drengine.engine.state.run import StepState
from drengine.estate.azure_resources import Consumer, InstanceKey, StorageTarget
from drengine.estate.backup_folders import folder_prefix, folder_time_ms, is_folder_of
from drengine.estate.backup_shapes import EmptyBackupSigns
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, SQL_SERVER, kind_of
from drengine.estate.hsm.lineage import (
    Backups,
    Lineage,
    Relative,
    backups_for,
    lineage_of,
    lineage_of_tags,
    succession,
)
from drengine.estate.inventory import Inventory

_RESTORE_ACTIONS: Final = ("hsm.restore", "living.restore", "standby.refresh")
_MARK_ACTION: Final = "standby.mark"
_BACKUPS_COMPARED: Final = 4
"""How many of the newest backups of each relative are compared."""

_REBUILD_MS: Final = 86_400_000
"""A rebuild that repeats its pre-restore backup does so within this time."""


def lineage_of_run(
    inputs: Mapping[str, Any], by_action: Mapping[str, StepState], taken: Iterable[str]
) -> Lineage:
    """Return which HSM a run's target got its keys from, and its backups from before that.

    The source counts as the target's predecessor once the restore is done, or once the takeover of
    a standby has begun.

    Parameters:
        taken: the folders of all backups that the run has taken.
    """
    target = str(inputs.get("target_hsm"))
    source = str(inputs.get("source_hsm") or "")
    restore = next((by_action[name] for name in _RESTORE_ACTIONS if name in by_action), None)
    if restore is None:  # a run that marks a standby and restores nothing is a takeover
        began_ms = by_action[_MARK_ACTION].began_ms if _MARK_ACTION in by_action else None
        if began_ms and source:
            return succession(target, source, began_ms)
        return Lineage()
    restored_ms = (restore.intent_at_ms or restore.ended_ms) if restore.status.is_done else None
    # Until the restore is done, every backup of the target is a pre-restore backup.
    restore_points = frozenset(
        folder
        for folder in taken
        if is_folder_of(target, folder) and (folder_time_ms(folder) or 0) <= (restored_ms or inf)
    )
    lineage = Lineage(restore_points=restore_points)
    if restored_ms and source:
        return lineage | succession(target, source, restored_ms)
    return lineage


async def tagged_lineage(cloud: Cloud, hsm: str) -> Lineage:
    """Return the predecessor that an HSM's tags record; empty if it isn't listed or that fails.

    After the loss of its region, the tags are those of its inventory.
    """
    with suppress(AzureError):
        if listed := await cloud.hsms.find(hsm):
            return lineage_of_tags(hsm, listed.tags)
    return Lineage()


async def list_backups(cloud: Cloud, place: StorageTarget, hsm: str, lineage: Lineage) -> Backups:
    """Return the backups in a container of an HSM and its predecessors."""
    listings = await gather(
        *(cloud.storage.list_folders(place, folder_prefix(name)) for name in lineage.names(hsm))
    )
    return backups_for(hsm, (folder for listed in listings for folder in listed), lineage)


def hsm_of_key(uri: str, suffix: str) -> str:
    """Return the HSM of a key URI in lower case; empty for a key that is somewhere else."""
    host = (urlsplit(uri).hostname or "").lower()
    if not host.endswith(f".{suffix}"):
        return ""
    return host.removesuffix(f".{suffix}").rpartition(".")[2]  # the host may be REGION.HSM.SUFFIX


async def find_relatives(cloud: Cloud, users: KeyUsers, hsm: str, suffix: str) -> list[Relative]:
    """Return the other HSMs from which a consumer has linked the same key as from `hsm`.

    The same key has the same name, version and thumbprint. Managed instances and SQL servers keep
    their old key rows, so this works even after both HSMs are gone.
    """

    async def read_rows(server: Consumer) -> tuple[str, str, Sequence[InstanceKey]]:
        with suppress(AzureError):
            return server.name, SQL_SERVER, await cloud.consumers.keys(server.id)
        return server.name, SQL_SERVER, ()

    linked = [(user.instance.name, MANAGED_INSTANCE, user.rows) for user in users.instances]
    servers = [consumer for consumer in users.consumers if consumer.type == SQL_SERVER]
    linked += await each(read_rows, servers)
    matches_by_hsm: dict[str, list[tuple[str, InstanceKey, InstanceKey]]] = {}
    for consumer_name, kind, rows in linked:
        own_rows = {
            _key_material(row): row for row in rows if hsm_of_key(row.uri, suffix) == hsm.lower()
        }
        for row in rows:
            other_hsm = hsm_of_key(row.uri, suffix)
            own_row = own_rows.get(_key_material(row))
            if own_row and row.thumbprint and other_hsm not in ("", hsm.lower()):
                key, _ = _key_material(row)
                evidence = (
                    f"{kind_of(kind).singular} {consumer_name} has the key {key} with the same"
                    f" thumbprint from both {hsm} and {other_hsm}"
                )
                matches_by_hsm.setdefault(other_hsm, []).append((evidence, row, own_row))
    relatives = []
    for name, matches in sorted(matches_by_hsm.items()):
        first_evidence = min(evidence for evidence, _, _ in matches)
        linked_ms = min(instant_ms(row.created) or 0 for _, row, _ in matches)
        own_linked_ms = min(instant_ms(own_row.created) or 0 for _, _, own_row in matches)
        relatives.append(
            Relative(
                name, evidence=first_evidence, linked_ms=linked_ms, own_linked_ms=own_linked_ms
            )
        )
    return relatives


def _key_material(row: InstanceKey) -> tuple[str, str]:
    """Return (`name/version`, thumbprint) of a linked key. A restore to another HSM keeps both."""
    return urlsplit(row.uri).path.lower().removeprefix("/keys/").strip("/"), row.thumbprint


def may_predate_keys(hsm: str, folder: str, folders: Iterable[str], lineage: Lineage) -> bool:
    """Whether a backup may be the one that was taken of a new HSM before it got its keys.

    That is possible if `folder` is the HSM's own, began within a day of the oldest of `folders`,
    and `lineage` doesn't record where the HSM got its keys.
    """
    first_ms = min((folder_time_ms(other) or 0 for other in folders), default=0)
    is_early = (folder_time_ms(folder) or 0) - first_ms < _REBUILD_MS
    return is_early and is_folder_of(hsm, folder) and not lineage.knows_origin(hsm)


async def why_may_be_empty(
    cloud: Cloud, place: StorageTarget, folder: str, relatives: Sequence[Relative]
) -> EmptyBackupSigns | None:
    """Return why a backup may be from before its HSM got any keys; None if nothing suggests it.

    The signs are that it is older than the consumers' links to the HSM's keys, or less than half as
    large as a backup of one of the `relatives` (HSMs with the same key material). The result is for
    `empty_backup_warning`. Its `instead` is a larger backup of a relative, or empty.

    That backup is only suggested. Linked keys don't prove which HSM came first: Azure documents
    their date as that of the key, not of the link.
    """
    if not relatives:
        return None
    taken_ms = folder_time_ms(folder) or 0

    async def read_size(backup: str) -> int:
        return sum(blob.size for blob in await cloud.storage.list_blobs(place, f"{backup}/"))

    async def list_earlier_backups(relative: Relative) -> list[str]:
        until_ms = max(taken_ms, relative.own_linked_ms)
        with suppress(AzureError):
            usable = (await list_backups(cloud, place, relative.name, Lineage())).usable
            earlier = [backup for backup in usable if (folder_time_ms(backup) or 0) < until_ms]
            return earlier[:_BACKUPS_COMPARED]
        return []

    listings = zip(relatives, await each(list_earlier_backups, relatives), strict=True)
    owners = {backup: relative for relative, backups in listings for backup in backups}
    sizes = dict.fromkeys([folder, *owners], 0)
    with suppress(AzureError):
        sizes = dict(zip(sizes, await each(read_size, list(sizes)), strict=True))
    own_size = sizes[folder]
    largest = max(sizes.values())
    # These were linked no later than this HSM, which was linked only after the folder was written.
    linked_first = [
        relative
        for relative in relatives
        if relative.linked_ms <= relative.own_linked_ms and taken_ms < relative.own_linked_ms
    ]
    if not linked_first and 2 * own_size >= largest:
        return None

    def rank(backup: str) -> tuple[bool, int]:
        # A relative can have an empty pre-restore backup, too. So backups from after its link win.
        backup_ms = folder_time_ms(backup) or 0
        return backup_ms >= owners[backup].linked_ms, backup_ms

    larger = (
        backup for backup in owners if sizes[backup] > own_size and 2 * sizes[backup] >= largest
    )
    instead = max(larger, key=rank, default="")
    relative = owners[instead] if instead else linked_first[0]
    if linked_first:
        why = "It is older than the key rows of the HSM's consumers"
    else:
        why = f"It is less than half as large as a backup of {relative.name}"
    return {
        "why": why,
        "relative": relative.name,
        "evidence": relative.evidence,
        "instead": instead,
    }


def known_lineage(ctx: StepContext) -> Lineage:
    """Return the predecessors and pre-restore backups that were known when the run was planned.

    They come from the inventory, from the planned backup's facts, and from earlier journals.
    """
    of_backup = lineage_of(ctx.plan.get("backup") or {})
    of_journals = lineage_of(ctx.plan.get("lineage") or {})
    return lineage_of(inventory_if_any(ctx)) | of_backup | of_journals


def earlier_losses(ctx: StepContext) -> list[EarlierLoss]:
    """Return the recoveries before the one in the plan, the newest first."""
    recovery = ctx.plan.get("recovery")
    # A runbook may use this name for a discovery of another source.
    return list(recovery.get("earlier") or ()) if isinstance(recovery, Mapping) else []


def lost_hsms(ctx: StepContext) -> list[NamedKeyStore]:
    """Return the run's source, followed by the HSMs that the earlier recoveries replaced."""
    names = {str(loss["hsm"]).lower(): str(loss["hsm"]) for loss in earlier_losses(ctx)}
    names.pop(ctx.source.name.lower(), None)
    return [ctx.source, *(NamedKeyStore(name, ctx.where.hsm_suffix) for name in names.values())]


def earlier_inventory(ctx: StepContext, reference: Mapping[str, Any] | None) -> Inventory:
    """Return the stored inventory that `reference` names; empty if None, damaged or missing."""
    try:
        return read_inventory(ctx.objects, reference) if reference else {}
    except InputFileError, JournalDamaged:
        return {}
