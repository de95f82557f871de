"""Look up what the plan of a run is based on: backups, security domain, instances, inventory.

The result is frozen in the plan.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.actions.cached_reads import later
from drengine.actions.key_use.key_users import find_users
from drengine.actions.lookup.inventory import missing_members, read_inventory
from drengine.actions.lookup.lineage import (
    doubt_about,
    find_relatives,
    list_backups,
    may_be_first,
    tagged_lineage,
)
from drengine.actions.lookup.storage import (
    LIST_RIGHT,
    RIGHTS,
    archive_facts,
    contents_digest,
    facts_of_folder,
    folder_blobs,
    is_minted,
    only_hsm_reaches,
    sas_facts,
    sas_problems,
    storage_of,
    unlisted_facts,
    writable,
)
from drengine.ceremony.documents.domain import describe_domain
from drengine.errors import AzureError, InputError, InputFileError
from drengine.model.backup_folders import (
    FOLDER_START,
    folder_form,
    folder_time_ms,
    is_folder_of,
    is_secondary,
    recorded_folders,
    secondary_url,
)
from drengine.model.catalogue import Parameter
from drengine.model.cloud import StorageTarget, find_named
from drengine.model.gather import gather
from drengine.model.inventory import BackupEntry, Inventory
from drengine.model.known_inputs import as_names
from drengine.model.lineage import (
    LINEAGE,
    SHARED_KEY,
    Backups,
    Lineage,
    Relative,
    backups_for,
    is_restorable,
    lineage_of,
    relative_of,
)
from drengine.model.times import DAY_MS

LATEST = "latest"
NAME_THE_FOLDER: Final = (
    "The storage account's firewall refuses this machine. If it allows trusted services,"
    " the HSM can still restore a folder that you name: --input backup=FOLDER."
)
_NAME_WRITABLE: Final = (
    "--input target_container_url=https://ACCOUNT.blob.core.windows.net/CONTAINER"
)
_NOT_FOUND: Final = 404
_LONGEST_BACKUP_MS: Final = 3_600_000
_BETWEEN_LOOKS_SECONDS: Final = 3.0
_DOUBT_SECONDS: Final = 30.0
"""A plan waits no longer for a warning: instances in a lost region may never answer."""

_COMPARED: Final = 4
"""So many of the newest backups, and of the last ones of a day, are compared with each other."""


async def discover_backup(ctx: StepContext) -> dict[str, Any]:
    """Resolve `latest` to a folder of the source, or check the folder that was named.

    Raises:
        InputError: no folder of that HSM, or the folder is another HSM's or empty.
    """
    source, url = str(ctx.values["source_hsm"]), str(ctx.values["container_url"]).rstrip("/")
    reference = ctx.values.get("storage_sas")
    ctx = replace(ctx, inputs={**ctx.inputs, "container_url": url, "storage_sas": reference})
    await _check_writable(ctx)
    target = await storage_of(ctx)
    _check_sas(ctx, target)
    inventory = read_inventory(ctx.objects, given) if (given := ctx.values.get("inventory")) else {}
    lineage = await _lineage(ctx, inventory)
    try:
        backups = await list_backups(ctx.cloud, target, source, lineage)
    except AzureError as error:
        return await _unlisted(ctx, inventory, lineage, error)
    folder, relative = str(ctx.values["folder"]), await _named_relative(ctx, inventory, lineage)
    folder, broken_off = (folder, []) if relative else await _chosen(ctx, backups, lineage)
    blobs = await folder_blobs(ctx, folder)
    facts = facts_of_folder(folder, blobs)
    if not facts["blobs"]:
        raise InputError(
            f"backup folder {folder!r} in {url} is empty or does not exist",
            hint=_newest(source, backups),
        )
    newer = [f for f in backups.usable if (folder_time_ms(f) or 0) > (folder_time_ms(folder) or 0)]
    facts |= _origin(source, folder, backups, lineage)
    if archived := archive_facts(blobs):
        facts |= {**archived, "container": url}
    if relative:
        facts[SHARED_KEY] = relative.evidence
    elif may_be_first(source, folder, (*backups.usable, *backups.set_aside), lineage):
        facts |= await _doubt(ctx, target, folder, inventory)
    known = _recorded(ctx, folder)
    facts["newer"] = sorted(set(newer) - set(broken_off))
    if broken_off:
        facts["broken_off"] = broken_off
    if ctx.values["folder"] == LATEST and not known and _is_young(ctx, folder):
        facts["may_be_unfinished"] = True
    if inventory and not inventory.get("external_keys_known"):
        facts["external_keys"] = "not known"
    if known and known["digest"] != facts["digest"]:
        facts["copy_of"] = _copied_from(known, facts, contents_digest(blobs), url)
    return facts


async def _unlisted(
    ctx: StepContext, inventory: Inventory, lineage: Lineage, refusal: AzureError
) -> dict[str, Any]:
    """Check a named folder by its name and the inventory alone; the HSM checks its content.

    Raises:
        AzureError: the refusal is not the firewall's, or no folder is named: the inventory's
            newest may not be the container's.
        InputError: there is no such container, or the folder is another HSM's.
    """
    if refusal.status == _NOT_FOUND:
        raise InputError(
            f"there is no container {ctx.inputs['container_url']} ({refusal.message})",
            hint="Correct container_url, then plan again; nothing was sent.",
        ) from None
    if not await only_hsm_reaches(ctx, refusal, await _lost_region(ctx, refusal)):
        url = str(ctx.inputs["container_url"])
        if refusal.transient and not refusal.hint and not is_secondary(url):
            refusal.hint = (
                "If the storage account's region is lost and it is RA-GRS or RA-GZRS, read its"
                f" secondary: --input container_url={secondary_url(url)} {_NAME_WRITABLE}"
            )
        raise refusal
    source, folder = str(ctx.values["source_hsm"]), str(ctx.values["folder"])
    backups = backups_for(source, {*recorded_folders(inventory), folder}, lineage)
    if folder == LATEST:
        newest = f" The inventory's newest is {backups.usable[0]}." if backups.usable else ""
        refusal.hint = NAME_THE_FOLDER + newest
        raise refusal
    facts = unlisted_facts(folder) | _origin(source, folder, backups, lineage)
    if relative := await _named_relative(ctx, inventory, lineage):
        facts[SHARED_KEY] = relative.evidence
    else:
        await _chosen(ctx, backups, lineage)
    taken_ms = folder_time_ms(folder) or 0
    facts["newer"] = sorted(one for one in backups.usable if (folder_time_ms(one) or 0) > taken_ms)
    if inventory and not inventory.get("external_keys_known"):
        facts["external_keys"] = "not known"
    return facts


async def _lost_region(ctx: StepContext, error: AzureError) -> str:
    """Return the region of a source that is written off, if that can explain an error."""
    if error.transient and (name := ctx.values.get("region_lost_with")):
        with suppress(AzureError):
            if hsm := find_named(await ctx.cloud.hsms.all(), str(name)):
                return hsm.location
    return ""


async def _check_writable(ctx: StepContext) -> None:
    """Check the container for the restore point, which Azure requires before a restore.

    Raises:
        InputError: it is read-only, or doesn't exist.
    """
    other = ctx.values.get("target_container_url")
    ctx = replace(ctx, inputs={**ctx.inputs, "target_container_url": other})
    there = writable(ctx)
    url = str(there.inputs["container_url"])
    if is_secondary(url):
        raise InputError(
            f"{url} is a read-only secondary endpoint, and Azure requires a backup of the target"
            " HSM before a restore; nothing was sent",
            hint="Name a container of another storage account for that backup. There, the HSM's"
            " identity needs Storage Blob Data Contributor, and you need Storage Blob Data Reader:"
            f" {_NAME_WRITABLE}",
        )
    if there is ctx:
        return
    try:
        await ctx.cloud.storage.list_folders(await storage_of(there), FOLDER_START)
    except AzureError as error:
        if error.status == _NOT_FOUND:
            raise InputError(
                f"there is no container {url} ({error.message})",
                hint="Correct target_container_url, then plan again; nothing was sent.",
            ) from None
        if not await only_hsm_reaches(there, error):
            raise


def _check_sas(ctx: StepContext, target: StorageTarget) -> None:
    """Check the SAS for the container, if one is used.

    Raises:
        InputError: it lacks rights, or is not valid now.
    """
    rights, reference = LIST_RIGHT if is_minted(ctx) else RIGHTS, ctx.inputs["storage_sas"]
    if target.sas is not None and (
        wrong := sas_problems(sas_facts(target.sas), rights, ctx.now_ms, 0)
    ):
        raise InputError(
            f"the SAS in {reference}: {'; '.join(wrong)}; nothing was sent",
            hint="Create one for the container, with the permissions crdwl and several hours of"
            " validity.",
        )


def _is_rollback(ctx: StepContext) -> bool:
    """Whether the run goes back to a restore point of the HSM itself: no other HSM counts."""
    return bool(ctx.values.keys() & {"restored_at", "restored_by"})


async def _relatives(ctx: StepContext, inventory: Inventory) -> list[Relative]:
    """Return the HSMs that share key material with the source. The plan shares the search."""
    if _is_rollback(ctx):
        return []
    source, lost = str(ctx.values["source_hsm"]), as_names(ctx.values.get("written_off"))
    users = await find_users(
        ctx.cloud, ctx.where, source, inventory=inventory, quick=True, skipped=lost
    )
    return await find_relatives(ctx.cloud, users, source, ctx.where.hsm_suffix)


async def _named_relative(
    ctx: StepContext, inventory: Inventory, lineage: Lineage
) -> Relative | None:
    """Return the relative whose folder a person has named, if the folder doesn't count anyway."""
    source, folder = str(ctx.values["source_hsm"]), str(ctx.values["folder"])
    if not folder_time_ms(folder) or is_restorable(source, folder, lineage):
        return None
    return relative_of(folder, await _relatives(ctx, inventory), lineage.names(source))


