"""Read the state of lost HSMs, and find what their recovery needs. Nothing is changed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar
from urllib.parse import urlsplit

from drengine.actions.key_use.instances import is_among
from drengine.actions.key_use.key_users import find_users
from drengine.actions.lookup.find_hsm import TIMEOUT_SECONDS, responds
from drengine.actions.lookup.lineage import doubt_about, find_relatives, list_backups, may_be_first
from drengine.app.recover.backups import Backup, choose_backup
from drengine.app.recover.consumer_outage import read_key_states
from drengine.app.recover.containers import namesakes, read_either_endpoint
from drengine.app.recover.stranded import Stranded, find_stranded
from drengine.app.recover.users import instances_by_hsm, with_recorded_roles
from drengine.app.recover.ways import AzureState
from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.backup_folders import folder_time_ms, is_secondary, primary_url
from drengine.model.cloud import (
    Database,
    FailoverGroup,
    HsmDeletion,
    HsmResource,
    Instance,
    KeyLoss,
    KeyVersion,
    StorageTarget,
    find_named,
)
from drengine.model.gather import each, gather
from drengine.model.ids import group_of, region_key
from drengine.model.inventory import Inventory
from drengine.model.key_users import gap_text
from drengine.model.lineage import Backups, Lineage, Relative, lineage_of_tags
from drengine.model.listing import Listing
from drengine.model.outage import (
    InaccessibleDatabase,
    Outage,
    date_losses,
    first_loss,
    newest_outage,
)
from drengine.model.plan import CloudIdentity
from drengine.model.standby import StandbyState, standby_of
from drengine.model.times import DAY_MS, utc_text

T = TypeVar("T")

_LOG_DAYS: Final = 14
"""A loss that was noticed later than this is no longer an incident."""

_LOG_KEPT_DAYS: Final = 89
"""The activity log keeps 90 days, and rejects a query for more."""

_AT_ONCE: Final = 16

_FORECAST_SECONDS: Final = 5.0
"""Instances in a lost region may never respond, and a forecast must not delay the recovery."""

_MAX_BACKUPS: Final = 8
"""How many backups from before the loss are listed, the newest first."""

_NAMES_TRIED: Final = 8
_MAX_NAME_LENGTH: Final = 24


async def search_losses(cloud: Cloud, where: CloudIdentity, now_ms: int) -> AzureState:
    """Read the HSMs of every readable subscription, and which of them seem to be lost."""
    unread: list[str] = []
    since = utc_text(now_ms - _LOG_DAYS * DAY_MS)
    survey, deletions = await gather(
        cloud.hsms.survey(), _read_deletions(cloud, since, unread, everywhere=True)
    )
    unread += map(gap_text, survey.gaps.values())
    azure = AzureState(where, survey.live, survey.deleted, deletions, unread=unread)
    # Every HSM's host ends with the suffix, so one search for it finds the consumers of them all.
    label, _, domain = where.hsm_suffix.partition(".")
    unresponsive, users = await gather(
        _find_unresponsive(cloud, azure.live),
        find_users(cloud, replace(where, hsm_suffix=domain), label),
    )
    unread += users.unread
    # An instance that is stopped on a lost HSM is no outage, so it doesn't point to that HSM.
    instances = instances_by_hsm(replace(users, stopped=()), {}, where.hsm_suffix)
    azure = replace(azure, unresponsive=unresponsive)
    azure = await _with_old_deletions(
        cloud, azure, instances.keys(), now_ms, unread, everywhere=True
    )
    return await _with_outages(cloud, azure, instances, {}, now_ms, unread)


async def read_loss(
    cloud: Cloud,
    where: CloudIdentity,
    name: str,
    now_ms: int,
    *,
    resource_id: str = "",
    inventory: Inventory | None = None,
    written_off: Sequence[str] = (),
    lineage: Lineage | None = None,
) -> AzureState:
    """Read what happened to one HSM, in whatever subscription, and who uses its keys.

    Parameters:
        resource_id: the HSM's id, if the user, an inventory or an earlier search gave one.
        inventory: with one, only the subscriptions that it names are searched for consumers.
        written_off: instances that are not read, because they are lost.
        lineage: what inventories and journals say of the HSM's predecessors.

    Raises:
        AzureError: the HSMs cannot be listed.
    """
    unread: list[str] = []
    recorded = inventory or {}
    region = str((recorded.get("hsm") or {}).get("location") or "")
    azure, users, regions = await gather(
        _locate_hsm(
            cloud, AzureState(where, unread=unread), name, resource_id, region, now_ms, unread
        ),
        find_users(cloud, where, name, inventory=inventory, quick=True, skipped=written_off),
        _read_regions(cloud),
    )
    users = with_recorded_roles(users, recorded, where.principal)
    with_this_name = [hsm for hsm in azure.live if find_named([hsm], name)]
    unresponsive = await _find_unresponsive(cloud, with_this_name)
    relatives = await try_read(find_relatives(cloud, users, name, where.hsm_suffix), [], unread)
    azure = replace(
        azure, unresponsive=unresponsive, users=users, regions=regions, relatives=relatives
    )

    # If the HSM responds, a consumer may still lack its key, or one of two regions may be down.
    live = find_named(azure.live, name)
    if live and not unresponsive:
        key_states, silent_regions = await gather(
            try_read(read_key_states(cloud, azure, name, recorded, now_ms), [], unread),
            _find_silent_regions(cloud, live),
        )
        azure = replace(azure, key_states=key_states, silent_regions=silent_regions)
    by_hsm = instances_by_hsm(users, recorded, where.hsm_suffix, written_off)
    of_this_hsm = {hsm: instances for hsm, instances in by_hsm.items() if hsm == name.lower()}
    azure = await _with_outages(cloud, azure, of_this_hsm, recorded, now_ms, unread)

    # An earlier recovery may have left consumers on a lost predecessor.
    is_urgent = not live or unresponsive or azure.locked_out
    stranded = []
    for predecessor in await _lost_predecessors(cloud, azure, name, lineage or Lineage()):
        if is_urgent:  # a recovery doesn't wait for a search of the whole tenant
            search = find_stranded(cloud, where, predecessor, recorded, written_off)
            stranded.append(await try_read(search, Stranded(predecessor), unread))
        else:
            stranded.append(await find_stranded(cloud, where, predecessor, {}, written_off))
        unread += stranded[-1].unread
    recorded_at = _inventory_time(recorded, name)
    return replace(azure, stranded=stranded, is_recorded=bool(inventory), recorded_at=recorded_at)


def _inventory_time(inventory: Inventory, name: str) -> str:
    """Return when an inventory was taken; empty if it is that of another HSM."""
    recorded_name = str((inventory.get("hsm") or {}).get("name") or "")
    return str(inventory.get("taken_at") or "") if recorded_name.lower() == name.lower() else ""


async def _lost_predecessors(
    cloud: Cloud, azure: AzureState, name: str, lineage: Lineage
) -> list[str]:
    """Return the deleted and purged HSMs that this one has replaced."""
    if hsm := find_named(azure.live, name):
        standby = standby_of(hsm)
        if standby and standby.state != StandbyState.TAKEN_OVER:
            return []  # it has its primary as predecessor, and has replaced nothing
        lineage |= lineage_of_tags(name, hsm.tags)
    lost = []
    for predecessor in lineage.names(name)[1:]:
        if find_named(azure.live, predecessor):
            continue
        # An HSM whose name is still taken may exist in a subscription that wasn't listed.
        check = await try_read(cloud.hsms.check_name(predecessor), None, [])
        if find_named(azure.deleted, predecessor) or check is None or check.available:
            lost.append(predecessor)
    return lost


async def _locate_hsm(
    cloud: Cloud,
    azure: AzureState,
    name: str,
    resource_id: str,
    region: str,
    now_ms: int,
    unread: list[str],
) -> AzureState:
    """Add the HSMs of the subscription that has or had the named HSM, and whether that is gone.

    Parameters:
        resource_id, region: those of the named HSM; each is empty if unknown.
    """
    refused = await cloud.hsms.locate([name], [resource_id] if resource_id else [])
    azure = await _list_hsms(cloud, azure, now_ms, unread)
    if find_named(azure.live, name) or find_named(azure.deleted, name):
        return azure
    azure = await _with_old_deletions(cloud, azure, [name], now_ms, unread)
    if not resource_id:  # only an activity log shows where a purged HSM was
        azure = await _with_old_deletions(cloud, azure, [name], now_ms, unread, everywhere=True)
        deletion = find_named(azure.deletions, name)
        resource_id = deletion.hsm_id if deletion else ""
    trace = await cloud.hsms.trace(name, resource_id, region)
    if refused and trace.is_gone:
        # Only the name check says so. That isn't enough to rule out the much faster undelete.
        subscription, why = next(iter(refused.items()))
        trace = replace(trace, why_unknown=f"its subscription {subscription} can't be read ({why})")
    if trace.live:
        resource_id = trace.live.id
    if trace.deleted:
        resource_id = trace.deleted.hsm_id
    await cloud.hsms.locate([], [resource_id] if resource_id else [])
    return replace(
        azure,
        live=[*azure.live, *filter(None, [trace.live])],
        deleted=[*azure.deleted, *filter(None, [trace.deleted])],
        is_name_available=trace.is_name_available,
        why_unknown=trace.why_unknown,
    )


async def _list_hsms(cloud: Cloud, azure: AzureState, now_ms: int, unread: list[str]) -> AzureState:
    """Add the existing HSMs, the soft-deleted HSMs and the recent deletions."""
    since = utc_text(now_ms - _LOG_DAYS * DAY_MS)
    # The activity log is read last: the first list decides which subscriptions are covered.
    live = await cloud.hsms.all()
    deleted, deletions = await gather(
        try_read(cloud.hsms.deleted(), (), unread), _read_deletions(cloud, since, unread)
    )
    return replace(azure, live=live, deleted=deleted, deletions=deletions)


async def _read_deletions(
    cloud: Cloud, since: str, unread: list[str], *, everywhere: bool = False
) -> list[HsmDeletion]:
    """Return the deletions of HSMs that the activity log shows, the newest first."""
    reading = cloud.subscription.hsm_deletions(since, everywhere=everywhere)
    deletions = await read_entries(reading, unread)
    return sorted(deletions, key=lambda deletion: deletion.at, reverse=True)


async def _with_old_deletions(
    cloud: Cloud,
    azure: AzureState,
    names: Iterable[str],
    now_ms: int,
    unread: list[str],
    *,
    everywhere: bool = False,
) -> AzureState:
    """Add the deletions of HSMs that left no other trace.

    Purge protection delays the purge for 7 to 90 days after the deletion.
    """
    listed = {hsm.name.lower() for hsm in azure.live}
    listed |= {hsm.name.lower() for hsm in azure.deleted}
    listed |= {deletion.name.lower() for deletion in azure.deletions}
    missing = {name.lower() for name in names} - listed
    if not missing:
        return azure
    since = utc_text(now_ms - _LOG_KEPT_DAYS * DAY_MS)
    deletions = await _read_deletions(cloud, since, unread, everywhere=everywhere)
    of_missing = [deletion for deletion in deletions if deletion.name.lower() in missing]
    return replace(azure, deletions=[*azure.deletions, *of_missing])


async def _with_outages(
    cloud: Cloud,
    azure: AzureState,
    users: Mapping[str, list[Instance]],
    inventory: Inventory,
    now_ms: int,
    unread: list[str],
) -> AzureState:
    """Add which instances are without their key, and since when.

    Parameters:
        users: by HSM name in lower case, the instances whose protector is a key of it.
    """
    responding = {hsm.name.lower() for hsm in azure.live} - azure.unresponsive
    lost = {hsm: instances for hsm, instances in users.items() if hsm not in responding}
    since = utc_text(now_ms - DAY_MS)
    locked_out = await _find_locked_out(
        cloud, {hsm: users[hsm] for hsm in responding & users.keys()}, unread
    )

    async def date_databases(hsm: str) -> list[InaccessibleDatabase]:
        log = await _read_key_losses(
            cloud, [instance for instance, _ in locked_out[hsm]], since, unread
        )
        dated = []
        for instance, databases in locked_out[hsm]:
            dated += date_losses(instance.name, databases, log, inventory)
        return dated

    async def read_lost(hsm: str) -> tuple[str, Outage]:
        log = await _read_key_losses(cloud, lost[hsm], since, unread)
        first_entry = min((key_loss.at for key_loss in log), default="")
        return first_entry, await _read_outage(cloud, lost[hsm], log, inventory)

    inaccessible = dict(zip(locked_out, await each(date_databases, locked_out), strict=True))
    outages = {hsm: Outage(newest_outage(dated)) for hsm, dated in inaccessible.items()}
    lost_at = {hsm: first_loss(outage.databases) for hsm, outage in outages.items()}
    for hsm, (first_entry, outage) in zip(lost, await each(read_lost, lost), strict=True):
        lost_at[hsm] = first_entry
        outages[hsm] = outage
    used = {}
    sites = {}
    for hsm, instances in lost.items():
        used[hsm] = [instance.name for instance in instances]
        sites[hsm] = [region_key(instance.location) for instance in instances]
    locked_out_names = {
        hsm: [instance.name for instance, _ in pairs] for hsm, pairs in locked_out.items()
    }
    return replace(
        azure,
        used=used,
        sites=sites,
        locked_out=locked_out_names,
        inaccessible=inaccessible,
        key_lost={hsm: at for hsm, at in lost_at.items() if at},
        outages=outages,
    )


async def _read_outage(
    cloud: Cloud,
    instances: Sequence[Instance],
    log: Sequence[KeyLoss],
    inventory: Inventory,
) -> Outage:
    """Return the outage on the instances of a lost HSM. Only the forecast depends on it."""
    dated: list[InaccessibleDatabase] = []
    unread: list[str] = []

    async def read(instance: Instance) -> None:
        databases = await try_read(cloud.sql.inaccessible(instance.id), (), unread)
        dated.extend(date_losses(instance.name, databases, log, inventory))

    running = [instance for instance in instances if not instance.is_stopped]
    await try_read(each(read, running, at_once=_AT_ONCE), [], unread, _FORECAST_SECONDS)
    return Outage(newest_outage(dated), is_complete=not unread)


async def _find_unresponsive(cloud: Cloud, hsms: Sequence[HsmResource]) -> frozenset[str]:
    """Return the lower-case names of the HSMs that don't respond."""
    responses = await each(lambda hsm: responds(cloud, hsm.uri), hsms, at_once=_AT_ONCE)
    return frozenset(
        hsm.name.lower() for hsm, is_up in zip(hsms, responses, strict=True) if not is_up
    )


