"""Find what Azure would refuse a run: missing permissions, locks and deny assignments.

What is needed comes from `ActionSpec.permissions`. This is for Resource Manager's permissions;
`data_access` has the others. The conditions of assignments aren't evaluated, and roles and locks
can change during a run. So a finding is only a warning, and no warning is no guarantee.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.consumers import repoint_consumer
from drengine.actions.hsm import create
from drengine.actions.inventory.compare_endpoints import replacement_permissions
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage_facts import try_read
from drengine.actions.lookup.target import subscription_of_identity
from drengine.actions.sql import protectors
from drengine.actions.sql.fail_over import FAIL_OVER
from drengine.actions.sql.switching import switched_groups
from drengine.errors import AzureError
from drengine.model.azure_actions import lacking
from drengine.model.catalogue import ActionSpec, Needs
from drengine.model.cloud import Permission, find_named
from drengine.model.consumers import SQL_SERVER
from drengine.model.endpoints import Endpoint
from drengine.model.findings import Finding, Refusal, Severity, named, warn
from drengine.model.gather import each, gather
from drengine.model.ids import group_id, group_of, part_of_id
from drengine.model.restrictions import DENY_ASSIGNMENT, EVERYONE, Restriction
from drengine.rules.roles import restriction_warnings

Needed = dict[str, tuple[str, ...]]
"""Scope (a resource id) -> the actions that the run needs there."""

_Answer = Sequence[Permission] | str
"""What is allowed, or why that is not known."""

_SQL: Final = "Microsoft.Sql/managedInstances"
_HSM_WRITE: Final = "Microsoft.KeyVault/managedHSMs/write"
_RESULTS: Final = {
    _HSM_WRITE: "Microsoft.KeyVault/locations/managedHsmOperationResults/read",
    f"{_SQL}/keys/write": "Microsoft.Sql/locations/managedInstanceKeyAzureAsyncOperation/read",
    f"{_SQL}/encryptionProtector/write": (
        "Microsoft.Sql/locations/managedInstanceEncryptionProtectorAzureAsyncOperation/read"
    ),
}
"""A change -> the action that reads its result. Source: the page "Azure permissions"."""

_INSTANCE_READS: Final = (
    f"{_SQL}/read",
    *(f"{_SQL}/{part}/read" for part in ("keys", "encryptionProtector", "databases", "operations")),
    f"{_SQL}/inaccessibleManagedDatabases/read",
    "Microsoft.Sql/locations/instanceFailoverGroups/read",
)
_SEARCH_READS: Final = (
    "Microsoft.Resources/subscriptions/read",
    "Microsoft.KeyVault/deletedManagedHsms/read",
    "Microsoft.Compute/diskEncryptionSets/read",
    "Microsoft.Sql/servers/read",
    "Microsoft.Storage/storageAccounts/read",
    "Microsoft.Insights/diagnosticSettings/read",
    "Microsoft.Authorization/locks/read",
    "Microsoft.Authorization/roleAssignments/read",
)
"""What finds the users of an HSM's keys, and the settings that a new HSM must get."""

_LOSS_READS: Final = (
    f"{_SQL}/restorableDroppedDatabases/read",
    *(f"{_SQL}/databases/backup{term}TermRetentionPolicies/read" for term in ("Short", "Long")),
    (
        "Microsoft.Sql/locations/longTermRetentionManagedInstances"
        "/longTermRetentionManagedInstanceBackups/read"
    ),
    "Microsoft.Insights/eventtypes/values/read",
)
"""What a recovery reads to report what was lost, and since when."""


def needed(
    specs: Sequence[ActionSpec],
    inputs: Mapping[str, Any],
    subscription: str,
    instances: Sequence[str],
    consumers: Sequence[str] = (),
) -> Needed:
    """Return the Resource Manager permissions that the actions need, by scope.

    Those for a failover are left to `observe_failover_rights`, which knows the groups that need it.

    Parameters:
        inputs: of the runbook. They name the target HSM, its resource group and its identity.
        instances: resource ids of the managed instances that the run changes.
        consumers: resource ids of the other users of the keys that it switches.
    """
    target, subscription_id = [], f"/subscriptions/{subscription}"
    if inputs.get("resource_group"):
        group = group_id(subscription, str(inputs["resource_group"]))
        subscription_id = group.partition("/resourceGroups/")[0]
        # An HSM that doesn't exist yet has no role assignments of its own.
        name = None if any(spec.creates for spec in specs) else inputs.get("target_hsm")
        target = [f"{group}/providers/Microsoft.KeyVault/managedHSMs/{name}" if name else group]
    identity = str(inputs.get("storage_identity") or "")
    identities = [] if subscription_of_identity(identity) is None else [identity]
    found: Needed = {}
    for wanted in dict.fromkeys(spec.permissions for spec in specs):
        for scopes, actions in (
            (target, wanted.hsm_resource),
            ([subscription_id], wanted.subscription),
            (identities, wanted.identity),
            (instances, wanted.instances),
            *(([one], _of_type(one, wanted.consumers)) for one in consumers),
        ):
            for scope in scopes if actions else ():
                found[scope] = tuple(dict.fromkeys((*found.get(scope, ()), *actions)))
    return found