async def _doubt(
    ctx: StepContext, target: StorageTarget, folder: str, inventory: Inventory
) -> dict[str, Any]:
    """Return what rule H04 needs to know about a folder that may be an empty restore point."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_DOUBT_SECONDS):
            if doubt := await doubt_about(
                ctx.cloud, target, folder, await _relatives(ctx, inventory)
            ):
                return {"may_be_empty": doubt}
    return {}


async def _lineage(ctx: StepContext, inventory: Inventory) -> Lineage:
    """Return what inventory, journals and tags say of the source's predecessors and backups."""
    if _is_rollback(ctx):
        return Lineage()
    source = str(ctx.values["source_hsm"])
    return (
        lineage_of(inventory) | ctx.past_lineage(source) | await tagged_lineage(ctx.cloud, source)
    )


async def discover_lineage(ctx: StepContext) -> dict[str, Any]:
    """Return which HSMs this one has replaced, by the journals: its own tag names only the last."""
    recorded = ctx.past_lineage(str(ctx.values["hsm"]))
    return {LINEAGE: Lineage(recorded.successions).to_json()}


def _origin(source: str, folder: str, backups: Backups, lineage: Lineage) -> dict[str, Any]:
    """Return what rule H04 needs to know about a predecessor's folder or a restore point."""
    if not is_folder_of(source, folder):
        return {LINEAGE: Lineage(lineage.successions).to_json()}
    return {"restore_point": True} if folder in backups.set_aside else {}


