"""Plan the retirement of key versions, and read what still uses them."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import urlsplit

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.key_use.instances import short_name
from drengine.actions.key_use.key_users import find_users, instances_path, users_of, with_roles_of
from drengine.actions.key_use.users_of_lost_keys import (
    RetiringVersions,
    consumers_of,
    describe_stranded,
    find_hidden_partners,
    find_on_lost_predecessors,
    instances_needing,
)
from drengine.actions.keys.outages import (
    UNRELATED,
    find_inaccessible,
    find_outages_of_other_keys,
    find_unrelated_outages,
    recorded_outages,
    were_all_enabled,
)
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.shapes.key_facts import KeyGaps, VersionsToRetire
from drengine.actions.shapes.retiring import (
    KeyLink,
    PlannedRetirement,
    RetiringOnStandby,
    RetiringVersion,
)
from drengine.common.addresses import NamedKeyStore
from drengine.common.azure_ids import part_of_id
from drengine.common.errors import AzureError, InputError
from drengine.common.gather import each, gather
from drengine.common.text import decode_output
from drengine.common.times import utc_seconds
from drengine.estate.azure_resources import (
    SQL_KEY_BITS,
    Consumer,
    HsmResource,
    KeyVersion,
    find_named,
)
from drengine.estate.consumers.database_status import is_inaccessible
from drengine.estate.consumers.key_users import KeyUsers, gap_text, key_and_version
from drengine.estate.consumers.kinds import SQL_SERVER
from drengine.estate.differences.keys import public_digest, why_unusable
from drengine.estate.hsm.key_properties import (
    KeyProperties,
    KeyReplacement,
    is_unfit_for,
    properties_of,
)
from drengine.estate.hsm.lineage import LINEAGE, Lineage, lineage_of
from drengine.estate.hsm.standby import StandbyState, recorded_standbys, standby_of, standbys_for
from drengine.estate.request_failures import Failure, why_failed
from drengine.runbook.types.catalogue import Needs, Parameter

ALL: Final = "all"
"""In place of versions: the whole key."""

_THUMBPRINT: Final = re.compile(r"(?:0x)?([0-9A-F]{40})", re.IGNORECASE)
_HEX: Final = re.compile(r"[0-9A-F]{1,40}", re.IGNORECASE)
_ROW_BEGINS: Final = re.compile(r"[\w-]+(?:\.[\w-]+)*/")
_ROW_ENDS: Final = re.compile(rf"/.+\|({_THUMBPRINT.pattern})?$", re.IGNORECASE)
_PADDING: Final = ' \t",;'
"""What spreadsheets and sqlcmd put around a value."""


async def discover_retiring(ctx: StepContext) -> PlannedRetirement:
    """Find the versions of a key to retire, and the instances that have them linked.

    Raises:
        InputError: the HSM has no such key, the key has no such version, or the plan would delete a
            key of which some versions stay.
    """
    hsm = NamedKeyStore(str(ctx.values["hsm"]), ctx.where.hsm_suffix)
    key = str(ctx.values["key"])
    data = ctx.cloud.hsm(hsm.uri)
    existing = await data.versions(key)
    if not existing:
        names = ", ".join((await data.key_names())[:20]) or "none"
        raise InputError(
            f"{hsm.name} has no key {key}; nothing was sent", hint=f"It has these: {names}"
        )
    # People paste whole key identifiers, too.
    requested = [
        str(version).strip().rstrip("/").rpartition("/")[2].lower()
        for version in ctx.values["versions"]
    ]
    if requested == [ALL]:
        chosen = list(existing)
        whole = not ctx.values.get("replaced")  # a key that gets a new version stays in use
    else:
        chosen = _choose_versions(key, existing, requested)
        whole = False
    if ctx.values.get("delete") and not whole:
        raise InputError(
            f"deleting {key}: Azure deletes a key with all its versions, and some of them stay;"
            " nothing was sent",
            hint=f"Plan without 'delete', or with versions={ALL} for a key that is not compromised",
        )

    versions = frozenset(version.version for version in chosen)
    newest = RetiringVersions.newest_of(existing)
    retiring = RetiringVersions(hsm, chosen[0].name, whole, versions, newest)
    users = await users_of(ctx, hsm, roles=False)
    rows = _linked_rows(retiring, users)
    standbys, unknown_standbys = await _find_standbys(ctx, retiring, users)
    # Only a plan can read the journals, and the guards need the predecessors.
    lineage = Lineage(ctx.past_lineage(hsm.name).successions)

    newest_key = next(version for version in existing if version.version == newest)
    newest_properties = await read_properties(ctx, retiring, newest_key)
    planned_versions: list[RetiringVersion] = [
        {"version": version.version, "enabled": version.enabled, "created": version.created}
        for version in chosen
    ]
    plan: PlannedRetirement = {
        "hsm": hsm.name,
        "key": retiring.key,
        "whole": whole,
        "newest": newest,
        "validity_seconds": newest_key.validity_seconds,
        "operations": newest_properties["operations"],
        "versions": planned_versions,
        "rows": rows,
        "instances": [running.instance.id for running in users.instances],
        "linked": sorted({short_name(row["instance"]) for row in rows}),
        "standbys": await _discover_standbys(ctx, retiring, standbys),
    }
    if unknown_standbys:
        plan["unknown_standbys"] = unknown_standbys
    if lineage.successions:
        plan[LINEAGE] = lineage.to_json()
    if ctx.values.get("replaced"):
        plan["replacement"] = await _plan_replacement(
            ctx, retiring, existing, users, newest_properties
        )
        if were_all_enabled(plan):
            with suppress(AzureError):  # the guards read them again, and report the error
                plan[UNRELATED] = await find_outages_of_other_keys(
                    ctx, retiring, rows, plan["instances"]
                )
    return plan


def choose_new_version(
    versions: Sequence[KeyVersion], retiring: RetiringVersions, now_ms: int
) -> KeyVersion | None:
    """Return the key's newest usable version, which replaces the retiring ones.

    The result is None if no version is usable, or if the newest usable one is itself being retired.
    """
    usable = [key for key in versions if not why_unusable(key, now_ms)]
    newest = max(reversed(usable), key=lambda key: key.created or 0, default=None)
    if newest is None or newest.version in retiring.versions:
        return None
    return newest


async def read_properties(
    ctx: StepContext, retiring: RetiringVersions, listed: KeyVersion
) -> KeyProperties:
    """Read the properties of a listed version. An error leaves them unknown, and stops nothing."""
    try:
        key = await ctx.cloud.hsm(retiring.hsm.uri).version(retiring.key, listed.version)
    except AzureError:
        key = None
    return properties_of(key or listed)


async def _plan_replacement(
    ctx: StepContext,
    retiring: RetiringVersions,
    existing: Sequence[KeyVersion],
    users: KeyUsers,
    newest: KeyProperties,
) -> KeyReplacement:
    """Return the version that replaces the retiring ones, and those of them that are in use.

    Unless it exists already, it will be like the newest version, but no smaller than one in use.
    If their consumers couldn't use such a version, it will be like the one in use.
    """
    sql_uris = [running.protector.uri for running in users.instances]
    other_uris: list[str] = []
    for consumer in users.consumers:
        uris = sql_uris if consumer.type == SQL_SERVER else other_uris
        uris.append(consumer.used_uri or consumer.key_uri)
    of_sql = _versions_in_use(retiring, existing, sql_uris)
    of_others = _versions_in_use(retiring, existing, other_uris)
    in_use = [*of_sql, *(key for key in of_others if key not in of_sql)]
    old = await each(lambda key: read_properties(ctx, retiring, key), in_use)
    if chosen := choose_new_version(existing, retiring, ctx.now_ms):
        new = await read_properties(ctx, retiring, chosen)
        return {"new": new, "old": old, "existing_version": chosen.version}
    new = newest.copy()
    if old and is_unfit_for(newest, old[0]):
        new = old[0].copy()
        new["exportable"] = newest["exportable"]
    new["name"] = f"{retiring.key} (a new version)"
    if new["bits"] or not new["kind"]:  # it is an RSA key, or may be one
        needed_bits = max((key["bits"] for key in old), default=0)
        if of_sql:  # another consumer's version can be larger than SQL accepts
            needed_bits = min(needed_bits, max(SQL_KEY_BITS))
        new["bits"] = max(new["bits"], needed_bits)
    return {"new": new, "old": old}


def _versions_in_use(
    retiring: RetiringVersions, existing: Sequence[KeyVersion], uris: Iterable[str]
) -> list[KeyVersion]:
    """Return the retiring versions that consumers with these key URIs use."""
    used = {key_and_version(uri)[1] or retiring.newest for uri in uris if retiring.protects(uri)}
    return [key for key in existing if key.version in used]


def _choose_versions(
    key: str, existing: Sequence[KeyVersion], requested: Sequence[str]
) -> list[KeyVersion]:
    """Return the requested versions of a key, in the HSM's order.

    Raises:
        InputError: no version was requested, or the key lacks one of them.
    """
    unknown = sorted(set(requested) - {version.version for version in existing})
    if requested and not unknown:
        return [version for version in existing if version.version in requested]
    choices = "; ".join(
        f"{version.version} of {utc_seconds((version.created or 0) * 1000)}"
        f"{'' if version.enabled else ', disabled'}"
        for version in existing
    )
    raise InputError(
        f"the key {key} has no version {', '.join(unknown) or 'without a name'}; nothing was sent",
        hint=f"Name one of these, or '{ALL}' for the whole key: {choices}",
    )


def _linked_rows(retiring: RetiringVersions, users: KeyUsers) -> list[KeyLink]:
    """Return the key rows through which instances have the retiring versions linked."""
    return [
        {
            "instance": running.instance.id,
            "name": row.name,
            "uri": row.uri,
            "thumbprint": row.thumbprint.upper(),
        }
        for running in users.instances
        for row in running.rows
        if retiring.has(row.uri)
    ]


async def _find_standbys(
    ctx: StepContext, retiring: RetiringVersions, users: KeyUsers
) -> tuple[Sequence[HsmResource], dict[str, str]]:
    """Return the HSM's standbys, and name -> error for unreadable HSMs that may be standbys.

    Azure may not list a standby for this principal. It is then found by its name, from the
    inventory or from the keys that the instances have linked.
    """
    uris = [row.uri for running in users.instances for row in running.rows]
    hosts = {urlsplit(uri).hostname or "" for uri in uris if not retiring.hsm.holds(uri)}
    names = {host.partition(".")[0] for host in hosts if host.endswith(ctx.where.hsm_suffix)}
    names |= recorded_standbys(inventory_if_any(ctx)).keys()
    unreadable: dict[str, str] = {}
    try:
        await ctx.cloud.hsms.locate(sorted(names), standbys_of=retiring.hsm.name)
    except AzureError as error:  # this must not keep a compromised key enabled
        unreadable["an HSM in another subscription"] = gap_text(error)
    listing = await ctx.cloud.hsms.listing()
    for gap in listing.gaps.values():
        unreadable["an HSM that only a list would show"] = gap_text(gap)
    hsms = listing.entries
    for name in sorted(names):
        if find_named(hsms, name) is not None:
            continue
        trace = await find_hsm(ctx, name)
        if trace.live:
            hsms.append(trace.live)
        elif trace.why_unknown:
            unreadable[name] = trace.why_unknown
    return standbys_for(retiring.hsm.name, hsms), unreadable


async def _discover_standbys(
    ctx: StepContext, retiring: RetiringVersions, standbys: Sequence[HsmResource]
) -> list[RetiringOnStandby]:
    """Describe each standby HSM and, for a compromised key, what is retired on it.

    `in_use` means that the standby isn't tagged as ready, as after a takeover. `versions` and their
    links (`rows`) are empty for such a standby, and unless the key is compromised (`replaced`).
    """

    async def of_standby(hsm: HsmResource) -> RetiringOnStandby:
        tags = standby_of(hsm)
        in_use = tags is None or tags.state != StandbyState.READY
        standby: RetiringOnStandby = {
            "name": hsm.name,
            "resource_group": hsm.resource_group,
            "in_use": in_use,
            "versions": [],
            "newest": "",
            "rows": [],
        }
        if in_use or not ctx.values.get("replaced"):
            return standby
        on_standby = await _find_same_material(
            ctx, retiring, NamedKeyStore(hsm.name, ctx.where.hsm_suffix)
        )
        rows = _linked_rows(on_standby, await find_users(ctx.cloud, ctx.where, hsm.name))
        return {
            **standby,
            "versions": sorted(on_standby.versions),
            "newest": on_standby.newest,
            "rows": rows,
        }

    return await each(of_standby, standbys)


async def _find_same_material(
    ctx: StepContext, retiring: RetiringVersions, standby: NamedKeyStore
) -> RetiringVersions:
    """Return the versions to retire on a standby: those with the retired key material.

    These are the same version ids, which a restore keeps, and any other version of the key there
    with the same public key. If the standby can't be read, only the same ids are returned.
    """

    async def digests(hsm: NamedKeyStore, versions: Iterable[str]) -> dict[str, str]:
        data = ctx.cloud.hsm(hsm.uri)
        keys = await each(lambda version: data.version(retiring.key, version), versions)
        return {key.version: public_digest(key) for key in keys if key}

    try:
        on_standby = await ctx.cloud.hsm(standby.uri).versions(retiring.key)
        other_digests = await digests(
            standby, {key.version for key in on_standby} - retiring.versions
        )
    except AzureError:
        return replace(retiring, hsm=standby)
    retired_digests: set[str] = set()
    if other_digests:
        retired_digests = set((await digests(retiring.hsm, retiring.versions)).values()) - {""}
    same_material = {
        version for version, digest in other_digests.items() if digest in retired_digests
    }
    newest = RetiringVersions.newest_of(on_standby)
    return replace(retiring, hsm=standby, versions=retiring.versions | same_material, newest=newest)


async def find_current_users(ctx: StepContext) -> KeyUsers:
    """Search for the present consumers of the HSM that has the retiring key.

    Raises:
        AzureError: the network or throttling interrupted the search, or an instance of the plan
            can't be read. No one may accept that as an unchecked scope: the instance's protector
            and backups must be checked.
    """
    users = await users_of(ctx, RetiringVersions.of(ctx, ctx.plan["retiring"]).hsm, roles=False)
    for instance in ctx.plan["retiring"]["instances"]:
        listing_path = instances_path(part_of_id(str(instance), "subscriptions"))
        error = users.errors.get(str(instance).lower()) or users.errors.get(listing_path)
        if error is not None:
            raise error
    return users


@dataclass(frozen=True, slots=True)
class ConsumerLosses:
    """The databases and consumers that lack their key, and the scopes that could not be read.

    `unrelated` are the databases that lacked another key even before the disabling.
    """

    lost: list[str]
    unread: list[str]
    unrelated: list[str] = field(default_factory=list)


async def find_consumers_without_key(ctx: StepContext) -> ConsumerLosses:
    """Return the databases and consumers that lack their key while the versions are disabled.

    Any inaccessible database of the HSM's instances and servers counts, unless the key is
    compromised and the outage was recorded as unrelated. Other consumers count if they use a
    retiring version. The instances of the plan are read first: if they have such databases, those
    are returned without waiting for a search of the tenant. A scope that the search can't read is
    listed in `unread`, and doesn't end the watch.
    """
    retiring = RetiringVersions.of(ctx, ctx.plan["retiring"])
    planned = ctx.plan["retiring"]["instances"]
    unrelated = recorded_outages(ctx)
    on_planned = await find_inaccessible(ctx, planned, unrelated)
    if on_planned.may_need_key:
        return ConsumerLosses(on_planned.may_need_key, [])
    existing = await ctx.cloud.hsm(retiring.hsm.uri).versions(retiring.key)
    users = await find_users(ctx.cloud, ctx.where, retiring.hsm.name)
    if not retiring.whole:  # a compromised key has a new version by now
        retiring = replace(retiring, newest=RetiringVersions.newest_of(existing))
    unplanned = [
        running.instance.id
        for running in users.instances
        if running.instance.id.lower() not in map(str.lower, planned)
    ]
    with_known_key = [consumer for consumer in users.consumers if "/keys/" in consumer.key_uri]
    # A consumer whose key is unknown was cleared by its roles, before the key was disabled.
    other_consumers = consumers_of(retiring, replace(users, consumers=tuple(with_known_key)))
    on_unplanned = await find_inaccessible(ctx, unplanned, unrelated)
    on_servers = await _read_server_losses(ctx, users)
    return ConsumerLosses(
        lost=[*on_unplanned.may_need_key, *on_servers.lost, *other_consumers],
        unread=[*users.unread, *on_servers.unread],
        unrelated=[*on_planned.unrelated, *on_unplanned.unrelated],
    )


async def _read_server_losses(ctx: StepContext, users: KeyUsers) -> ConsumerLosses:
    """Return the inaccessible databases of the SQL Database servers that use the HSM.

    A server whose databases can't be listed is reported in `unread`. A transient error is raised.
    """
    unread: list[str] = []

    async def of_server(server: Consumer) -> list[str]:
        try:
            databases = await ctx.cloud.consumers.databases(server.id)
        except AzureError as error:
            if error.transient:
                raise
            # Resource Graph can show a server whose databases this role can't list.
            needs = f"; that needs the role Reader on {server.id}"
            unread.append(gap_text(error) + (needs if why_failed(error) is Failure.ROLE else ""))
            return []
        return [
            f"{server.name}/{database.name}"
            for database in databases
            if is_inaccessible(database.status)
        ]

    servers = [consumer for consumer in users.consumers if consumer.type == SQL_SERVER]
    by_server = await each(of_server, servers)
    return ConsumerLosses(sorted(name for names in by_server for name in names), sorted(unread))


async def observe_retiring(ctx: StepContext) -> VersionsToRetire:
    """Which versions does the plan retire, and where were they linked when it was made?"""
    plan = ctx.plan["retiring"]
    facts: VersionsToRetire = {
        "key": plan["key"],
        "whole": plan["whole"],
        "versions": [version["version"] for version in plan["versions"]],
        "linked": plan["linked"],
    }
    standbys = [standby["name"] for standby in plan.get("standbys") or () if standby["versions"]]
    if standbys:
        facts["standbys"] = standbys
    return facts


async def observe_new_version(ctx: StepContext) -> KeyReplacement | None:
    """Return the planned version and those that it replaces; None if the plan has none.

    The plan stays true, because the run uses no version that someone else creates later.
    """
    replacement: KeyReplacement | None = ctx.plan["retiring"].get("replacement")
    return replacement


async def observe_gaps(ctx: StepContext) -> KeyGaps:
    """Return as `gaps` the scopes that couldn't be checked, and may hide a consumer of the key.

    An approval accepts exactly these. If the plan retires no key, they are the scopes for all keys
    of the target HSM.
    """
    planned = ctx.plan.get("retiring")
    key = planned.get("key") if planned else None
    if not key:
        return {"gaps": list((await users_of(ctx, ctx.target)).gaps)}
    users = await users_of(ctx, ctx.target, keys=[key])
    partners, on_servers = await gather(
        find_hidden_partners(ctx, users, key), _read_server_losses(ctx, users)
    )
    return {"gaps": [*users.of_key(key).gaps, *partners, *on_servers.unread]}


async def observe_state(ctx: StepContext) -> dict[str, Any]:
    """Return whether each retiring version is enabled, and whether SQL would refuse a new one.

    A new version gets the size of the newest one. `unfit_bits` is that size if SQL doesn't accept
    it and an instance needs a retiring version; otherwise it is 0.
    """
    retiring = RetiringVersions.of(ctx, ctx.plan["retiring"])
    data = ctx.cloud.hsm(retiring.hsm.uri)
    existing, newest = await gather(data.versions(retiring.key), data.newest(retiring.key))
    unfit_bits = 0
    if newest is not None and newest.bits not in (0, *SQL_KEY_BITS):
        # The size matters only if an instance needs a new version as its protector.
        use = await observe_use(ctx)
        if use["protects"]:
            unfit_bits = newest.bits
    enabled = {key.version: key.enabled for key in existing if key.version in retiring.versions}
    return {"key": retiring.key, "versions": enabled, "unfit_bits": unfit_bits}


async def observe_use(ctx: StepContext) -> dict[str, Any]:
    """Find the instances and other consumers that still use the retiring versions.

    Returns:
        `newer`: if the whole key is retired, its versions that the plan lacks.
        `newest_goes`: whether the newest version is retired, although the key stays.
        `linked`: the instances that have a retiring version linked.
        `protects`: the instances that need one, as their own protector or their partner's.
        `consumers`: the other consumers that use one.
        `inaccessible`: the inaccessible databases of the HSM's instances and servers.
        `unrelated`, if any: those that are left out of it, because they lack another key.
        `stranded`, if any: consumers of the key that are still on a lost predecessor of the HSM.

    Raises:
        AzureError: the search was interrupted, or an instance of the plan can't be read.
    """
    retiring = RetiringVersions.of(ctx, ctx.plan["retiring"])
    existing, users = await gather(
        ctx.cloud.hsm(retiring.hsm.uri).versions(retiring.key), find_current_users(ctx)
    )
    retiring = replace(retiring, newest=RetiringVersions.newest_of(existing) or retiring.newest)
    users = users.with_named(ctx.signed.consumers, ctx.signed.sql_servers)
    if users.named or any("/keys/" not in consumer.key_uri for consumer in users.consumers):
        # Only its roles can show that a consumer with an unknown key doesn't use this one.
        users = await with_roles_of(ctx, retiring.hsm, users, [retiring.key])
    linked = [
        running for running in users.instances if any(retiring.has(row.uri) for row in running.rows)
    ]
    instances = [running.instance.id for running in users.instances]
    unrelated = await find_unrelated_outages(ctx, instances)
    inaccessible = await find_inaccessible(ctx, instances, unrelated)
    versions = {version.version for version in existing}
    on_predecessors = await find_on_lost_predecessors(
        ctx,
        retiring.hsm,
        users,
        [retiring.key],
        versions=versions,
        planned=lineage_of(ctx.plan["retiring"]),
    )
    # A stranded consumer's logs and backups may need any version of the key, and are checked only
    # after its switch.
    stranded = describe_stranded(ctx, retiring.hsm, on_predecessors.of_key(retiring.key).consumers)
    newer = []
    if retiring.whole:  # deleting the key would also delete the versions that the plan lacks
        newer = [key.version for key in existing if key.version not in retiring.versions]
    facts: dict[str, Any] = {
        "key": retiring.key,
        "newer": newer,
        "newest_goes": not retiring.whole and retiring.newest in retiring.versions,
        "linked": sorted(running.instance.name for running in linked),
        "protects": await instances_needing(ctx, retiring, users),
        "consumers": consumers_of(retiring, users),
        "inaccessible": inaccessible.may_need_key + (await _read_server_losses(ctx, users)).lost,
    }
    if inaccessible.unrelated:
        facts["unrelated"] = inaccessible.unrelated
    if stranded:
        facts["stranded"] = stranded
    return facts


async def observe_logs(ctx: StepContext) -> dict[str, Any]:
    """Find the transaction logs that need the key, in the submitted `sys.dm_db_log_info` output.

    A log that was written before the protector changed still needs the old one.

    Returns:
        `given`: whether a person has submitted the output. If not, only `needed` follows.
        `needed`: whether the output is required, because instances had the key linked.
        `read`, `has_thumbprints`: how many databases it covers, and whether it has any thumbprint.
        `cut`: the rows that are incomplete.
        `missing`: the instances that had the key linked, and that the output lacks.
        `against`: the databases whose log has the thumbprint of a retiring version.
    """
    plan = ctx.plan["retiring"]
    delivered = [
        outputs["sha256"]
        for outputs in ctx.outputs.values()
        if "sha256" in outputs and "size" in outputs
    ]
    retired_thumbprints = {str(row["thumbprint"]) for row in plan["rows"]}
    instances = {str(name).lower() for name in plan["linked"]}
    if not delivered:
        return {"given": False, "needed": bool(retired_thumbprints)}
    lines = decode_output(ctx.objects.get_object(str(delivered[-1]))).splitlines()
    rows = [row for row in _join_broken_rows(lines) if _ROW_BEGINS.match(row)]
    by_database = _parse_thumbprints(rows)
    covered_instances = {name.partition("/")[0] for name in by_database}
    return {
        "given": True,
        "needed": bool(retired_thumbprints),
        "read": len(by_database),
        "has_thumbprints": any(by_database.values()),
        "cut": [row for row in rows if not _ROW_ENDS.search(row)],
        "missing": sorted(instances - covered_instances),
        "against": sorted(
            name for name, thumbprints in by_database.items() if retired_thumbprints & thumbprints
        ),
    }


def _parse_thumbprints(rows: Sequence[str]) -> Mapping[str, set[str]]:
    """Return `instance/database` -> its thumbprints, from rows `HOST/DATABASE|THUMBPRINT`.

    The instance is the host's first label, in lower case. A row without a valid thumbprint adds its
    database, but no thumbprint.
    """
    by_database: dict[str, set[str]] = {}
    for row in rows:
        host_and_database, _, thumbprint = row.rpartition("|")
        host, _, database = host_and_database.partition("/")
        thumbprints = by_database.setdefault(f"{host.partition('.')[0].lower()}/{database}", set())
        if match := _THUMBPRINT.fullmatch(thumbprint):
            thumbprints.add(match[1].upper())
    return by_database


def _join_broken_rows(lines: Sequence[str]) -> Iterator[str]:
    """Yield the rows of the output, put together again: sqlcmd breaks lines after 80 characters."""
    row = ""
    for line in lines:
        part = line.strip(_PADDING)
        if _ROW_BEGINS.match(part):
            yield row
            row = part
        elif "|" not in row or _HEX.fullmatch(part):
            row += part
    yield row


FACTS: Final = (
    FactSpec("retiring", observe_retiring, needs=Needs(("key.retiring",))),
    FactSpec(
        "key-gaps", observe_gaps, needs=Needs(("target_hsm",)), reads=("inventory", "key.retiring")
    ),
    FactSpec("new-version", observe_new_version, needs=Needs(("key.retiring",))),
    FactSpec(
        "key-use",
        observe_use,
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("compromised", "inventory"),
    ),
    FactSpec(
        "key-versions",
        observe_state,
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("compromised", "inventory"),
    ),
    FactSpec("old-logs", observe_logs, needs=Needs(("key.retiring",))),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "key.retiring",
        discover_retiring,
        (
            Parameter("hsm", "the HSM that has the key", type="string"),
            Parameter("key", "its name", type="string"),
            Parameter("versions", "those that go, or `all`", type="string_list"),
            Parameter(
                "replaced", "whether the key gets a new version first", required=False, type="bool"
            ),
            Parameter(
                "delete", "whether the key is deleted at the end", required=False, type="bool"
            ),
        ),
    ),
)
