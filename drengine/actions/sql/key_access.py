"""Read and store what keeps consumers from their keys, before a triage changes anything.

People approve that first reading, so removing its causes doesn't void their approval. Without the
input `repair`, only managed instances are read.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final

from drengine.actions.access.approved import (
    IDENTITIES,
    REPAIRS_FACT,
    list_requests,
    stored_outputs,
    stored_repairs,
)
from drengine.actions.access.due_repairs import CHANGE_DATES, list_change_dates
from drengine.actions.access.found_causes import list_found_causes
from drengine.actions.access.operator_roles import HsmOperator, assign_command
from drengine.actions.access.plan_repairs import add_repairs, is_basic, summarize
from drengine.actions.access.read_access import read_access, with_validations
from drengine.actions.access.regained_access import describe_regained_access
from drengine.actions.access.temporary_roles import name_roles
from drengine.actions.action import FactSpec, ReadAction, StepContext, Verified
from drengine.actions.hsm.grants import MOST_ROLES_OF_A_KEY, grant_command, planned_principals
from drengine.actions.key_use.key_users import find_users
from drengine.actions.key_use.stopped_instances import instance_as_consumer
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage import try_read
from drengine.actions.lookup.target import keys_of
from drengine.actions.shapes.consumer_facts import LostAccess, PlannedRepairs
from drengine.actions.sql.compare_settings import tags_of
from drengine.actions.sql.switch_checks import switched_groups
from drengine.common.canonical_json import JsonObject, plain
from drengine.common.cautions import Cause
from drengine.common.errors import AzureError
from drengine.common.gather import each, gather
from drengine.common.text import format_count
from drengine.common.traits import TRAITS, Trait
from drengine.engine.state.records import with_excerpts
from drengine.estate.access.chain import AccessCause, Diagnosis, GrantRole, Repairer, advise_people
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.key import list_possibly_purged
from drengine.estate.access.key_store import judge_key_store
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.reading import (
    AccessReading,
    Barrier,
    ConsumerAccess,
    Firewall,
    key_name,
)
from drengine.estate.access.unproved_grants import (
    ADVICE,
    describe_unproved,
    list_unproved_consumers,
    with_subscriptions,
)
from drengine.estate.api_versions import SQL
from drengine.estate.azure_resources import Consumer, RoleAssignment, hsm_entry
from drengine.estate.consumers.key_users import key_and_version
from drengine.estate.consumers.kinds import MANAGED_INSTANCE
from drengine.estate.hsm.roles import is_temporary
from drengine.estate.recovery.outside_work import FOUND_CAUSES
from drengine.runbook.types.catalogue import READ_ACCESS, ActionSpec, Needs, Permissions, Repeat
from drengine.runbook.types.findings import CAUSE, ok
from drengine.runbook.types.runbook import RunClass

READS: Final = (
    "consumers.of",
    "inventory",
    "protects_sql",
    "sqlmi.groups",
    "written_off_instances",
)
_FIRST_READS: Final = (*READS, "compromised_versions", "repair")
_AT_ONCE: Final = 16
ALL_KEYS: Final = "/keys"
_FULL_KEY_REMEDY: Final = (
    f"a key takes only {MOST_ROLES_OF_A_KEY} role assignments, so remove one that isn't needed, or"
    " assign the role on all keys"
)


def list_instances(ctx: StepContext) -> list[Consumer]:
    """Return the run's managed instances, each with the keys of its failover group."""
    instances = []
    for group in switched_groups(ctx):
        linked = tuple(f"{ctx.target.uri}keys/{key}" for key in keys_of(group["members"]))
        members = [instance_as_consumer(member["id"], "") for member in group["members"]]
        instances += [replace(member, linked=linked) for member in members]
    return instances