def _newest(source: str, backups: Backups) -> str:
    return f"Folders of {source}: {', '.join(reversed(backups.usable[:5])) or 'none'}"


async def _chosen(ctx: StepContext, backups: Backups, lineage: Lineage) -> tuple[str, list[str]]:
    """Return the folder that is meant, and later ones that seem to have broken off.

    Raises:
        InputError: there is none, or the one that was named is another HSM's.
    """
    source, folder = str(ctx.values["source_hsm"]), str(ctx.values["folder"])
    url, (_, *earlier) = ctx.inputs["container_url"], lineage.names(source)
    if folder != LATEST:
        if is_restorable(source, folder, lineage):
            return folder, []
        nor = f", and it is not one of {' or '.join(earlier)} from before the succession"
        raise InputError(
            f"folder {folder!r} is not a backup of {source}: its name is not"
            f" {folder_form(source)}{nor if earlier else ''} (H04)",
            hint=_newest(source, backups),
        )
    if backups.usable:
        return await _latest(ctx, backups.usable)
    if backups.set_aside:
        raise InputError(
            f"{url} holds only backups of {source} from before it got its current keys",
            hint=f"Look in other containers for a backup of {' or '.join([source, *earlier])}. To"
            f" restore the earlier state anyway, name the folder: backup={backups.set_aside[0]}",
        )
    raise InputError(
        f"{url} holds no backup of {source} (no folder named {folder_form(source)})",
        hint="Check the container, and whether this principal may list it.",
    )


