"""Read what is between SQL Managed Instances and the keys of their databases.

What is read first, before anything is changed, is kept with the run: people approve it, and the run
changes nothing else.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from drengine.actions.action import FactSpec, ReadAction, StepContext, Verified
from drengine.actions.hsm.grants import had_group_role, lacking_roles
from drengine.actions.inventory.compare_endpoints import lets_instances_in
from drengine.actions.key_use.instances import short_name
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.target import key_parts
from drengine.actions.lookup.target_keys import NOT_THERE, TargetKeys, read_target_keys
from drengine.actions.sql.compare_settings import tags_of
from drengine.actions.sql.switching import switched_groups
from drengine.errors import AzureError, NotAuthorized
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import READ_ACCESS, ActionSpec, Needs, Permissions, Repeat
from drengine.model.cloud import HsmResource, RoleAssignment
from drengine.model.excerpts import excerpted
from drengine.model.findings import counted, ok
from drengine.model.gather import each, gather
from drengine.rules.key_access import DELETED, GONE, MISSING, causes_of

_AT_ONCE: Final = 16
_DENIED: Final = (
    *("AzureKeyVaultMissingPermissions", "UmiMissingAkvPermissions"),
    *("AkvKeyAccessDenied", "AkvKeyOperationNotAllowedByRBAC"),
)


async def read_access(ctx: StepContext) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Return what causes are found by, and everything that was read of each instance."""
    members = [one for group in switched_groups(ctx) for one in group["members"]]
    trace, rows = await gather(
        find_hsm(ctx, ctx.target.name), each(partial(_instance, ctx), members, at_once=_AT_ONCE)
    )
    live, deleted = trace.live, trace.deleted
    state = live.activation_status if live else DELETED if deleted else GONE
    hsm = {
        "name": ctx.target.name,
        "host": ctx.target.host,
        "state": state,
        "purged_at": deleted.scheduled_purge_date if deleted and not live else "",
        "lets_in": live is None or await lets_instances_in(ctx, live),
        **({"unknown": trace.why_unknown} if trace.why_unknown else {}),
    }
    rows = [row for row in rows if ctx.target.holds(row["protector"]["uri"])]
    keys, lacks, unread = await _inside(ctx, live, rows)
    instances = [
        {
            **{part: row[part] for part in ("id", "name", "resource_group", "principal")},
            "reasons": dict(Counter(one["reason_code"] for one in row["inaccessible"])),
            "lacks": lacks.get(row["name"], []),
        }
        for row in rows
    ]
    return {"hsm": hsm, "instances": instances, "keys": keys, "unread": unread}, rows


async def _instance(ctx: StepContext, member: Mapping[str, Any]) -> dict[str, Any]:
    """Return an instance as it is now, with what SQL says of its inaccessible databases."""
    sql, instance = ctx.cloud.sql, str(member["id"])
    live, sick = await gather(sql.get(instance), sql.inaccessible(instance))
    protector, keys = await gather(sql.protector(instance), sql.keys(instance))
    return {
        "id": instance,
        "name": short_name(instance),
        "resource_group": member["resource_group"],
        "state": live.state if live else "gone",
        "principal": next(iter(live.principals), "") if live else "",
        "protector": protector.with_row(keys).to_json(),
        "keys": [key.to_json() for key in keys],
        "inaccessible": [database.to_json() for database in sick],
        "tags": tags_of(live, sick),
    }


async def _inside(
    ctx: StepContext, live: HsmResource | None, rows: Sequence[Mapping[str, Any]]
) -> tuple[list[dict[str, Any]], dict[str, list[str]], str]:
    """Return the needed keys, the roles that instances lack, and why neither could be read."""
    if live is None or live.activation_status != "Active":
        return [], {}, ""
    try:
        keys = await _keys(ctx, _needed(ctx, rows))
        names = sorted({str(key["name"]).partition("/")[0] for key in keys})
        assignments = await ctx.cloud.hsm(ctx.target.uri).role_assignments(*names)
    except AzureError as error:
        if ctx.step and error.transient:
            raise  # a run tries again; a plan says what it knows
        return [], {}, error.message
    groups = {str(one["id"]): group for group in switched_groups(ctx) for one in group["members"]}
    lacks = {
        row["name"]: lacking_roles(
            ctx,
            row["principal"],
            key_parts(row["protector"]["uri"])[0],
            groups[row["id"]]["members"],
            assignments,
        )
        for row in rows
        if row["principal"] and not _has_group_role(ctx, row, assignments)
    }
    return keys, lacks, ""


def _has_group_role(
    ctx: StepContext, row: Mapping[str, Any], assignments: Sequence[RoleAssignment]
) -> bool:
    """Whether an instance still has its role through a group: SQL reports if it was removed."""
    scope = f"/keys/{key_parts(row['protector']['uri'])[0]}"
    is_denied = any(one["reason_code"] in _DENIED for one in row["inaccessible"])
    return not is_denied and had_group_role(ctx, row["principal"], scope, assignments)


