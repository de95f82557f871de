"""Take an inventory: a record of an HSM, its keys and their consumers before a disaster.

It contains no secret, only public keys and canaries: random bytes that an HSM key has encrypted,
with their SHA-256.
"""

import io
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, cast

from drengine.actions.inventory.canaries import make_canary, used_versions
from drengine.actions.inventory.read_endpoints import (
    DnsRecords,
    has_unknown_dns,
    read_endpoints_and_records,
)
from drengine.actions.inventory.read_locations import read_locations
from drengine.actions.inventory.read_settings import (
    read_backup_account,
    read_extensions,
    read_retention,
    read_settings,
)
from drengine.actions.key_use.key_users import (
    affects_everything,
    find_users,
    instances_path,
    without_key_use,
)
from drengine.actions.key_use.users_of_lost_keys import list_stranded
from drengine.actions.lookup.inventory import INVENTORY_SCHEMA, WHERE_IT_IS_LOST
from drengine.actions.lookup.storage import (
    archive_facts,
    contents_digest,
    is_blocked_by_firewall,
    listing_facts,
)
from drengine.azure.ports import Cloud, HsmData
from drengine.common.addresses import NamedKeyStore, is_on_host
from drengine.common.azure_ids import comparable_uri, group_of, is_same_uri, part_of_id, region_key
from drengine.common.canonical_json import encode
from drengine.common.errors import AzureError, InputError, NotAuthorized
from drengine.common.gather import each, gather
from drengine.common.times import instant_ms
from drengine.estate.azure_resources import (
    Consumer,
    HsmResource,
    Instance,
    KeyVersion,
    Protector,
    RoleAssignment,
    StorageTarget,
    find_named,
    hsm_entry,
    instance_entry,
    key_entry,
    role_entry,
)
from drengine.estate.backup_folders import BACKUP_CONTAINER, folder_prefix, is_folder_of
from drengine.estate.complete_inventory import keep_known, path_of
from drengine.estate.consumers.database_listing import find_refusal
from drengine.estate.consumers.database_status import is_online
from drengine.estate.consumers.gaps import store_causes
from drengine.estate.consumers.key_users import (
    GAP_SUBJECTS,
    PRINCIPAL_GAPS,
    InstanceWithKeys,
    KeyUsers,
    Notes,
    StoppedInstance,
    describe_gaps,
    gap_subject,
    gap_text,
    key_and_version,
    note_failure,
)
from drengine.estate.consumers.kinds import LISTED, SQL_SERVER, as_consumer, consumer_entry
from drengine.estate.consumers.named_servers import server_entries
from drengine.estate.differences.handover import find_differences
from drengine.estate.differences.keys import public_digest
from drengine.estate.differences.replacement import with_keys_found
from drengine.estate.hsm.lineage import LINEAGE, lineage_of, lineage_of_tags
from drengine.estate.hsm.private_endpoints import GONE, Endpoint, endpoint_entry
from drengine.estate.hsm.roles import is_temporary
from drengine.estate.hsm.standby import StandbyState, standby_entries, standby_of
from drengine.estate.inventory import (
    BackupEntry,
    CanaryEntry,
    ConsumerEntry,
    DatabaseEntry,
    EndpointEntry,
    FailoverGroupEntry,
    InstanceEntry,
    InstanceKeyEntry,
    Inventory,
    KeyEntry,
    NamedServerEntry,
    ProtectorEntry,
    SecurityDomainEntry,
    StandbyEntry,
)
from drengine.estate.request_failures import Failure, why_failed
from drengine.estate.session_knowledge import IndexedHsm, RecordedHsm
from drengine.runbook.types.plan import CloudIdentity

_AT_ONCE: Final = 16
_BACKUPS_LISTED: Final = 50
MAX_FULL_KEY_ENTRIES: Final = 10_000
"""With up to this many key versions, all are recorded in full. Beyond it, see `short_entry`."""