async def _latest(ctx: StepContext, folders: Sequence[str]) -> tuple[str, list[str]]:
    """Return the last whole backup, and the later ones that seem to be incomplete or empty.

    The service marks no folder as whole: one of less than half the size of those around it, or of
    those that the inventory has, is not taken for one. Where all are, the newest is both. A new HSM
    under the old name leaves backups of its empty self, all within hours: so the last backups of
    the days before are compared, too.
    """
    ordered = sorted(folders, key=lambda name: folder_time_ms(name) or 0, reverse=True)
    if len(ordered) > 1 and await _is_being_written(ctx, ordered[0]):
        del ordered[0]
    last_of_day = {(folder_time_ms(name) or 0) // DAY_MS: name for name in reversed(ordered)}
    compared = {*ordered[:_COMPARED], *[*last_of_day.values()][-_COMPARED:]}
    sizes = await _sizes(ctx, compared)
    given = ctx.values.get("inventory")
    known = read_inventory(ctx.objects, given).get("backups") or () if given else ()
    recorded = [int(one.get("size") or 0) for one in known][-_COMPARED:]
    largest = max(*sizes.values(), *recorded, 0)
    for at, folder in enumerate(ordered[: max(map(ordered.index, compared)) + 1]):
        if folder not in sizes:
            sizes |= await _sizes(ctx, [folder])
        if 2 * sizes[folder] >= largest:
            return folder, ordered[:at]
    return ordered[0], [ordered[0]]


async def _sizes(ctx: StepContext, folders: Iterable[str]) -> dict[str, int]:
    listings = {folder: folder_blobs(ctx, folder) for folder in folders}
    found = await gather(*listings.values())
    return {
        folder: sum(blob.size for blob in blobs)
        for folder, blobs in zip(listings, found, strict=True)
    }


async def _is_being_written(ctx: StepContext, folder: str) -> bool:
    """Look twice at a backup that has only just begun: an unfinished one cannot be restored.

    The service marks no folder as finished. One that the inventory has as it is now is.
    """
    if not _is_young(ctx, folder):
        return False
    blobs, known = await folder_blobs(ctx, folder), _recorded(ctx, folder)
    if known and known["digest"] == facts_of_folder(folder, blobs)["digest"]:
        return False
    await asyncio.sleep(_BETWEEN_LOOKS_SECONDS)
    return await folder_blobs(replace(ctx, cloud=later(ctx.cloud)), folder) != blobs


def _is_young(ctx: StepContext, folder: str) -> bool:
    return ctx.now_ms - (folder_time_ms(folder) or 0) <= _LONGEST_BACKUP_MS


def _recorded(ctx: StepContext, folder: str) -> BackupEntry | None:
    """Return what the inventory recorded of a folder, None where it is not in it."""
    given = ctx.values.get("inventory")
    if not given:
        return None
    inventory = read_inventory(ctx.objects, given)
    return next((one for one in inventory.get("backups", []) if one["folder"] == folder), None)


def _copied_from(known: BackupEntry, found: Mapping[str, Any], contents: str, url: str) -> str:
    """Return the container that this folder is a copy of.

    A copy in another account has new ETags; its names and sizes are those of the original. What
    the blobs hold is sealed by the HSM itself, which refuses what was changed.

    Raises:
        InputError: the folder holds something else than when the inventory was taken.
    """
    place = str(known.get("container") or "")
    is_copy = place != url and (
        known["contents"] == contents
        if "contents" in known
        else (known["blobs"], known["size"]) == (found["blobs"], found["size"])
    )
    if is_copy:
        return place or "the container of the inventory"
    raise InputError(
        f"backup folder {found['folder']} holds {found['blobs']} blobs, {found['size']}"
        f" bytes; when the inventory was taken it held {known['blobs']}, {known['size']}"
        " bytes: it is incomplete or was changed",
        hint="Name an older folder, or find out what happened to this one.",
    )


async def discover_domain(ctx: StepContext) -> dict[str, Any]:
    """Read what a security-domain file says of itself: quorum and custodians; nothing is opened.

    Raises:
        DomainError: it is damaged or not one.
    """
    return describe_domain(ctx.objects.get_object(str(ctx.values["file"]["sha256"])))


async def discover_inventory(ctx: StepContext) -> dict[str, Any]:
    """Read the head of an inventory file, so that a wrong file is refused before anything else.

    Raises:
        InputFileError: it is not an inventory, or not of the source HSM.
    """
    given = ctx.values["file"]
    doc = read_inventory(ctx.objects, given)
    hsm = doc.get("hsm")
    known = isinstance(hsm, dict) and bool(hsm.get("name"))
    if missing := [*([] if known else ["hsm with its name"]), *missing_members(doc)]:
        raise InputFileError(
            f"{given['path']}: this inventory lacks {', '.join(missing)}; nothing was sent",
            hint="It was changed or cut off: take another copy, as `drengine inventory` wrote it.",
        )
    name = str(doc["hsm"]["name"])
    if name.lower() != str(ctx.values["hsm"]).lower():
        raise InputFileError(
            f"{given['path']} is the inventory of {name}, not {ctx.values['hsm']}",
            hint=f"Give the inventory of {ctx.values['hsm']}, or correct the name of the HSM.",
        )
    return {
        "taken_at": doc.get("taken_at", ""),
        "keys": len(doc["keys"]),
        "security_domain": doc.get("security_domain"),
        "location": str(doc["hsm"].get("location", "")),
        "consumers": [str(one["name"]) for one in doc.get("consumers") or ()],
        "consumer_types": [
            [str(consumer["name"]), str(consumer.get("type", ""))]
            for consumer in doc.get("consumers") or ()
        ],
    }


DISCOVERIES: Final = (
    DiscoverySpec(
        "hsm.lineage", discover_lineage, (Parameter("hsm", "the lost HSM", type="string"),)
    ),
    DiscoverySpec(
        "securitydomain.inspect",
        discover_domain,
        (Parameter("file", "the security-domain file", type="object"),),
    ),
    DiscoverySpec(
        "inventory.inspect",
        discover_inventory,
        (
            Parameter("file", "the inventory", type="object"),
            Parameter("hsm", "whose inventory it must be", type="string"),
        ),
    ),
)