async def _find_silent_regions(cloud: Cloud, hsm: HsmResource) -> tuple[str, ...]:
    """Return the regions of an HSM with two regions that don't respond at their own address."""
    regions = hsm.all_regions
    host = urlsplit(hsm.uri).hostname
    if len(regions) == 1:
        return ()
    responses = await each(lambda region: responds(cloud, f"https://{region}.{host}/"), regions)
    return tuple(region for region, is_up in zip(regions, responses, strict=True) if not is_up)


async def read_versions(
    cloud: Cloud, hsm: HsmResource, keys: Iterable[str], unread: list[str]
) -> dict[str, Sequence[KeyVersion]]:
    """Return the versions of some keys of an HSM; a key that can't be read in time is left out."""
    versions: dict[str, Sequence[KeyVersion]] = {}

    async def read(key: str) -> None:
        versions[key] = await cloud.hsm(hsm.uri).versions(key)

    await try_read(each(read, sorted(keys), at_once=_AT_ONCE), [], unread)
    return versions


async def read_orphaned_groups(
    cloud: Cloud, instances: Sequence[Instance], written_off: Sequence[str], unread: list[str]
) -> list[FailoverGroup] | None:
    """Return the failover groups whose primary is written off; None if they can't be read."""
    surviving = [instance for instance in instances if not is_among(instance.id, written_off)]
    groups = await try_read(cloud.sql.failover_groups(surviving), None, unread)
    if groups is None:
        return None
    survivors = {(instance.id.lower(), region_key(instance.location)) for instance in surviving}

    def is_orphaned(group: FailoverGroup) -> bool:
        if group.role.lower() != "secondary":
            return False
        members = (group.primary, group.secondary)
        if not any(is_among(member, written_off) for member in members):
            return False
        # Each region reports its own role, so only the view of the surviving member counts.
        return any((member.lower(), region_key(group.location)) in survivors for member in members)

    return [group for group in groups if is_orphaned(group)]