def _type_of(resource: str) -> str:
    """Return the type in a resource id in lower case; empty for a group or a subscription."""
    namespace, *rest = resource.lower().partition("/providers/")[2].split("/")
    return "/".join((namespace, *rest[::2]))


def _of_type(resource: str, actions: Iterable[str]) -> tuple[str, ...]:
    return tuple(one for one in actions if one.lower().startswith(f"{_type_of(resource)}/"))


async def observe_rights(ctx: StepContext) -> dict[str, Any]:
    """Which of the actions that the run needs are not among this principal's permissions?"""
    return await check_permissions(ctx, await _changes(ctx))


async def _changes(ctx: StepContext) -> Needed:
    switched = (ctx.plan.get("consumers") or {}).get("switched") or ()
    consumers = [str(consumer["id"]) for consumer in switched if _needs_request(ctx, consumer)]
    specs, inputs = ctx.planned_actions(), ctx.inputs
    if not inputs.get("resource_group") and any(spec.permissions.hsm_resource for spec in specs):
        inputs = {**inputs, **await _place_of(ctx, str(inputs.get("target_hsm") or ""))}
    return needed(specs, inputs, ctx.where.subscription, _instances(ctx), consumers)


def _needs_request(ctx: StepContext, consumer: Mapping[str, Any]) -> bool:
    """Whether a run changes a consumer. Under the old name it only revalidates SQL servers."""
    if consumer["type"] == SQL_SERVER or "target_hsm" not in ctx.inputs:
        return True
    return not ctx.target.holds(str(consumer["key_uri"]))


async def _place_of(ctx: StepContext, name: str) -> dict[str, str]:
    """Return the inputs that say where an HSM is; none if it isn't found."""
    if deleted := (ctx.plan.get("deleted") or {}).get("hsm_id"):
        # Its own role assignments and locks were deleted with it: only its group's apply.
        return {"resource_group": group_of(str(deleted)), "target_hsm": ""}
    hsms, _ = await try_read(ctx.cloud.hsms.all())
    hsm = find_named(hsms or (), name)
    return {"resource_group": group_of(hsm.id)} if hsm else {}


async def read_findings(ctx: StepContext) -> list[Finding]:
    """Return a warning for each scope at which the steps read what this principal may not read."""
    specs, changes = ctx.planned_actions(), await _changes(ctx)
    declared = {action for actions in changes.values() for action in actions}
    recovers = any(spec.brings_key_back for spec in specs)
    wanted: Needed = {}
    for scope, actions in changes.items():
        reads = [_RESULTS[action] for action in actions if action in _RESULTS]
        if _HSM_WRITE in actions:
            reads.append("Microsoft.KeyVault/managedHSMs/read")
            reads += _SEARCH_READS if recovers or any(spec.creates for spec in specs) else ()
        if _type_of(scope) == _SQL.lower():
            reads += _INSTANCE_READS
            reads += _LOSS_READS if recovers else ()
        if _type_of(scope) == "microsoft.managedidentity/userassignedidentities":
            reads.append("Microsoft.ManagedIdentity/userAssignedIdentities/read")
            reads.append("Microsoft.Authorization/roleAssignments/read")
        wanted |= {scope: tuple(one for one in reads if one not in declared)} if reads else {}
    if not (pairs := (await _by_roles(ctx, wanted))["lacking"]):
        return []
    text = f"principal {ctx.where.principal} may not do {_by_place(pairs)}"
    return [
        warn("rights", text, "The role Reader on the subscription allows that.").refusing(
            Refusal.POSSIBLE
        )
    ]


