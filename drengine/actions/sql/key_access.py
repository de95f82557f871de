"""Read what keeps SQL Managed Instances from the keys of their databases.

The first reading, before anything is changed, is stored with the run. People approve that reading,
and the run changes nothing else.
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
from drengine.actions.lookup.target_keys import TargetKeys, read_target_keys
from drengine.actions.rules.key_access import DELETED, GONE, MISSING, causes_of
from drengine.actions.shapes.consumer_facts import LostAccess
from drengine.actions.shapes.groups import GroupMember
from drengine.actions.sql.compare_settings import tags_of
from drengine.actions.sql.switch_checks import switched_groups
from drengine.actions.sql.validate_keys import validate_protectors
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.gather import each, gather
from drengine.common.text import format_count
from drengine.engine.state.records import with_excerpts
from drengine.estate.azure_resources import HsmResource, RoleAssignment
from drengine.estate.consumers.key_state import NOT_THERE
from drengine.estate.consumers.key_validation import DENIED_CODES
from drengine.runbook.types.catalogue import READ_ACCESS, ActionSpec, Needs, Permissions, Repeat
from drengine.runbook.types.findings import ok

_AT_ONCE: Final = 16


async def read_access(ctx: StepContext) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Read the HSM, the needed keys and the instances whose protector is on the HSM.

    Returns:
        The facts from which `causes_of` derives the causes, and all that was read of each instance.
    """
    members = [member for group in switched_groups(ctx) for member in group["members"]]
    trace, rows = await gather(
        find_hsm(ctx, ctx.target.name),
        each(partial(_read_instance, ctx), members, at_once=_AT_ONCE),
    )
    live, deleted = trace.live, trace.deleted
    if live:
        state, purged_at = live.activation_status, ""
    elif deleted:
        state, purged_at = DELETED, deleted.scheduled_purge_date
    else:
        state, purged_at = GONE, ""
    hsm = {
        "name": ctx.target.name,
        "host": ctx.target.host,
        "state": state,
        "purged_at": purged_at,
        # Whether the HSM's firewall admits managed instances.
        "lets_in": live is None or await lets_instances_in(ctx, live),
    }
    if trace.why_unknown:
        hsm["unknown"] = trace.why_unknown
    rows = [row for row in rows if ctx.target.holds(row["protector"]["uri"])]
    keys, missing_roles, read_error = await _read_keys_and_roles(ctx, live, rows)
    instances = [_summarize_instance(row, missing_roles) for row in rows]
    return {"hsm": hsm, "instances": instances, "keys": keys, "unread": read_error}, rows


async def _read_and_validate(ctx: StepContext) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Return the same as `read_access`. If that shows no problem, let the instances try their key.

    The facts of an instance that can't use it get SQL's error code as `failed_validation`.
    """
    facts, rows = await read_access(ctx)
    if causes_of(facts) or any(row["inaccessible"] for row in rows):
        return facts, rows
    protectors = {row["id"]: row["protector"]["uri"] for row in rows}
    validations = await validate_protectors(ctx.cloud, protectors, ctx.run_class)
    for instance in facts["instances"]:
        if code := validations[instance["id"]].failure:
            instance["failed_validation"] = code
    return facts, rows


def _summarize_instance(
    row: Mapping[str, Any], missing_roles: Mapping[str, list[str]]
) -> dict[str, Any]:
    """Return an instance's facts: its inaccessible databases by reason, and its missing roles.

    `reasons` counts the databases for each of SQL's reason codes. `lacks` has the scopes at which
    the instance's identity needs a role.
    """
    return {
        **{field: row[field] for field in ("id", "name", "resource_group", "principal")},
        "reasons": dict(Counter(database["reason_code"] for database in row["inaccessible"])),
        "lacks": missing_roles.get(row["name"], []),
    }


async def _read_instance(ctx: StepContext, member: GroupMember) -> dict[str, Any]:
    """Return an instance's current state, with SQL's reasons for its inaccessible databases."""
    sql = ctx.cloud.sql
    instance = str(member["id"])
    live, inaccessible = await gather(sql.get(instance), sql.inaccessible(instance))
    protector, keys = await gather(sql.protector(instance), sql.keys(instance))
    state, principal = "gone", ""
    if live:
        state, principal = live.state, next(iter(live.principals), "")
    return {
        "id": instance,
        "name": short_name(instance),
        "resource_group": member["resource_group"],
        "state": state,
        "principal": principal,
        "protector": protector.with_row(keys).to_json(),
        "keys": [key.to_json() for key in keys],
        "inaccessible": [database.to_json() for database in inaccessible],
        "tags": tags_of(live, inaccessible),
    }


async def _read_keys_and_roles(
    ctx: StepContext, live: HsmResource | None, rows: Sequence[Mapping[str, Any]]
) -> tuple[list[dict[str, Any]], dict[str, list[str]], str]:
    """Read the key versions that the instances in `rows` need, and the roles that they lack.

    Returns:
        The state of each needed key version; instance name -> the scopes at which its identity
        lacks a role; and the message of a failed read, or "". The first two are empty if the HSM
        (`live`) doesn't exist, isn't active or can't be read.

    Raises:
        AzureError: a read failed with a transient error during a run. A plan gets the message.
    """
    if live is None or live.activation_status != "Active":
        return [], {}, ""
    try:
        keys = await _describe_keys(ctx, _needed_key_ids(ctx, rows))
        key_names = sorted({str(key["name"]).partition("/")[0] for key in keys})
        assignments = await ctx.cloud.hsm(ctx.target.uri).role_assignments(*key_names)
    except AzureError as error:
        if ctx.step and error.transient:
            raise  # a run tries again; a plan reports the error
        return [], {}, error.message
    groups = {
        str(member["id"]): group for group in switched_groups(ctx) for member in group["members"]
    }
    missing_roles = {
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
    return keys, missing_roles, ""


def _has_group_role(
    ctx: StepContext, row: Mapping[str, Any], assignments: Sequence[RoleAssignment]
) -> bool:
    """Whether an instance still has its role through an Entra group.

    SQL reports denied access if the instance was removed from the group.
    """
    scope = f"/keys/{key_parts(row['protector']['uri'])[0]}"
    is_denied = any(database["reason_code"] in DENIED_CODES for database in row["inaccessible"])
    return not is_denied and had_group_role(ctx, row["principal"], scope, assignments)


def _needed_key_ids(ctx: StepContext, rows: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the ids of the HSM's keys that the databases need.

    Besides the protector, a database's log may still need a version from before a rotation.
    """
    uris = {row["protector"]["uri"] for row in rows}
    uris |= {database["reason_key"] for row in rows for database in row["inaccessible"]}
    return sorted({uri.rstrip("/") for uri in uris if ctx.target.holds(uri)})