async def _read_regions(cloud: Cloud) -> dict[str, str]:
    """Return where HSMs can be created, with the geography of each region."""
    offer, geographies = await gather(
        try_read(cloud.subscription.hsm_offer(), None, []),
        try_read(cloud.subscription.geographies(), {}, []),
    )
    return {region: geographies.get(region, "") for region in (offer.regions if offer else ())}


async def can_reach(cloud: Cloud, hsm: HsmResource) -> bool:
    """Return whether any response arrives. An HSM that is busy with a restore sends one, too."""
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await cloud.hsm(hsm.uri).ask()
    except AzureError as error:
        return bool(error.status) or not error.transient
    except TimeoutError:
        return False
    return True


async def _find_locked_out(
    cloud: Cloud, users: Mapping[str, Sequence[Instance]], unread: list[str]
) -> dict[str, list[tuple[Instance, Sequence[Database]]]]:
    """Return, for each HSM that has any, the instances with their inaccessible databases."""
    pairs = [(hsm, instance) for hsm, instances in users.items() for instance in instances]
    pairs = [(hsm, instance) for hsm, instance in pairs if not instance.is_stopped]
    databases = await each(
        lambda pair: try_read(cloud.sql.inaccessible(pair[1].id), (), unread),
        pairs,
        at_once=_AT_ONCE,
    )
    locked_out: dict[str, list[tuple[Instance, Sequence[Database]]]] = {}
    for (hsm, instance), inaccessible in zip(pairs, databases, strict=True):
        if inaccessible:
            locked_out.setdefault(hsm, []).append((instance, inaccessible))
    return locked_out