def _by_place(pairs: Iterable[Sequence[str]]) -> str:
    """Return actions with their scopes; those with the same scopes are named together."""
    places: dict[str, list[str]] = {}
    for scope, action in pairs:
        places.setdefault(action, []).append(scope.rsplit("/", 1)[-1])
    actions: dict[str, list[str]] = {}
    for action, names in places.items():
        actions.setdefault(named(names), []).append(action)
    return "; ".join(f"{', '.join(some)} on {where}" for where, some in actions.items())


async def observe_failover_rights(ctx: StepContext) -> dict[str, Any]:
    """May this principal fail the groups over that the plan names?"""
    members = [member for group in ctx.plan["lost"]["failovers"] for member in group["members"]]
    scopes = sorted({group_of(str(member["id"])) for member in members})
    return await check_permissions(
        ctx, dict.fromkeys(scopes, FAIL_OVER.spec.permissions.instance_groups)
    )


async def restriction_findings(ctx: StepContext, hsm_id: str = "") -> list[Finding]:
    """Return the locks and deny assignments that would refuse a recovery of today's estate.

    This is for the daily check, whose principal need not be the operator of a recovery. So only a
    lock on a user of the keys or on the network is a warning: it applies to everyone, and another
    resource group for the HSM doesn't avoid it.
    """
    seen = await _by_restrictions(ctx, _of_a_recovery(ctx, hsm_id))
    locks = [
        one
        for one in seen["restricted"]
        if one["kind"] != DENY_ASSIGNMENT and any(_type_of(scope) for scope, _ in one["refuses"])
    ]
    rest = seen | {"restricted": [one for one in seen["restricted"] if one not in locks]}
    found = restriction_warnings({"restricted": locks}, "locks")
    found += [replace(one, severity=Severity.INFO) for one in restriction_warnings(rest, "locks")]
    return [replace(one, message=f"in a recovery, {one.message}") for one in found]


async def operator_findings(ctx: StepContext, hsm_id: str = "") -> list[Finding]:
    """Return what the daily check's own principal would lack in a recovery: permissions and MFA.

    Both are only information. An identity that just takes backups is meant to lack them.
    """
    wanted = _of_a_recovery(ctx, hsm_id, ctx.inputs.get("storage_identity"))
    pairs = (await _by_roles(ctx, wanted))["lacking"]
    found = list(await ctx.cloud.identity.warnings())
    if pairs:
        text = f"principal {ctx.where.principal}, which runs this check, could not run a recovery"
        advice = (
            "That is fine if someone else recovers. To check their permissions, have them plan"
            " the recovery with --class tabletop."
        )
        found.append(warn("rights", f"{text}: it may not do {_by_place(pairs)}", advice))
    return [replace(one, severity=Severity.INFO) for one in found]


def _of_a_recovery(ctx: StepContext, hsm_id: str, identity: object = None) -> Needed:
    """Return what it takes to create the HSM and its endpoints again, and to switch its users."""
    actions = (create.CREATE, *protectors.ACTIONS, *repoint_consumer.ACTIONS)
    consumers = [str(one["id"]) for one in inventory_if_any(ctx).get("consumers") or ()]
    place = {"resource_group": hsm_id and group_of(hsm_id), "storage_identity": identity}
    specs = [action.spec for action in actions]
    found = needed(specs, place, ctx.where.subscription, _instances(ctx), consumers)
    for one in map(Endpoint.from_json, inventory_if_any(ctx).get("endpoints") or ()):
        for scope, action in () if one.unread else replacement_permissions(one):
            found[scope] = tuple(dict.fromkeys((*found.get(scope, ()), action)))
    return found


async def observe_groups(ctx: StepContext) -> list[str] | None:
    """In which groups is this principal? None if its token doesn't say."""
    try:
        groups = await ctx.cloud.identity.groups()
    except AzureError:
        return None
    return None if groups is None else sorted(group.lower() for group in groups)


async def check_permissions(ctx: StepContext, wanted: Needed) -> dict[str, Any]:
    """Return the missing permissions, and the locks and deny assignments in the way."""
    roles, restrictions = await gather(_by_roles(ctx, wanted), _by_restrictions(ctx, wanted))
    return roles | restrictions