_GROUP_ID: Final = re.compile(
    r"/subscriptions/[^/]+/resourceGroups/[^/]+/providers/Microsoft\.Sql/locations/[^/]+"
    r"/instanceFailoverGroups/[^/]+",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class _InventoryReads:
    """The state that the reads of one inventory share.

    Attributes:
        previous: the last inventory; empty if there is none.
        unread: the paths (see `path_of`) of what could not be read. `keep_known` fills these in
            from `previous`.
        gaps: the text of each failed read about a managed instance -> its `gap_subject`.
    """

    cloud: Cloud
    previous: Inventory
    notes: Notes
    unread: set[str] = field(default_factory=set)
    gaps: dict[str, str] = field(default_factory=dict)
    reads_rows: bool = True


async def take_inventory(
    cloud: Cloud,
    where: CloudIdentity,
    *,
    hsm_name: str,
    security_domain: SecurityDomainEntry | None,
    taken_at: str,
    entropy: Callable[[int], bytes],
    container_url: str = "",
    notes: Notes,
    skipped: Sequence[str] = (),
    applications: Mapping[str, str] | None = None,
    sql_servers: Sequence[NamedServerEntry] | None = None,
    previous: Inventory | None = None,
    reads_rows: bool = True,
    has_backup_failed: bool = False,
    is_closing: bool = False,
) -> Inventory:
    """Read everything that a recovery must restore, and create canaries with the HSM's keys.

    Parameters:
        security_domain: the summary of the security-domain file (`sha256`, `required`,
            `custodians`); None if the file is not available.
        taken_at: UTC text.
        container_url: where the HSM's backups are; they are listed so that a changed or
            incomplete one is recognised later.
        entropy: returns the given number of random bytes, for canaries.
        notes: gets one line for each thing that could not be read, except for the unchecked
            scopes in the inventory's `gaps`. The line is the same every day for the same cause.
        skipped: names of instances that are not read, because their region is lost.
        applications: name -> principal id of the applications that the kit names as consumers.
            These principals are not reported as unknown.
        sql_servers: the SQL Servers that the kit names. Without a kit it is None, and those of
            `previous` stay.
        previous: the last inventory of this HSM or its predecessor. What it records is read by
            id, and keeps its recorded value if it can't be read.
        reads_rows: whether to record the canary rows of a lab's databases, for a later drill.
        has_backup_failed: a backup has just failed, so the container may be lost.
        is_closing: a run takes it of its target, and `previous` is from before that run.

    Raises:
        InputError: the HSM was not found, or is not active.
        AzureError: the HSM, its keys, its roles or its backups can't be read. Or there is no
            `previous`, and its instances in the session's own subscription can't be read.
    """
    reading = _InventoryReads(cloud, previous or {}, notes, reads_rows=reads_rows)
    try:
        await cloud.hsms.locate((), standbys_of=hsm_name)
    except AzureError as error:  # an outage of a standby's subscription must not stop an inventory
        note_failure(notes, "standbys in other subscriptions may be missing", "standbys", error)
    hsm = _require_active(await cloud.hsms.find(hsm_name), hsm_name)
    is_region_down = isinstance(hsm, RecordedHsm)
    if is_region_down:
        origin = "in Resource Graph" if isinstance(hsm, IndexedHsm) else "of its last inventory"
        text = f"the settings of {hsm.name} are those {origin}"
        notes[f"{text}: its primary region doesn't respond"] = hsm.id
        reading.unread.add("hsm")
    listing = await cloud.hsms.listing()
    for gap in listing.gaps.values():
        note_failure(notes, "new standbys may be missing", "standbys", gap)
    hsms = listing.entries
    data = cloud.hsm(hsm.uri)
    keys, search, backups = await gather(
        data.keys(),
        find_users(cloud, where, hsm_name, inventory=previous, skipped=skipped),
        _list_backups(
            cloud, hsm_name, container_url, notes, may_be_lost=is_region_down or has_backup_failed
        ),
    )
    if not previous:
        _require_own_instances(search, where)
    roles, has_key_roles = await _read_role_assignments(data, keys, notes)
    temporary_roles = [role_entry(role) for role in roles if is_temporary(role)]
    roles = [role for role in roles if not is_temporary(role)]  # no recovery may restore these
    if sql_servers is None:
        sql_servers = reading.previous.get("sql_servers") or ()
    search = search.with_named(applications or {}, sql_servers)
    search = search.with_roles(roles, where.principal, await without_key_use(data, roles))
    reading.unread.update(_unread_users(reading, search))
    reading.unread.update(await _find_stranded(reading, where, hsm, search, skipped))
    consumer_members = await _read_consumers(reading, search, skipped)
    keys = sorted(keys, key=lambda key: (key.name, key.version))
    unread_instances = [
        doc
        for doc in (reading.previous.get("instances") or ())
        if reading.unread & {path_of(doc["id"]), path_of(doc["id"], "keys")}
    ]
    used = used_versions(
        map(_minimal_entry, keys), [*consumer_members["instances"], *unread_instances]
    )
    keys_to_prove = [key for key in keys if (key.name, key.version) in used]
    inventory: Inventory = {
        "schema": INVENTORY_SCHEMA,
        "taken_at": taken_at,
        "hsm": hsm_entry(hsm),
        **await read_extensions(cloud, hsm.id, notes),
        "endpoints": await _read_endpoint_entries(reading, where, hsm),
        "standbys": await _read_standbys(reading, hsm, hsms),
        "security_domain": {**security_domain} if security_domain else None,
        "keys": _key_entries(keys, used),
        "roles": sorted(map(role_entry, roles), key=lambda role: str(role["name"])),
        "hsm_settings": await read_settings(data, notes),
        "key_roles_known": has_key_roles,
        "external_keys_known": all(key.external is not None for key in keys),
        "canaries": await _make_canaries(
            reading, data, keys_to_prove, entropy, instant_ms(taken_at) or 0
        ),
        "backups": backups or [],
        **await read_backup_account(cloud, container_url, notes),
        **_container_member(container_url, is_listed=backups is not None),
        **consumer_members,
    }
    if LINEAGE in reading.previous:  # only a recovery knows more than the last predecessor
        inventory[LINEAGE] = reading.previous[LINEAGE]
        inventory = with_keys_found(inventory)
    current = {path_of(consumer.id): consumer for consumer in search.consumers}
    consumers = [
        _with_changed_key(record, current.get(path_of(record["id"])))
        for record in (reading.previous.get("consumers") or ())
    ]
    inventory = keep_known(inventory, {**reading.previous, "consumers": consumers}, reading.unread)
    inventory["locations"] = await read_locations(cloud.subscription, inventory, reading.previous)
    if temporary_roles:
        inventory["temporary_roles"] = temporary_roles
    if sql_servers:
        inventory["sql_servers"] = server_entries(sql_servers)
    named_hsm = NamedKeyStore(hsm.name, where.hsm_suffix)
    lost = find_differences(
        reading.previous, inventory, named_hsm, applications, is_closing=is_closing
    )
    if lost:
        inventory["lost"] = lost
    return inventory


def _with_changed_key(record: ConsumerEntry, current: Consumer | None) -> ConsumerEntry:
    """Return a consumer's previous `record`, updated if `current` shows that its key has changed.

    The new inventory uses this record if the consumer could only be read in part.
    """
    recorded_uri = str(record.get("key_uri") or "")
    if current is None or "/keys/" not in current.key_uri:
        return record
    if is_same_uri(current.key_uri, recorded_uri):
        return record
    # For a consumer that follows the newest version, Resource Graph has both forms of its key.
    is_linked = comparable_uri(recorded_uri) in map(comparable_uri, current.linked)
    if not key_and_version(recorded_uri)[1] and is_linked:
        return record
    if key_and_version(current.key_uri) == key_and_version(recorded_uri):
        return {**record, "key_uri": current.key_uri}
    # The recorded version in use belongs to the former key.
    return {**record, "key_uri": current.key_uri, "used_uri": current.used_uri}


def _key_entries(keys: Sequence[KeyVersion], used: set[tuple[str, str]]) -> list[KeyEntry]:
    """Return an inventory entry for each key version.

    With more than `MAX_FULL_KEY_ENTRIES` versions, those that are not in `used` get a short entry.
    """
    if len(keys) <= MAX_FULL_KEY_ENTRIES:
        return [key_entry(key) for key in keys]
    return [key_entry(key) if (key.name, key.version) in used else short_entry(key) for key in keys]


def _minimal_entry(key: KeyVersion) -> KeyEntry:
    return {
        "name": key.name,
        "version": key.version,
        "kty": key.kty,
        "enabled": key.enabled,
        "created": key.created,
    }


def _require_active(hsm: HsmResource | None, hsm_name: str) -> HsmResource:
    """Return the HSM, or raise `InputError` if it wasn't found or isn't active."""
    if hsm is None or hsm.activation_status != "Active":
        if hsm is None:
            state = "was not found; Azure lists only the HSMs that you can read"
        else:
            state = f"is {hsm.activation_status or 'in an unknown state'}, expected Active"
        raise InputError(
            f"taking the inventory of {hsm_name}: it {state}",
            hint="An inventory can only be taken of an existing HSM. Check the name, and that"
            " you have the role Reader on its subscription. " + WHERE_IT_IS_LOST,
        )
    return hsm


def short_entry(key: KeyVersion) -> KeyEntry:
    """Return the short record of an old key version, for an HSM that has very many.

    Full public keys and tags would make the file larger than a plan accepts.
    """
    entry = _minimal_entry(key)
    if key.nbf:
        entry["nbf"] = key.nbf
    if key.exp:
        entry["exp"] = key.exp
    if key.external:
        entry["external"] = key.external
    if public := public_digest(key):
        entry["public_sha256"] = public
    return entry


def inventory_bytes(inventory: Inventory) -> bytes:
    """Return an inventory as its file holds it: JSON with one entry of a list on each line."""
    file = io.BytesIO()  # joining the parts would take three times the memory
    for position, (name, value) in enumerate(sorted(inventory.items())):
        file.writelines((b",\n" if position else b"{\n", encode(name), b": "))
        if isinstance(value, list) and value:
            for index, entry in enumerate(value):
                file.writelines((b",\n" if index else b"[\n", encode(entry)))
            file.write(b"\n]")
        else:
            file.write(encode(value))
    file.write(b"\n}\n")
    return file.getvalue()


async def _read_endpoint_entries(
    reading: _InventoryReads, where: CloudIdentity, hsm: HsmResource
) -> list[EndpointEntry]:
    """Read the HSM's private endpoints, and note each that can't be read or recreated."""
    if not hsm.private_endpoints:
        return []
    previous = {
        path_of(doc["id"]): Endpoint.from_json(doc)
        for doc in (reading.previous.get("endpoints") or ())
    }
    endpoints, records = await read_endpoints_and_records(
        reading.cloud, hsm.name, where.hsm_suffix, hsm.private_endpoints, [*previous.values()]
    )
    reading.unread.update(map(path_of, records.errors))
    for endpoint in endpoints:
        earlier = previous.get(path_of(endpoint.id))
        unread_zones = [
            zone for zone in (earlier.records if earlier else ()) if zone in records.errors
        ]
        if endpoint.unread == GONE:
            text = f"a recovery can't recreate the private endpoint {endpoint.id}: {GONE}"
            reading.notes[text] = f"{endpoint.id} gone"
        elif endpoint.unread:
            reading.unread.add(path_of(endpoint.id))
            text = f"the private endpoint {endpoint.id} can't be read: {endpoint.unread}"
            reading.notes[text] = f"{endpoint.id} unread"
        elif unread_zones or has_unknown_dns(endpoint):
            _note_unknown_record(reading.notes, endpoint, records, unread_zones)
    return [endpoint_entry(endpoint) for endpoint in endpoints]


def _note_unknown_record(
    notes: Notes, endpoint: Endpoint, records: DnsRecords, unread_zones: Sequence[str]
) -> None:
    """Add a note that an endpoint's DNS record is unknown, with the error that may explain it.

    `unread_zones` are the zones that had its record in the last inventory, and can't be read now.
    """
    unknown = f"the DNS record of the private endpoint {endpoint.id} is not known"
    path = path_of(endpoint.id, "records")
    if records.search_error is not None and not unread_zones:
        note_failure(notes, unknown, path, records.search_error)
    elif records.errors:
        note_failure(notes, unknown, path, records.errors[min(unread_zones or records.errors)])
    else:
        why = "it has no DNS zone group, and no readable private DNS zone has its address"
        notes[f"{unknown}: {why}"] = path


async def _read_standbys(
    reading: _InventoryReads, hsm: HsmResource, listed: Sequence[HsmResource]
) -> list[StandbyEntry]:
    """Return the HSM's standbys. One that only the previous inventory has is read by its id.

    If that read fails, the standby is noted as unreadable, so that its previous entry is kept.
    """
    hsms = list(listed)
    for standby in reading.previous.get("standbys") or ():
        if find_named(listed, standby["name"]) is not None:
            continue
        try:
            unlisted = await reading.cloud.hsms.get(group_of(standby["id"]), standby["name"])
        except AzureError as error:
            reading.unread.add(path_of(standby["id"]))
            text = f"the standby {standby['name']} can't be read"
            note_failure(reading.notes, text, standby["id"], error)
            continue
        if unlisted is not None:
            hsms.append(unlisted)
    return standby_entries(hsm.name, hsms)


async def _read_role_assignments(
    data: HsmData, keys: Iterable[KeyVersion], notes: Notes
) -> tuple[Sequence[RoleAssignment], bool]:
    """Return the HSM's role assignments, and whether those of single keys are among them.

    If only those of single keys can't be read, that is noted. Otherwise the error is raised.
    """
    try:
        return await data.role_assignments(*sorted({key.name for key in keys})), True
    except AzureError as error:
        hsm_roles = await data.role_assignments()
        note_failure(notes, "no role assignments of single keys", "key_roles", error)
        return hsm_roles, False


def _container_member(url: str, *, is_listed: bool) -> Inventory:
    """Return the inventory's record of the backup container; empty if there is no `url`."""
    return {BACKUP_CONTAINER: {"url": url.rstrip("/"), "listed": is_listed}} if url else {}


async def _list_backups(
    cloud: Cloud, hsm_name: str, container_url: str, notes: Notes, *, may_be_lost: bool = False
) -> list[BackupEntry] | None:
    """Return entries for the HSM's newest backups in the container; empty without a container.

    If the storage account's firewall blocks this machine, or an account that `may_be_lost` doesn't
    respond, note that and return None. Any other error is raised.
    """
    if not container_url:
        return []
    target = StorageTarget(container_url.rstrip("/"))
    try:
        listed = await cloud.storage.list_folders(target, folder_prefix(hsm_name))
    except AzureError as error:
        if may_be_lost and error.transient:
            note_failure(notes, "the backups were not listed", target.container_url, error)
            return None
        if not await is_blocked_by_firewall(cloud, container_url, error):
            raise
        text = (
            f"the backups in {target.container_url} were not listed: the storage account's firewall"
            " refuses this machine. Only backups that drengine has taken are recorded"
        )
        notes[text] = f"{target.container_url} firewall"
        return None
    folders = sorted((folder for folder in listed if is_folder_of(hsm_name, folder)), key=str.lower)
    newest = folders[-_BACKUPS_LISTED:]
    listings = await gather(*(cloud.storage.list_blobs(target, f"{folder}/") for folder in newest))
    entries = [
        {
            "folder": folder,
            "container": target.container_url,
            "contents": contents_digest(blobs),
            **listing_facts(blobs),
            **archive_facts(blobs),
        }
        for folder, blobs in zip(newest, listings, strict=True)
    ]
    return cast("list[BackupEntry]", entries)


async def _make_canaries(
    reading: _InventoryReads,
    data: HsmData,
    keys: Iterable[KeyVersion],
    entropy: Callable[[int], bytes],
    now_ms: int,
) -> list[CanaryEntry]:
    """Create a canary for each key that allows one.

    If the HSM refuses a key, that is noted, and its previous canary is kept. An error from the
    network or throttling is raised.
    """

    async def try_make(key: KeyVersion) -> CanaryEntry | None:
        try:
            return await make_canary(data, key, entropy, now_ms)
        except AzureError as error:
            if affects_everything(error):
                raise
            path = path_of("canaries", key.name, key.version)
            note_failure(reading.notes, f"no canary for {key.name}/{key.version}", path, error)
            reading.unread.add(path)
            return None

    attempts = await each(try_make, keys, at_once=_AT_ONCE)
    canaries = [canary for canary in attempts if canary is not None]
    return sorted(canaries, key=lambda canary: (str(canary["name"]), str(canary["version"])))


def _require_own_instances(search: KeyUsers, where: CloudIdentity) -> None:
    """Refuse a first inventory that lacks the HSM's instances in the session's own subscription.

    Anything else that can't be read is a gap: another team's resource never stops an inventory.

    Raises:
        AzureError: another attempt, or a permission there, would give a complete inventory.
    """
    needed = []
    if where.subscription.lower() in search.unlisted:
        needed.append(instances_path(where.subscription))
    for instance in search.listed:
        is_own = part_of_id(instance.id, "subscriptions").lower() == where.subscription.lower()
        if is_own and is_on_host(instance.key_id, search.host):
            needed.append(instance.id.lower())
    for resource in needed:
        error = search.errors.get(resource)
        if error and (affects_everything(error) or isinstance(error, NotAuthorized)):
            raise error


async def _read_consumers(
    reading: _InventoryReads, search: KeyUsers, skipped: Sequence[str]
) -> Inventory:
    """Return the inventory's members for instances, failover groups and other consumers.

    The databases and failover groups are read here. `gaps` lists what may hide a consumer,
    including the `skipped` instances.
    """
    consumers, instances, groups = await gather(
        each(lambda user: _read_consumer(reading, user), search.consumers, at_once=_AT_ONCE),
        each(lambda user: _read_instance(reading, user), search.instances, at_once=_AT_ONCE),
        _read_failover_groups(reading, [user.instance for user in search.instances]),
    )
    instances += [_stopped_instance(reading, stopped) for stopped in search.stopped]
    written_off = {f"the instance {name} is written off": f"{name} written_off" for name in skipped}
    gaps = sorted({*_distinct_gaps(search), *reading.gaps, *written_off})
    known_subjects = search.gap_subjects | reading.gaps | written_off
    subjects = {gap: known_subjects[gap] for gap in gaps if known_subjects.get(gap)}
    members: Inventory = {
        "instances": sorted(instances, key=lambda doc: str(doc["id"])),
        "failover_groups": groups,
        "consumers": consumers,
        "subscriptions": list(search.subscriptions),
        "gaps": gaps,
    }
    if subjects:
        members[GAP_SUBJECTS] = subjects
    if gaps:
        members[PRINCIPAL_GAPS] = search.principal_gaps
        members["gap_causes"] = store_causes(gaps)
    errors = search.errors.items()
    passing = {path: error for path, error in errors if why_failed(error) is Failure.PASSING}
    if passing:
        members["passing_gaps"] = list(describe_gaps(passing))
    if search.without_use:
        members["roles_without_key_use"] = sorted(search.without_use)
    return members


async def _read_consumer(reading: _InventoryReads, consumer: Consumer) -> ConsumerEntry:
    """Return a consumer's inventory entry; that of a SQL server has its databases, if readable."""
    entry = consumer_entry(consumer)
    if consumer.type != SQL_SERVER or path_of(consumer.id) in reading.unread:
        return entry
    try:
        databases = await reading.cloud.consumers.databases(consumer.id)
    except AzureError as error:
        path = path_of(consumer.id, "databases")
        reading.gaps[gap_text(error)] = gap_subject(path, error)
        reading.unread.add(path)
        return entry
    entry["databases"] = [
        {
            "name": database.name,
            "status": database.status,
            "tags": database.tags,
            "created": database.created,
        }
        for database in sorted(databases, key=lambda database: database.name)
        if not database.has_own_key
    ]
    return entry


def _distinct_gaps(search: KeyUsers) -> set[str]:
    """Return the texts that say what a search could not check, without repeating a cause.

    A resource is left out if a list of its whole subscription failed with the same error.
    """
    list_causes = set()
    cause_by_gap = {}
    for path, error in search.errors.items():
        cause = (part_of_id(path, "subscriptions"), error.status, error.service_code)
        if part_of_id(path, "resourceGroups"):
            cause_by_gap[gap_text(error)] = cause
        elif path.startswith("/subscriptions/"):
            list_causes.add(cause)
    return {gap for gap in search.gaps if cause_by_gap.get(gap) not in list_causes}


def _unread_users(reading: _InventoryReads, search: KeyUsers) -> Iterator[str]:
    """Yield the lower-case ids of the previous inventory's consumers whose state is now unknown.

    The search could not read them, and did not show that they no longer use the HSM.
    """
    failed = search.errors.keys() - {"/subscriptions"}
    searched = {subscription.lower() for subscription in search.subscriptions}
    current = {path_of(consumer.id): consumer for consumer in search.consumers}
    for instance in reading.previous.get("instances") or ():
        if path_of(instance["id"]) in failed:
            yield path_of(instance["id"])
    for consumer in reading.previous.get("consumers") or ():
        path = path_of(consumer["id"])
        if consumer["type"] in LISTED:  # it takes several reads, so it can be read in part
            is_unread = path in failed
        elif path in current and current[path] != as_consumer(consumer):
            is_unread = False  # one read shows all of it, and this is not the old record
        else:  # only a search shows it; an encryption scope is read through its account
            is_searched = part_of_id(path, "subscriptions") in searched
            is_unread = not is_searched or any(f"{path}/".startswith(f"{key}/") for key in failed)
        if is_unread:
            yield path


async def _find_stranded(
    reading: _InventoryReads,
    where: CloudIdentity,
    hsm: HsmResource,
    search: KeyUsers,
    skipped: Sequence[str],
) -> set[str]:
    """Return the lower-case ids of the recorded consumers that may still use a predecessor.

    The previous inventory has them, but the search for this HSM doesn't. So each HSM that this one
    has replaced is searched for them. One that can't be read there is included.
    """
    recorded_consumers = (
        *(reading.previous.get("instances") or ()),
        *(reading.previous.get("consumers") or ()),
    )
    found_ids = {path_of(consumer.id) for consumer in search.consumers}
    found_ids |= {path_of(running.instance.id) for running in search.instances}
    found_ids |= {path_of(stopped.instance.id) for stopped in search.stopped}
    missing = {path_of(user["id"]) for user in recorded_consumers} - found_ids - reading.unread
    stranded: set[str] = set()
    for name in _list_predecessors(hsm, reading.previous):
        if missing <= stranded:
            break
        on_predecessor = await find_users(
            reading.cloud, where, name, inventory=reading.previous, skipped=skipped
        )
        consumers = await list_stranded(reading.cloud, on_predecessor)
        stranded.update(path_of(consumer.id) for consumer in consumers)
        stranded.update(_unread_users(reading, on_predecessor))
    return missing & stranded


def _list_predecessors(hsm: HsmResource, previous: Inventory) -> list[str]:
    """Return the HSMs that this one has replaced.

    After a recovery, `previous` is the inventory of the last predecessor.
    """
    standby = standby_of(hsm)
    if standby and standby.state != StandbyState.TAKEN_OVER:
        return []  # it has its primary as predecessor, and has replaced nothing
    lineage = lineage_of(previous) | lineage_of_tags(hsm.name, hsm.tags)
    recorded_name = str((previous.get("hsm") or {}).get("name") or hsm.name)
    names = dict.fromkeys((*lineage.names(hsm.name), *lineage.names(recorded_name)))
    return [name for name in names if name != hsm.name.lower()]


async def _read_instance(reading: _InventoryReads, user: InstanceWithKeys) -> InstanceEntry:
    """Return an instance's inventory entry, after reading its databases.

    If they can't be read, the entry has none, and `reading` notes the failure.
    """
    try:
        databases = await _read_databases(reading, user.instance)
    except AzureError as error:
        path = path_of(user.instance.id, "databases")
        reading.gaps[gap_text(error)] = gap_subject(path, error)
        reading.unread.add(path)
        databases = []
    return {
        **instance_entry(user.instance),
        "keys": [cast("InstanceKeyEntry", key.to_json()) for key in user.rows],
        "protector": cast("ProtectorEntry", user.protector.to_json()),
        "databases": databases,
    }


def _stopped_instance(reading: _InventoryReads, stopped: StoppedInstance) -> InstanceEntry:
    """Return a stopped instance's inventory entry, which has no keys and databases.

    Both are marked as unreadable, so that `keep_known` takes them from the previous inventory.
    """
    instance = stopped.instance
    reading.unread.update((path_of(instance.id, "keys"), path_of(instance.id, "databases")))
    protector = Protector("", "AzureKeyVault", stopped.protector_uri, "", auto_rotation=False)
    return {
        **instance_entry(instance),
        "keys": [],
        "protector": cast("ProtectorEntry", protector.to_json()),
        "databases": [],
    }


async def _read_databases(reading: _InventoryReads, instance: Instance) -> list[DatabaseEntry]:
    """Return an entry for each database of an instance, with its retention and its canary row.

    Either is None if it can't be read. Only an unread retention is noted: canary rows exist only in
    the lab, for drills, so nothing that is reported may depend on them.

    Raises:
        AzureError: the databases can't be listed.
    """
    cloud = reading.cloud
    entries: list[DatabaseEntry] = []
    databases = await cloud.sql.databases(instance.id)
    if refusal := find_refusal(databases):
        consequence = f"inaccessible databases of {instance.name} may be missing"
        note_failure(reading.notes, consequence, path_of(instance.id, "inaccessible"), refusal)
    policies = await read_retention(cloud, instance, databases, reading.notes)
    for database, retention in zip(databases, policies, strict=True):
        canary = None
        if reading.reads_rows and is_online(database.status):
            with suppress(AzureError):
                canary = await cloud.rows.canary(instance.fqdn, database.name)
        entry = cast("DatabaseEntry", database.to_json())
        entries.append({**entry, "canary": canary, "retention": retention})
    return entries


def _group_and_region(resource_id: str, location: str) -> tuple[str, str]:
    """Return the resource group and region by which Azure lists failover groups."""
    return group_of(resource_id).lower(), region_key(location)


async def _read_failover_groups(
    reading: _InventoryReads, instances: Sequence[Instance]
) -> list[FailoverGroupEntry]:
    """Return the failover groups in the resource groups and regions of these instances.

    A failed list is added to `reading.gaps`. A group of the previous inventory that isn't listed,
    but may still exist, is added to `reading.unread`, so that its entry is kept.
    """
    places = {_group_and_region(instance.id, instance.location): instance for instance in instances}
    unread_places = {
        _group_and_region(instance["id"], instance["location"])
        for instance in (reading.previous.get("instances") or ())
        if path_of(instance["id"]) in reading.unread
    } - places.keys()
    groups: dict[str, FailoverGroupEntry] = {}

    async def list_groups(place: tuple[str, str]) -> None:
        try:
            listed = await reading.cloud.sql.failover_groups([places[place]])
        except AzureError as error:
            reading.gaps[gap_text(error)] = gap_subject(path_of(*place, "failover_groups"), error)
            unread_places.add(place)
        else:
            groups.update(
                (path_of(group.id), cast("FailoverGroupEntry", group.to_json())) for group in listed
            )

    await each(list_groups, list(places))
    for group in reading.previous.get("failover_groups") or ():
        path = path_of(group["id"])
        place = _group_and_region(group["id"], group["location"])
        if path in groups:
            continue
        if place in unread_places or (place in places and await _may_exist(reading, group["id"])):
            reading.unread.add(path)
    return sorted(groups.values(), key=lambda group: str(group["id"]))


async def _may_exist(reading: _InventoryReads, group_id: str) -> bool:
    """Whether a failover group exists, although its list lacks it: lists can be filtered.

    The group is read by its id. If that fails, the result is true, and `reading.gaps` says why.
    """
    if not _GROUP_ID.fullmatch(group_id):
        return False
    try:
        return await reading.cloud.resources.get(group_id) is not None
    except AzureError as error:
        reading.gaps[gap_text(error)] = gap_subject(path_of(group_id), error)
        return True