async def read_consumers(ctx: StepContext, consumers: Iterable[Consumer]) -> AccessReading:
    """Read the chains of some consumers, without key validations.

    Raises:
        AzureError: transient; a read of a run has failed. A plan shows it as unread.
    """
    trace = await find_hsm(ctx, ctx.target.name)
    known = {ctx.where.principal, *ctx.signed.named_principals.values(), *planned_principals(ctx)}
    known.update(stored_outputs(ctx).get("non_groups", ()))
    reading = await read_access(
        ctx.cloud, ctx.target, trace, consumers, inventory_if_any(ctx), ctx.now_ms, non_groups=known
    )
    failures = [reading.roles.unread, *(key.unread for key in reading.keys)]
    if _may_be_out_of_reach(reading):
        failures = [unread for unread in failures if unread and unread.barrier != Barrier.NETWORK]
    for unread in (*failures, *(access.unread for access in _list_awaited(ctx, reading))):
        if ctx.step and unread and unread.is_transient:
            raise AzureError(
                unread.detail, hint="Resume when Azure responds again.", transient=True
            )
    return reading


def _list_awaited(ctx: StepContext, reading: AccessReading) -> list[ConsumerAccess]:
    """Return the consumers without whose state the step can't continue.

    A disk in a region that is down must not delay the others' repair. It stays unknown.
    """
    repairs = stored_outputs(ctx).get("repairs")
    if repairs is None and all(access.unread for access in reading.consumers):
        return list(reading.consumers)
    approved = (repairs or {}).get("consumers", ())
    return [
        access
        for access in reading.consumers
        if access.resource.type == MANAGED_INSTANCE or access.resource.name in approved
    ]


def _may_be_out_of_reach(reading: AccessReading) -> bool:
    """Whether the HSM's network explains a failed connection, so that a retry wouldn't help."""
    if reading.hsm is None:
        return False
    has_endpoints = bool(reading.hsm.private_endpoints or reading.endpoint_faults)
    return has_endpoints or not Firewall.of(hsm_entry(reading.hsm)).is_public


async def read_operator(ctx: StepContext) -> HsmOperator:
    """Return the principal of the run, with its groups."""
    groups, _ = await try_read(ctx.cloud.identity.groups())
    return HsmOperator(ctx.where.principal, groups)


async def _read_first(ctx: StepContext) -> AccessReading:
    consumers, identities = list_instances(ctx), set[str]()
    if ctx.inputs.get("repair"):
        inventory = inventory_if_any(ctx)
        users = await find_users(
            ctx.cloud, ctx.where, ctx.target.name, inventory=inventory, quick=True
        )
        left_out = LeftOut.of_plan(ctx.requested)
        consumers += [consumer for consumer in users.consumers if not left_out.has(consumer.id)]
        identities |= users.principals
    reading = await read_consumers(ctx, consumers)
    identities &= {role.principal.lower() for role in reading.roles.assignments}
    reading = replace(reading, non_groups=tuple(sorted({*reading.non_groups, *identities})))
    if ctx.run_class is RunClass.TABLETOP:
        return reading
    return await with_validations(ctx.cloud, reading)


async def _read_excluded(ctx: StepContext, left_out: LeftOut) -> Sequence[ConsumerAccess]:
    """Read the identities and keys of the consumers that are left out, if an input names any."""
    if not left_out.excluded:
        return ()
    inventory = inventory_if_any(ctx)
    users = await find_users(ctx.cloud, ctx.where, ctx.target.name, inventory=inventory, quick=True)
    instances = (instance_as_consumer(user.instance.id, "") for user in users.instances)
    excluded = [user for user in (*instances, *users.consumers) if left_out.has(user.id)]
    trace = await find_hsm(ctx, ctx.target.name)
    reading = await read_access(ctx.cloud, ctx.target, trace, excluded, inventory, ctx.now_ms)
    return reading.consumers