async def _by_restrictions(ctx: StepContext, wanted: Needed) -> dict[str, Any]:
    """Return the locks and deny assignments in the way, from two lists for each subscription."""
    port, found, unread = ctx.cloud.subscription, list[Restriction](), list[list[str]]()

    async def read(subscription: str) -> None:
        lists = try_read(port.locks(subscription)), try_read(port.deny_assignments(subscription))
        for some, why in await gather(*lists):
            found.extend(some or ())
            unread.extend([[subscription, why]] if some is None else ())

    await each(read, sorted({part_of_id(scope, "subscriptions").lower() for scope in wanted}))
    is_personal = any(one.excluded or EVERYONE not in one.principals for one in found)
    groups = await observe_groups(ctx) if is_personal else []
    ids = {ctx.where.principal.lower(), *(groups or ())}
    restricted = [
        {
            "id": one.id,
            "name": one.name,
            "kind": one.kind,
            "scope": one.scope,
            "refuses": refused,
            "may_be_excluded": groups is None and bool(one.excluded),
            **({"notes": one.notes} if one.notes else {}),
        }
        for _, one in sorted({one.id: one for one in found}.items())
        if (refused := refused_by(one, wanted, ids))
    ]
    return {"restricted": restricted, "restrictions_unread": sorted(unread)}


def refused_by(restriction: Restriction, wanted: Needed, ids: Collection[str]) -> list[list[str]]:
    """Return each scope and action that a lock or a deny assignment refuses.

    Parameters:
        ids: of the principal and its groups, in lower case.
    """
    if {*ids} & {*restriction.excluded} or not {EVERYONE, *ids} & {*restriction.principals}:
        return []
    at = f"{restriction.scope.lower().rstrip('/')}/"
    if not at.startswith("/subscriptions/"):  # a management group above the listed subscription
        at = "/"

    def reaches(resource: str) -> bool:
        return resource == at or (restriction.is_inherited and resource.startswith(at))

    return [
        [scope, action]
        for scope, actions in sorted(wanted.items())
        if (own := f"{scope.lower()}/").startswith(at) or at.startswith(own)
        for action in actions
        if reaches(_addressed(scope, action)) and not lacking(restriction.refuses, [action])
    ]


def _addressed(scope: str, action: str) -> str:
    """Return the id of what an action changes, in lower case and with a slash at its end.

    A child has the name `*`, except for the protector: there is one, and it can be locked itself.
    """
    kind = action.lower().removesuffix("/action").rpartition("/")[0]
    if kind == _type_of(scope):
        return f"{scope.lower()}/"
    child = "encryptionprotector/current" if kind.endswith("/encryptionprotector") else "*"
    return f"{scope.lower()}/{child}/"


async def _by_roles(ctx: StepContext, wanted: Needed) -> dict[str, Any]:
    """Return which actions are not among this principal's permissions.

    A resource inherits from its group: it is asked itself only where the group does not do.
    """
    answers = await _answers(ctx, {group_of(scope) for scope in wanted})
    left = {
        scope: actions
        for scope, actions in wanted.items()
        if _is_short(answers[group_of(scope)], actions)
    }
    answers |= await _answers(ctx, left.keys() - answers.keys())
    unread = {scope: said for scope in left if isinstance(said := answers[scope], str)}
    return {
        "principal": ctx.where.principal,
        "scopes": len(wanted),
        "lacking": sorted(_pairs(left, answers)),
        "unread": sorted([scope, said] for scope, said in unread.items()),
    }


def _instances(ctx: StepContext) -> list[str]:
    return [str(member["id"]) for group in switched_groups(ctx) for member in group["members"]]


async def _answers(ctx: StepContext, scopes: Iterable[str]) -> dict[str, _Answer]:
    ordered = sorted(scopes)
    answers = await gather(*(_asked(ctx, scope) for scope in ordered))
    return dict(zip(ordered, answers, strict=True))


async def _asked(ctx: StepContext, scope: str) -> _Answer:
    try:
        return await ctx.cloud.subscription.permissions(scope)
    except AzureError as error:  # a missing permission is only a warning: it holds nothing up
        return error.message


def _is_short(answer: _Answer, actions: Iterable[str]) -> bool:
    return isinstance(answer, str) or bool(lacking(answer, actions))


def _pairs(left: Needed, by_scope: Mapping[str, _Answer]) -> Iterator[list[str]]:
    for scope, actions in left.items():
        answer = by_scope[scope]
        if not isinstance(answer, str):
            yield from ([scope, action] for action in lacking(answer, actions))


FACTS: Final = (
    FactSpec(
        "operator-rights",
        observe_rights,
        needs=Needs(at_times=("resource_group",)),
        reads=(
            "consumers.of",
            "hsm.deleted",
            "inventory",
            "protects_sql",
            "sqlmi.groups",
            "storage_identity",
            "written_off_instances",
        ),
    ),
    FactSpec("operator-groups", observe_groups),
    FactSpec("failover-rights", observe_failover_rights, needs=Needs(("region.lost",))),
)