async def _describe_keys(ctx: StepContext, kids: Sequence[str]) -> list[dict[str, Any]]:
    """Return the state of each key version.

    Raises:
        NotAuthorized: this principal may not list the keys.
    """
    target_keys = await read_target_keys(ctx, kids)
    if target_keys.versions is None:
        raise NotAuthorized(
            "this account may not list them", hint="Have the role Managed HSM Crypto User."
        )
    return await each(partial(_describe_key, ctx, target_keys), kids)


async def _describe_key(ctx: StepContext, target_keys: TargetKeys, kid: str) -> dict[str, Any]:
    """Return the state of one key version on the target HSM.

    `problem` says why it can't be used, `purged_at` when a deleted key will be purged, and `newer`
    names the key's newest version if that is another one. Each is empty if it doesn't apply.
    `validity_seconds` is that of the newest version.
    """
    name, version = key_parts(kid)
    versions = (target_keys.versions or {}).get(name.lower(), ())
    problem = target_keys.problem(kid)
    purged_at = ""
    if problem == NOT_THERE or not versions:
        problem, purged_at = await _why_missing(ctx, name)
    newest_key = max(versions, key=lambda key: key.created or 0, default=None)
    newest, validity_seconds = "", 0
    if newest_key:
        newest, validity_seconds = newest_key.version, newest_key.validity_seconds or 0
    return {
        "kid": kid,
        "name": "/".join(filter(None, (name, version))),
        "problem": problem,
        "purged_at": purged_at,
        "reader": ctx.where.principal,
        "validity_seconds": validity_seconds,
        "newer": newest if version and newest.lower() != version.lower() else "",
    }


async def _why_missing(ctx: StepContext, key: str) -> tuple[str, str]:
    """Return why the target HSM doesn't list a key, and the date on which it will be purged.

    The reason is `DELETED` for a soft-deleted key, `GONE` if there is no such deleted key, and
    `MISSING` if this principal may not read deleted keys. The date is empty except with `DELETED`.
    """
    try:
        purge_date = await ctx.cloud.hsm(ctx.target.uri).purge_date(key)
    except NotAuthorized:
        return MISSING, ""
    if purge_date is None:
        return GONE, ""
    return DELETED, purge_date


async def observe_key_access(ctx: StepContext) -> JsonObject:
    """Return the facts on why databases can't reach their key, as the run first stored them.

    If the run has stored none yet, they are read from Azure now. People approve this fact, so
    removing the causes must not change it and void their approval.
    """
    first_read = ctx.by_action.get(READ_ACCESS)
    stored = first_read.outputs.get("access") if first_read else None
    if stored:  # in a tabletop it is empty
        return dict(stored)
    facts, _ = await _read_and_validate(ctx)
    return facts


async def observe_lost_access(ctx: StepContext) -> LostAccess:
    """Return SQL's reasons for the inaccessible databases, and the requests that would fix them."""
    facts = await observe_key_access(ctx)
    return {
        "hsm": f"{facts['hsm']['name']} {facts['hsm']['state']}",
        "inaccessible": {instance["name"]: instance["reasons"] for instance in facts["instances"]},
        "to_send": [cause.request for cause in causes_of(facts) if cause.request],
    }


class ReadAccess(ReadAction):
    """Store what is known about inaccessible databases, before anything is changed."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Read the HSM, the keys and the instances, and store them as outputs and evidence.

        Inaccessible databases are reported with their causes, and don't block the step.
        """
        facts, rows = await _read_and_validate(ctx)
        count = sum(len(row["inaccessible"]) for row in rows)
        causes = [cause.text for cause in causes_of(facts)] if rows else []
        databases = format_count(count, "database")
        verb = "is" if count == 1 else "are"
        text = f"{databases} of {format_count(len(rows), 'instance')} {verb} inaccessible"
        if causes:
            text = f"{text}: {'; '.join(causes[:3])}"
        evidence = {"access": facts, "instances": rows}
        tags = [[path, path_tags] for row in rows for path, path_tags in row["tags"].items()]
        outputs = {"access": facts, "tags": with_excerpts(tags, ctx.objects.put_object)}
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