async def _plan_triage(ctx: StepContext, reading: AccessReading) -> dict[str, Any]:
    """Return the outputs `access` (also for child runs), `repairs` and `triage` (for the rule)."""
    diagnosis, operator = diagnose(reading), await read_operator(ctx)
    causes = (*diagnosis.causes, *diagnosis.possible_causes)
    access = summarize(reading, diagnosis, operator.principal)
    access |= {"repair": bool(ctx.inputs.get("repair")), "causes": [cause.id for cause in causes]}
    access[CHANGE_DATES] = list_change_dates(reading, causes)
    inaccessible = [chain.consumer.name for chain in diagnosis.chains if chain.access.inaccessible]
    missing, leftovers = operator.list_missing(reading, diagnosis), operator.list_leftovers(reading)
    grants = access["repair"] and operator.may_assign(reading)

    repairs: PlannedRepairs = {}
    if access["repair"]:
        repairs = add_repairs({"consumers": inaccessible}, reading, causes, ctx.signed)
        shown = list_requests(access)
        repairs["changes"] = [change for change in repairs["changes"] if change not in shown]
        repairs["operator_roles"] = [
            {"principal": role.principal, "role": role.role, "scope": role.scope}
            for role in (*missing, *leftovers)
            if grants
        ]
    excess = {cause.id for cause in find_excess_grants(reading, causes, missing if grants else ())}
    warnings = [
        *_describe_compromised(ctx, reading),
        *_describe_causes(ctx, diagnosis, excess, list_possibly_purged(reading, diagnosis)),
    ]
    unproved = list_unproved_consumers(reading, diagnosis)
    if access["repair"] and unproved:
        text = describe_unproved(with_subscriptions(unproved))
        warnings.insert(
            0, _warning(text, ADVICE, by_run=True, **{CAUSE: Cause.RETURNED_ACCESS.value})
        )
    left_out = LeftOut.of_plan(ctx.requested)
    regained = describe_regained_access(left_out, causes, await _read_excluded(ctx, left_out))
    warnings += [_warning(text, "Approve only if that is acceptable.") for text in regained]
    if missing or reading.is_shut_out:
        warnings.append(_describe_barrier(reading, missing, grants=grants))
    triage = {
        "hsm": judge_key_store(reading).evidence,
        "consumers": len(diagnosis.chains),
        "inaccessible": inaccessible,
        "has_work": bool(causes or (missing and grants)),
        "warnings": warnings,
    }
    may_leave_roles = missing or any(map(is_temporary, reading.roles.assignments))
    keys = sorted({key_name(key.uri) for key in reading.keys}) if may_leave_roles else []
    return {
        "access": access,
        "repairs": repairs,
        "triage": triage,
        "temporary_role_keys": keys,
        "grants_roles": bool(repairs.get("operator_roles")),
        "creates_endpoints": any("endpoint" in row for row in repairs.get("changes", ())),
    }


def find_excess_grants(
    reading: AccessReading, causes: Iterable[AccessCause], temporary: Iterable[RoleAssignment] = ()
) -> Iterator[AccessCause]:
    """Yield the roles for which a key has no room, as work for people: a run widens no scope."""
    counts = Counter(role.scope.lower() for role in (*reading.roles.assignments, *temporary))
    for cause in causes:
        grant = cause.repair
        if isinstance(grant, GrantRole) and grant.scope != ALL_KEYS:
            counts[grant.scope.lower()] += 1
            if counts[grant.scope.lower()] > MOST_ROLES_OF_A_KEY:
                line = grant_command(reading.key_store_name, grant.principal, ALL_KEYS)
                yield replace(cause, remedy=_FULL_KEY_REMEDY, command=line)


def _warning(text: str, advice: str, *, by_run: bool = False, **facts: Any) -> JsonObject:
    return {"text": text, "advice": advice, "by_run": by_run, "facts": facts}