async def _read_key_losses(
    cloud: Cloud, instances: Sequence[Instance], since: str, unread: list[str]
) -> list[KeyLoss]:
    """Return the activity log's entries about databases of these instances that lost their key."""
    names = {instance.name.lower() for instance in instances}
    groups = sorted({group_of(instance.id) for instance in instances})
    logs = await each(lambda group: try_read(cloud.sql.losses(group, since), (), unread), groups)
    return [key_loss for log in logs for key_loss in log if key_loss.instance in names]


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The backups, identity and name that a restore can use.

    Attributes:
        container_url: where the backups are; empty if none was found.
        storage_identity: an identity that may write there; empty if none was found.
        target_hsm: a free name.
        doubt: why the backup that would be chosen may be an empty restore point.
        is_listed: False if the container refuses this machine. An HSM may still reach it.
        writable: if the container is read-only, other containers that may take the run's backups.
    """

    container_url: str
    backups: Sequence[Backup]
    storage_identity: str
    target_hsm: str
    unread: Sequence[str]
    doubt: Mapping[str, str] = field(default_factory=dict)
    is_listed: bool = True
    writable: Sequence[str] = ()


async def read_restore_options(
    cloud: Cloud,
    name: str,
    *,
    lineage: Lineage,
    began_ms: int | None,
    container_url: str,
    identities: Sequence[str],
    needs_identity: bool,
    relatives: Sequence[Relative] = (),
    lost_region: str = "",
    target_container_url: str = "",
) -> RestoreOptions:
    """Find backups of a lost HSM, an identity that can access them, and a free name.

    Parameters:
        lineage: its predecessors, whose backups may be used, and its restore points, which may not.
        began_ms: when the loss began, None if unknown. Later backups are listed only by name.
        container_url: where the backups are; empty to search for them.
        identities: identities that accessed the container before; they are tried first.
        needs_identity: whether to search for an identity.
        target_container_url: the container for the backups of the run, if the user has named one.
    """
    unread: list[str] = []
    (container_url, listed), target_hsm = await gather(
        _find_backups(cloud, name, lineage, container_url, lost_region, began_ms, unread),
        _find_free_name(cloud, name),
    )
    backups = listed or []
    writable = []
    if is_secondary(container_url) and not target_container_url:
        writable = await namesakes(cloud, container_url)

    identity = ""
    if container_url and needs_identity:
        if target_container_url:
            written_url = target_container_url
        elif len(writable) == 1:
            written_url = writable[0]
        else:
            written_url = primary_url(container_url)
        identity = await _find_writing_identity(cloud, identities, written_url, unread)

    doubt: dict[str, str] = {}
    chosen = choose_backup(backups, began_ms).backup
    folders = (backup.folder for backup in backups)
    if chosen and may_be_first(name, chosen.folder, folders, lineage):
        comparing = doubt_about(cloud, StorageTarget(container_url), chosen.folder, relatives)
        doubt = await try_read(comparing, doubt, unread)
    return RestoreOptions(
        container_url=container_url,
        backups=backups,
        storage_identity=identity,
        target_hsm=target_hsm,
        unread=unread,
        doubt=doubt,
        is_listed=listed is not None,
        writable=writable,
    )


async def _find_backups(
    cloud: Cloud,
    name: str,
    lineage: Lineage,
    container_url: str,
    lost_region: str,
    began_ms: int | None,
    unread: list[str],
) -> tuple[str, list[Backup] | None]:
    """Return the container with the newest backup, and its backups, the newest first.

    The backups are None if the given container refuses this machine.

    Parameters:
        container_url: if empty, the storage accounts are searched.
        lost_region: empty if no region is lost.
    """
    timeout_seconds = 2.5 * TIMEOUT_SECONDS  # a secondary is tried after its primary's timeout
    folders_by_url: dict[str, Sequence[str]] = {}
    searched: set[str] = set()

    async def list_folders(url: str) -> Backups:
        return await list_backups(cloud, StorageTarget(url), name, lineage)

    async def search_container(url: str) -> tuple[str, Backups | None]:
        reading = read_either_endpoint(cloud, url, list_folders, lost_region)
        used_url, listed = await try_read(reading, (url, Backups((), ())), unread, timeout_seconds)
        if listed and (listed.usable or listed.set_aside):
            folders_by_url[used_url] = listed.usable
        return used_url, listed

    async def search_account(address: str) -> None:
        reading = read_either_endpoint(cloud, address, cloud.storage.containers, lost_region)
        _, containers = await try_read(reading, (address, ()), unread, timeout_seconds)
        if containers is None:
            unread.append(f"{address}: the storage account's firewall refuses this machine")
        for url, backups in await each(search_container, containers or ()):
            if backups is None:
                unread.append(f"{url}: the account is private, and can't be reached from here")

    async def search_accounts(*, everywhere: bool) -> None:
        listing = cloud.subscription.blob_addresses(everywhere=everywhere)
        addresses = await read_entries(listing, unread)
        search = each(search_account, sorted(set(addresses) - searched), at_once=_AT_ONCE)
        searched.update(addresses)
        await try_read(search, [], unread, timeout_seconds)  # a partial result is used

    def backup_times_ms(url: str) -> list[int]:
        return [folder_time_ms(folder) or 0 for folder in folders_by_url[url]]

    if container_url:
        container_url, listed = await search_container(container_url)
        if listed is None:
            return container_url, None
    else:
        await search_accounts(everywhere=False)
        if not any(folders_by_url.values()):
            await search_accounts(everywhere=True)
    if not folders_by_url:
        return container_url, []
    newest_url = max(folders_by_url, key=backup_times_ms)
    return newest_url, await _read_backup_sizes(
        cloud, newest_url, folders_by_url[newest_url], began_ms, unread
    )


async def _read_backup_sizes(
    cloud: Cloud,
    container_url: str,
    folders: Sequence[str],
    began_ms: int | None,
    unread: list[str],
) -> list[Backup]:
    """Return the newest of a container's backups, with the sizes of those before the loss."""

    async def read_backup(folder: str) -> Backup:
        at_ms = folder_time_ms(folder) or 0
        if began_ms is not None and at_ms > began_ms:
            return Backup(folder, at_ms, 0, 0)
        blobs = await try_read(
            cloud.storage.list_blobs(StorageTarget(container_url), f"{folder}/"), (), unread
        )
        return Backup(
            folder,
            began_ms=at_ms,
            written_ms=max((blob.modified_ms for blob in blobs), default=0),
            size=sum(blob.size for blob in blobs),
        )

    times_ms = [folder_time_ms(folder) or 0 for folder in folders]
    later_count = sum(began_ms is not None and at_ms > began_ms for at_ms in times_ms)
    return await each(read_backup, folders[: later_count + _MAX_BACKUPS], at_once=_AT_ONCE)


