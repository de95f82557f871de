"""Plan the retirement of key versions, and read what still uses them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final
from urllib.parse import urlsplit

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.key_use.instances import short_name
from drengine.actions.key_use.key_users import find_users, instances_path, users_of, with_roles_of
from drengine.actions.key_use.losing import (
    Retiring,
    consumers_of,
    find_hidden_partners,
    instances_needing,
)
from drengine.actions.key_use.stranded import describe_stranded, find_on_lost_predecessors
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any, public_digest
from drengine.errors import AzureError, InputError
from drengine.model.addresses import NamedHsm
from drengine.model.catalogue import Needs, Parameter
from drengine.model.cloud import (
    SQL_KEY_BITS,
    Consumer,
    HsmResource,
    find_named,
)
from drengine.model.consumers import SQL_SERVER
from drengine.model.gather import each, gather
from drengine.model.ids import part_of_id
from drengine.model.key_users import KeyUsers, gap_text
from drengine.model.lineage import LINEAGE, Lineage, lineage_of
from drengine.model.standby import StandbyState, recorded_standbys, standby_of, standbys_for
from drengine.model.times import utc_seconds
from drengine.text import decode_output

ALL: Final = "all"
"""In place of versions: the whole key."""

_THUMBPRINT: Final = re.compile(r"(?:0x)?([0-9A-F]{40})", re.IGNORECASE)
_HEX: Final = re.compile(r"[0-9A-F]{1,40}", re.IGNORECASE)
_ROW_BEGINS: Final = re.compile(r"[\w-]+(?:\.[\w-]+)*/")
_ROW_ENDS: Final = re.compile(rf"/.+\|({_THUMBPRINT.pattern})?$", re.IGNORECASE)
_AROUND: Final = ' \t",;'
"""What spreadsheets and sqlcmd put around a value."""


async def discover_retiring(ctx: StepContext) -> dict[str, Any]:
    """Find the versions of a key that are to go, and the instances that have them linked.

    Raises:
        InputError: the HSM has no such key, or the key no such version.
    """
    hsm = NamedHsm(str(ctx.values["hsm"]), ctx.where.hsm_suffix)
    key, data = str(ctx.values["key"]), ctx.cloud.hsm(hsm.uri)
    there = await data.versions(key)
    if not there:
        names = ", ".join((await data.key_names())[:20]) or "none"
        raise InputError(
            f"{hsm.name} has no key {key}; nothing was sent", hint=f"It has these: {names}"
        )
    # people paste identifiers, too
    asked = [str(one).strip().rstrip("/").rpartition("/")[2] for one in ctx.values["versions"]]
    every = [one.lower() for one in asked] == [ALL]
    wrong = [] if every else sorted({one.lower() for one in asked} - {v.version for v in there})
    if wrong or not asked:
        known = "; ".join(
            f"{one.version} of {utc_seconds((one.created or 0) * 1000)}"
            f"{'' if one.enabled else ', disabled'}"
            for one in there
        )
        raise InputError(
            f"the key {key} has no version {', '.join(wrong) or 'without a name'}; nothing was"
            " sent",
            hint=f"Name one of these, or '{ALL}' for the whole key: {known}",
        )
    chosen = [one for one in there if every or one.version in {each.lower() for each in asked}]
    # what gets a new version stays in use
    whole = every and not ctx.values.get("replaced")
    if ctx.values.get("delete") and not whole:
        raise InputError(
            f"deleting {key}: Azure deletes a key with all its versions, and some of them stay;"
            " nothing was sent",
            hint=f"Plan without 'delete', or with versions={ALL} for a key that is not compromised",
        )
    versions = frozenset(one.version for one in chosen)
    newest = Retiring.newest_of(there)
    going = Retiring(hsm, chosen[0].name, whole, versions, newest)
    users = await users_of(ctx, hsm, roles=False)
    rows = _rows_of(going, users)
    standbys, unknown_standbys = await _find_standbys(ctx, going, users)
    # Only a plan can read the journals, and the guards need the predecessors.
    lineage = Lineage(ctx.past_lineage(hsm.name).successions)
    return {
        "hsm": hsm.name,
        "key": going.key,
        "whole": whole,
        "newest": newest,
        "validity_seconds": next(old.validity_seconds for old in there if old.version == newest),
        "versions": [
            {"version": one.version, "enabled": one.enabled, "created": one.created}
            for one in chosen
        ],
        "rows": rows,
        "instances": [seen.instance.id for seen in users.instances],
        "linked": sorted({short_name(row["instance"]) for row in rows}),
        "standbys": await _discover_standbys(ctx, going, standbys),
        **({"unknown_standbys": unknown_standbys} if unknown_standbys else {}),
        **({LINEAGE: lineage.to_json()} if lineage.successions else {}),
    }


def _rows_of(going: Retiring, users: KeyUsers) -> list[dict[str, str]]:
    return [
        {
            "instance": seen.instance.id,
            "name": row.name,
            "uri": row.uri,
            "thumbprint": row.thumbprint.upper(),
        }
        for seen in users.instances
        for row in seen.rows
        if going.has(row.uri)
    ]


async def _find_standbys(
    ctx: StepContext, going: Retiring, users: KeyUsers
) -> tuple[Sequence[HsmResource], dict[str, str]]:
    """Return the HSM's standbys, and by name why others that may be one can't be read.

    The inventory names standbys, and their keys are linked to the instances. That is how one is
    found that Azure doesn't list for this principal.
    """
    uris = [row.uri for seen in users.instances for row in seen.rows]
    hosts = {urlsplit(uri).hostname or "" for uri in uris if not going.hsm.holds(uri)}
    names = {host.partition(".")[0] for host in hosts if host.endswith(ctx.where.hsm_suffix)}
    names |= recorded_standbys(inventory_if_any(ctx)).keys()
    unknown: dict[str, str] = {}
    try:
        await ctx.cloud.hsms.locate(sorted(names), standbys_of=going.hsm.name)
    except AzureError as error:  # this must not keep a compromised key enabled
        unknown["an HSM in another subscription"] = gap_text(error)
    hsms = list(await ctx.cloud.hsms.all())
    for name in sorted(names):
        if find_named(hsms, name) is not None:
            continue
        trace = await find_hsm(ctx, name)
        if trace.live:
            hsms.append(trace.live)
        elif trace.why_unknown:
            unknown[name] = trace.why_unknown
    return standbys_for(going.hsm.name, hsms), unknown


async def _discover_standbys(
    ctx: StepContext, going: Retiring, standbys: Sequence[HsmResource]
) -> list[dict[str, Any]]:
    """Describe each standby and, for a compromised key, what is retired on it."""

    async def of_standby(hsm: HsmResource) -> dict[str, Any]:
        tags = standby_of(hsm)
        in_use = tags is None or tags.state != StandbyState.READY
        found = {"name": hsm.name, "resource_group": hsm.resource_group, "in_use": in_use}
        if in_use or not ctx.values.get("replaced"):
            return {**found, "versions": [], "newest": "", "rows": []}
        copy = await _same_material(ctx, going, NamedHsm(hsm.name, ctx.where.hsm_suffix))
        rows = _rows_of(copy, await find_users(ctx.cloud, ctx.where, hsm.name))
        return {**found, "versions": sorted(copy.versions), "newest": copy.newest, "rows": rows}

    return await each(of_standby, standbys)


async def _same_material(ctx: StepContext, going: Retiring, standby: NamedHsm) -> Retiring:
    """Return the versions on a standby that have the key material of the retired ones.

    A restore keeps version ids, so these count even if the standby can't be read.
    """

    async def digests(hsm: NamedHsm, versions: Iterable[str]) -> dict[str, str]:
        data = ctx.cloud.hsm(hsm.uri)
        found = await each(lambda version: data.version(going.key, version), versions)
        return {one.version: public_digest(one) for one in found if one}

    try:
        there = await ctx.cloud.hsm(standby.uri).versions(going.key)
        others = await digests(standby, {one.version for one in there} - going.versions)
    except AzureError:
        return replace(going, hsm=standby)
    retired = set((await digests(going.hsm, going.versions)).values()) - {""} if others else set()
    same = {version for version, digest in others.items() if digest in retired}
    newest = Retiring.newest_of(there)
    return replace(going, hsm=standby, versions=going.versions | same, newest=newest)


async def planned_users(ctx: StepContext) -> KeyUsers:
    """Return the users of the HSM's keys now.

    Raises:
        AzureError: an instance that is known to use the HSM can't be read. That is no gap to
            accept: its protector and its backups must be checked.
    """
    users = await users_of(ctx, Retiring.of(ctx, ctx.plan["retiring"]).hsm, roles=False)
    for instance in ctx.plan["retiring"]["instances"]:
        its_list = instances_path(part_of_id(str(instance), "subscriptions"))
        error = users.errors.get(str(instance).lower()) or users.errors.get(its_list)
        if error is not None:
            raise error
    return users


async def find_inaccessible(ctx: StepContext, instances: Iterable[str]) -> list[str]:
    """Return the databases of some instances that lost their key."""
    instances = list(instances)
    found = await each(ctx.cloud.sql.inaccessible, instances)
    return sorted(
        f"{short_name(instance)}/{database.name}"
        for instance, databases in zip(instances, found, strict=True)
        for database in databases
    )


@dataclass(frozen=True, slots=True)
class Losses:
    """What is without its key, and what could not be read to find that out."""

    lost: list[str]
    unread: list[str]


async def find_lost(ctx: StepContext) -> Losses:
    """Return what is without its key while the versions are disabled.

    The instances of the plan are read first: they must not wait for a search of the tenant. What
    that search can't read doesn't end the watch.
    """
    going, planned = Retiring.of(ctx, ctx.plan["retiring"]), ctx.plan["retiring"]["instances"]
    if lost := await find_inaccessible(ctx, planned):
        return Losses(lost, [])
    there = await ctx.cloud.hsm(going.hsm.uri).versions(going.key)
    users = await find_users(ctx.cloud, ctx.where, going.hsm.name)
    if not going.whole:  # a compromised key has a new version by now
        going = replace(going, newest=Retiring.newest_of(there))
    new = [seen.instance.id for seen in users.instances if seen.instance.id not in planned]
    named = [one for one in users.consumers if "/keys/" in one.key_uri]
    # Who uses an unknown key was cleared by its roles, before the key was disabled.
    using = consumers_of(going, replace(users, consumers=tuple(named)))
    on_new = await find_inaccessible(ctx, new)
    on_servers = await _read_server_losses(ctx, users)
    return Losses([*on_new, *on_servers.lost, *using], [*users.unread, *on_servers.unread])


async def _read_server_losses(ctx: StepContext, users: KeyUsers) -> Losses:
    """Return the databases that lost their key, of the SQL servers that use the HSM."""
    unread: list[str] = []

    async def of_server(server: Consumer) -> list[str]:
        try:
            databases = await ctx.cloud.consumers.databases(server.id)
        except AzureError as error:
            if error.transient:
                raise
            # Resource Graph can show a server whose databases this role can't list.
            unread.append(f"{gap_text(error)}; that needs the role Reader on {server.id}")
            return []
        return [f"{server.name}/{db.name}" for db in databases if db.status == "Inaccessible"]

    found = await each(of_server, [one for one in users.consumers if one.type == SQL_SERVER])
    return Losses(sorted(name for names in found for name in names), sorted(unread))


async def observe_retiring(ctx: StepContext) -> dict[str, Any]:
    """What the plan retires, and where it is linked. The run's own changes don't alter it."""
    plan = ctx.plan["retiring"]
    facts = {
        "key": plan["key"],
        "whole": plan["whole"],
        "versions": [one["version"] for one in plan["versions"]],
        "linked": plan["linked"],
    }
    standbys = [one["name"] for one in plan.get("standbys") or () if one["versions"]]
    return {**facts, "standbys": standbys} if standbys else facts


async def observe_gaps(ctx: StepContext) -> dict[str, Any]:
    """What may hide a user of the key. An approval accepts exactly these."""
    key = (ctx.plan.get("retiring") or {}).get("key")
    if not key:
        return {"gaps": list((await users_of(ctx, ctx.target)).gaps)}
    users = await users_of(ctx, ctx.target, keys=[key])
    partners, on_servers = await gather(
        find_hidden_partners(ctx, users, key), _read_server_losses(ctx, users)
    )
    return {"gaps": [*users.of_key(key).gaps, *partners, *on_servers.unread]}


async def observe_state(ctx: StepContext) -> dict[str, Any]:
    """Which of the versions are enabled, and whether SQL would refuse a new one that is needed."""
    going = Retiring.of(ctx, ctx.plan["retiring"])
    data = ctx.cloud.hsm(going.hsm.uri)
    there, latest = await gather(data.versions(going.key), data.newest(going.key))
    is_unfit = latest is not None and latest.bits not in (0, *SQL_KEY_BITS)
    is_needed = is_unfit and (await observe_use(ctx))["protects"]
    return {
        "key": going.key,
        "versions": {v.version: v.enabled for v in there if v.version in going.versions},
        "unfit_bits": latest.bits if latest and is_needed else 0,
    }


async def observe_use(ctx: StepContext) -> dict[str, Any]:
    """Which instances have the versions linked, and which instances and consumers need them."""
    going = Retiring.of(ctx, ctx.plan["retiring"])
    there, users = await gather(
        ctx.cloud.hsm(going.hsm.uri).versions(going.key), planned_users(ctx)
    )
    going = replace(going, newest=Retiring.newest_of(there) or going.newest)
    users = users.with_named(ctx.signed.consumers)
    if users.named or any("/keys/" not in one.key_uri for one in users.consumers):
        # Only its roles can show that a consumer with an unknown key doesn't use this one.
        users = await with_roles_of(ctx, going.hsm, users, [going.key])
    linked = [s for s in users.instances if any(going.has(row.uri) for row in s.rows)]
    sick = await find_inaccessible(ctx, [seen.instance.id for seen in users.instances])
    versions = {version.version for version in there}
    on_predecessors = await find_on_lost_predecessors(
        ctx,
        going.hsm,
        users,
        [going.key],
        versions=versions,
        planned=lineage_of(ctx.plan["retiring"]),
    )
    # Its logs and backups may need any version of the key, and are checked only after its switch.
    stranded = describe_stranded(ctx, going.hsm, on_predecessors.of_key(going.key).consumers)
    return {
        "key": going.key,
        "newer": [v.version for v in there if going.whole and v.version not in going.versions],
        "newest_goes": not going.whole and going.newest in going.versions,
        "linked": sorted(seen.instance.name for seen in linked),
        "protects": await instances_needing(ctx, going, users),
        "consumers": consumers_of(going, users),
        "inaccessible": sick + (await _read_server_losses(ctx, users)).lost,
        **({"stranded": stranded} if stranded else {}),
    }


async def observe_logs(ctx: StepContext) -> dict[str, Any]:
    """What the delivered output of `sys.dm_db_log_info` says of the live logs.

    A log that was written before the protector changed still needs the old one.
    """
    plan = ctx.plan["retiring"]
    given = [out["sha256"] for out in ctx.outputs.values() if "sha256" in out and "size" in out]
    retired = {str(row["thumbprint"]) for row in plan["rows"]}
    instances = {str(name).lower() for name in plan["linked"]}
    if not given:
        return {"given": False, "needed": bool(retired)}
    lines = decode_output(ctx.objects.get_object(str(given[-1]))).splitlines()
    rows = [row for row in _whole(lines) if _ROW_BEGINS.match(row)]
    found = _databases_in(rows)
    named = {name.partition("/")[0] for name in found}
    return {
        "given": True,
        "needed": bool(retired),
        "read": len(found),
        "has_thumbprints": any(found.values()),
        "cut": [row for row in rows if not _ROW_ENDS.search(row)],
        "missing": sorted(instances - named),
        "against": sorted(name for name, prints in found.items() if retired & prints),
    }


def _databases_in(rows: Sequence[str]) -> Mapping[str, set[str]]:
    """Return the thumbprints of each database; a row is `HOST/DATABASE|THUMBPRINT`."""
    found: dict[str, set[str]] = {}
    for row in rows:
        place, _, thumbprint = row.rpartition("|")
        host, _, database = place.partition("/")
        prints = found.setdefault(f"{host.partition('.')[0].lower()}/{database}", set())
        if match := _THUMBPRINT.fullmatch(thumbprint):
            prints.add(match[1].upper())
    return found


def _whole(lines: Sequence[str]) -> Iterator[str]:
    """Yield the rows of the output, put together again: sqlcmd breaks lines after 80 characters."""
    row = ""
    for line in lines:
        part = line.strip(_AROUND)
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
    FactSpec(
        "key-use", observe_use, needs=Needs(("target_hsm", "key.retiring")), reads=("inventory",)
    ),
    FactSpec(
        "key-versions",
        observe_state,
        needs=Needs(("target_hsm", "key.retiring")),
        reads=("inventory",),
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