def _describe_causes(
    ctx: StepContext, diagnosis: Diagnosis, excess: set[str], possibly_purged: Sequence[str]
) -> Iterator[JsonObject]:
    """Yield a warning for each cause. Consumers with the same problem and remedy share one."""
    merged: dict[tuple[str, str, bool, bool], AccessCause] = {}
    for cause in (*diagnosis.causes, *diagnosis.possible_causes):
        is_certain = cause not in diagnosis.possible_causes
        is_allowed = bool(ctx.inputs.get("repair")) or (is_certain and is_basic(cause))
        by_run = cause.repairer is Repairer.RUN and is_allowed
        advice = f"The run will {cause.remedy}." if by_run else advise_people(cause)
        if cause.id in excess:
            by_run = False
            advice = (
                "The run can't make this grant while the key is full. It prints a command and waits"
                f" for an HSM administrator: {_FULL_KEY_REMEDY}."
            )
        group = (cause.problem, advice, is_certain, by_run)
        earlier = merged[group].consumers if group in merged else ()
        merged[group] = replace(cause, consumers=(*earlier, *cause.consumers))
    for (_, advice, is_certain, by_run), cause in merged.items():
        text = cause.text if is_certain else f"a possible cause: {cause.text}"
        traits = {TRAITS: [Trait.MAY_BE_PURGED.value]} if cause.subject in possibly_purged else {}
        yield _warning(text, advice, by_run=by_run, access_cause=cause.id, **traits)


def _describe_compromised(ctx: StepContext, reading: AccessReading) -> Iterator[JsonObject]:
    """Yield a warning for each compromised version that a consumer needs, or may need."""
    needed = {key_and_version(key.version.kid if key.version else key.uri) for key in reading.keys}
    for compromised in ctx.inputs.get("compromised_versions") or ():
        name, _, version = compromised.lower().partition("/")
        if needed & {(name, version), (name, "")}:
            yield _warning(
                f"the key version {compromised} was retired as COMPROMISED",
                "Approve only to move the data to another version, and then retire it again.",
            )


def _describe_barrier(
    reading: AccessReading, missing: Sequence[RoleAssignment], *, grants: bool
) -> JsonObject:
    if reading.is_shut_out and reading.roles.unread:
        text = f"keys and roles were not read: {reading.roles.unread.text}"
        return _warning(text, "The run can change them only once it reaches the HSM.")
    if grants:  # the gate lists these roles among its changes
        advice = "The run grants them temporarily, which can take ten minutes to work."
        if any(key.unread for key in reading.keys):
            advice += " Afterwards, a Crypto User of all keys must take the new inventory."
        return _warning("this account lacks key roles", advice, by_run=True)
    text = f"this account lacks {name_roles(missing)}"
    return _warning(text, f"HSM administrator: {assign_command(reading.key_store_name, missing)}")


async def _first_outputs(ctx: StepContext) -> JsonObject:
    """Return what the run has stored. A plan or a tabletop reads it from Azure now."""
    if stored_outputs(ctx).get("access"):
        return {**stored_outputs(ctx), "repairs": stored_repairs(ctx)}
    return await _plan_triage(ctx, await _read_first(ctx))


async def observe_key_access(ctx: StepContext) -> JsonObject:
    """Return why consumers can't use their key, as the run first stored it."""
    outputs = await _first_outputs(ctx)
    if "triage" not in outputs:  # an earlier release began the run
        return dict(outputs["access"])
    return {**outputs["access"], "triage": outputs["triage"]}


async def observe_lost_access(ctx: StepContext) -> LostAccess:
    """Return SQL's reasons for the inaccessible databases, and the requests that would fix them."""
    access = (await _first_outputs(ctx))["access"]
    return {
        "hsm": f"{access['hsm']['name']} {access['hsm']['state']}",
        "inaccessible": {instance["name"]: instance["reasons"] for instance in access["instances"]},
        "to_send": list_requests(access),
    }