async def _find_writing_identity(
    cloud: Cloud, known: Sequence[str], container_url: str, unread: list[str]
) -> str:
    """Return an identity with a role that writes to a container, if possible one that is known.

    If none is confirmed, the first known identity is returned; empty if there is none.
    """

    async def can_write(identity: str) -> bool:
        principal = await try_read(cloud.subscription.principal_of(identity), None, unread)
        if principal is None:
            return False
        may_write = cloud.subscription.may_write_blobs(principal, container_url)
        return await try_read(may_write, otherwise=False, unread=unread)

    async def first_writer(identities: Sequence[str]) -> str:
        checks = await each(can_write, identities, at_once=_AT_ONCE)
        for identity, is_writer in zip(identities, checks, strict=True):
            if is_writer:
                return identity
        return ""

    if writer := await first_writer(known):
        return writer
    account_name = (urlsplit(container_url).hostname or "").partition(".")[0]
    if account := await try_read(cloud.subscription.storage_account(account_name), None, unread):
        # The identity is often kept with the account, in whatever subscription that is.
        await try_read(cloud.hsms.locate([], [account.id]), {}, unread)
    others = await read_entries(cloud.subscription.identities(), unread)
    return await try_read(first_writer(others), "", unread) or next(iter(known), "")


async def _find_free_name(cloud: Cloud, name: str) -> str:
    """Return an available name similar to the lost HSM's; the last one tried if none is."""
    base = name.rstrip("0123456789") or name
    first_number = int(name[len(base) :] or 1) + 1
    candidate = ""
    for number in range(first_number, first_number + _NAMES_TRIED):
        candidate = f"{base[: _MAX_NAME_LENGTH - len(str(number))].rstrip('-')}{number}"
        check = await try_read(cloud.hsms.check_name(candidate), None, [])
        if check is None or check.available:
            break  # if the check is not permitted, the plan reports that
    return candidate


async def read_entries(read: Awaitable[Listing[T]], unread: list[str]) -> list[T]:
    """Return the entries of a listing, and note in `unread` the subscriptions that failed."""
    listing = await try_read(read, Listing(), unread)
    unread += map(gap_text, listing.gaps.values())
    return listing.entries


async def try_read(read: Awaitable[T], otherwise: T, unread: list[str], seconds: float = 0) -> T:
    """Return the result of a read. If it fails or times out, note why and return `otherwise`."""
    seconds = seconds or TIMEOUT_SECONDS
    try:
        async with asyncio.timeout(seconds):
            return await read
    except AzureError as error:
        unread.append(error.message)
    except TimeoutError:
        unread.append(f"a response took longer than {seconds:.0f} s")
    return otherwise