def _needed(ctx: StepContext, rows: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the keys that protect databases: a log may still need one from before a rotation."""
    named = {row["protector"]["uri"] for row in rows}
    named |= {one["reason_key"] for row in rows for one in row["inaccessible"]}
    return sorted({uri.rstrip("/") for uri in named if ctx.target.holds(uri)})


async def _keys(ctx: StepContext, kids: Sequence[str]) -> list[dict[str, Any]]:
    known = await read_target_keys(ctx, kids)
    if known.versions is None:
        raise NotAuthorized(
            "this account may not list them", hint="Have the role Managed HSM Crypto User."
        )
    return await each(partial(_key, ctx, known), kids)


async def _key(ctx: StepContext, known: TargetKeys, kid: str) -> dict[str, Any]:
    name, version = key_parts(kid)
    versions = (known.versions or {}).get(name.lower(), ())
    problem, purged_at = known.problem(kid), ""
    if problem == NOT_THERE or not versions:
        problem, purged_at = await _why_missing(ctx, name)
    newest_key = max(versions, key=lambda key: key.created or 0, default=None)
    newest = newest_key.version if newest_key else ""
    return {
        "kid": kid,
        "name": "/".join(filter(None, (name, version))),
        "problem": problem,
        "purged_at": purged_at,
        "reader": ctx.where.principal,
        "validity_seconds": (newest_key.validity_seconds or 0) if newest_key else 0,
        "newer": newest if version and newest.lower() != version.lower() else "",
    }


async def _why_missing(ctx: StepContext, key: str) -> tuple[str, str]:
    """Return what became of a key, and when a deleted one is purged."""
    try:
        found = await ctx.cloud.hsm(ctx.target.uri).purge_date(key)
    except NotAuthorized:
        return MISSING, ""
    return (GONE, "") if found is None else (DELETED, found)


async def observe_key_access(ctx: StepContext) -> JsonObject:
    """What kept databases from their key when the run began; before that, what does now.

    People approve it, and removing the causes must not make their approval void.
    """
    read = ctx.by_action.get(READ_ACCESS)
    known = read.outputs.get("access") if read else None
    if known:  # in a tabletop it is empty
        return dict(known)
    facts, _ = await read_access(ctx)
    return facts


async def observe_lost_access(ctx: StepContext) -> JsonObject:
    """Which databases are inaccessible, as SQL says why, and what the run would send for it?"""
    facts = await observe_key_access(ctx)
    return {
        "hsm": f"{facts['hsm']['name']} {facts['hsm']['state']}",
        "inaccessible": {one["name"]: one["reasons"] for one in facts["instances"]},
        "to_send": [cause.request for cause in causes_of(facts) if cause.request],
    }


class ReadAccess(ReadAction):
    """Keep what is known of inaccessible databases, before anything is changed."""

    async def verify(self, ctx: StepContext) -> Verified:
        facts, rows = await read_access(ctx)
        sick = sum(len(row["inaccessible"]) for row in rows)
        causes = [cause.text for cause in causes_of(facts)] if rows else []
        some, verb = counted(sick, "database"), "is" if sick == 1 else "are"
        text = f"{some} of {counted(len(rows), 'instance')} {verb} inaccessible"
        text = f"{text}: {'; '.join(causes[:3])}" if causes else text
        evidence = {"access": facts, "instances": rows}
        tags = [[path, own] for row in rows for path, own in row["tags"].items()]
        outputs = {"access": facts, "tags": excerpted(tags, ctx.objects.put_object)}
        # Without an inventory, only this tells the follow-up run where the HSM is.
        live = (await find_hsm(ctx, ctx.target.name)).live
        outputs["hsm_id"] = live.id if live else ""
        return Verified((ok("key-access", text),), outputs, evidence)

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return (
            "az rest --method get --url"
            ' "INSTANCE_ID/inaccessibleManagedDatabases?api-version=2025-01-01"'
        )


KEY_ACCESS: Final = ReadAccess(
    ActionSpec(
        name=READ_ACCESS,
        title="Keep what is known of inaccessible databases and their keys",
        outputs=("access", "tags", "hsm_id"),
        repeat=Repeat.READ,
        rest="GET {mi}/inaccessibleManagedDatabases",
        expected_ms=10_000,
        recovers=True,
        needs=Needs(("target_hsm",)),
        reads=("inventory", "protects_sql", "sqlmi.groups", "written_off_instances"),
        permissions=Permissions(
            inside_hsm=(
                "keys/read/action",
                "roleAssignments/read/action",
                "keys/deletedKeys/read/action",
            )
        ),
    )
)

ACTIONS: Final = (KEY_ACCESS,)

FACTS: Final = (
    FactSpec(
        "key-access",
        observe_key_access,
        needs=Needs(("target_hsm",)),
        reads=("inventory", "protects_sql", "sqlmi.groups", "written_off_instances"),
    ),
    FactSpec(
        "lost-access",
        observe_lost_access,
        needs=Needs(("target_hsm",)),
        reads=("inventory", "protects_sql", "sqlmi.groups", "written_off_instances"),
    ),
)