async def observe_planned_repairs(ctx: StepContext) -> PlannedRepairs:
    """Return the further changes that the input `repair` allows, and who regains access."""
    if not ctx.inputs.get("repair"):
        return {}
    repairs: PlannedRepairs = (await _first_outputs(ctx))["repairs"]
    return repairs


async def _record_instance(ctx: StepContext, access: ConsumerAccess) -> dict[str, Any]:
    """Return an instance's state for the evidence, with the tags that a late heal removes."""
    sql, instance = ctx.cloud.sql, access.resource
    live, protector, keys = await gather(
        sql.get(instance.id), sql.protector(instance.id), sql.keys(instance.id)
    )
    inaccessible = (*access.inaccessible, *access.unrelated)
    return {
        "id": instance.id,
        "name": instance.name,
        "resource_group": instance.resource_group,
        "state": instance.state,
        "principal": access.principal,
        "protector": protector.with_row(keys).to_json(),
        "keys": [key.to_json() for key in keys],
        "inaccessible": [database.to_json() for database in inaccessible],
        "tags": tags_of(live, inaccessible),
    }


class ReadAccess(ReadAction):
    """Store the diagnosis and the repairs that follow from it. No cause blocks the step."""

    async def verify(self, ctx: StepContext) -> Verified:
        reading = await _read_first(ctx)
        diagnosis = diagnose(reading)
        instances, others = [], []
        for access in reading.consumers:
            if access.resource.type != MANAGED_INSTANCE:
                others.append(access.resource.to_json())
            elif not access.unread:
                instances.append(access)
        rows = await each(partial(_record_instance, ctx), instances, at_once=_AT_ONCE)
        tags = [[path, path_tags] for row in rows for path, path_tags in row["tags"].items()]
        outputs = await _plan_triage(ctx, reading)
        identities = [[access.principal, access.resource.name] for access in reading.consumers]
        outputs |= with_excerpts(
            {"tags": tags, "consumers": others, IDENTITIES: identities}, ctx.objects.put_object
        )
        if diagnosis.affected:
            causes = [plain(asdict(cause)) for cause in list_found_causes(reading)]
            outputs[FOUND_CAUSES] = with_excerpts(causes, ctx.objects.put_object)
        outputs["non_groups"] = list(reading.non_groups)  # later steps don't search again
        # Without an inventory, only this tells the follow-up run where the HSM is.
        outputs["hsm_id"] = reading.hsm.id if reading.hsm else ""

        count = sum(len(access.inaccessible) for access in reading.consumers)
        owners = format_count(len(reading.consumers), "consumer" if others else "instance")
        verb = "is" if count == 1 else "are"
        text = f"{format_count(count, 'database')} of {owners} {verb} inaccessible"
        if diagnosis.causes:
            text += f": {'; '.join(cause.text for cause in diagnosis.causes[:3])}"
        evidence = {"access": outputs["access"], "instances": rows, "chains": diagnosis.to_json()}
        return Verified((ok("key-access", text),), outputs, evidence)

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return (
            "az rest --method get --url"
            f' "INSTANCE_ID/inaccessibleManagedDatabases?api-version={SQL.printed}"'
        )


KEY_ACCESS: Final = ReadAccess(
    ActionSpec(
        name=READ_ACCESS,
        title="Keep what is known of inaccessible databases and their keys",
        outputs=("access", "tags", "hsm_id", "grants_roles", "creates_endpoints"),
        repeat=Repeat.READ,
        rest="GET {mi}/inaccessibleManagedDatabases",
        expected_ms=10_000,
        recovers=True,
        needs=Needs(("target_hsm",)),
        reads=_FIRST_READS,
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

_fact: Final = partial(FactSpec, needs=Needs(("target_hsm",)), reads=_FIRST_READS)

FACTS: Final = (
    _fact("key-access", observe_key_access),
    _fact("lost-access", observe_lost_access),
    _fact(REPAIRS_FACT, observe_planned_repairs),
)
