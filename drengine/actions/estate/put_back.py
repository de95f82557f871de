"""Put recorded resources back: read each one, create it if it is absent, and read it back.

`KINDS` has a row for each kind. What exists and differs is never overwritten. It becomes a manual
task, as does everything that the operator lacks a permission for: these permissions are optional.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, Final, Literal, cast

from drengine.actions.action import (
    Absent,
    Action,
    Busy,
    Kept,
    Present,
    ProbeResult,
    StepContext,
    Verified,
    known_operation,
)
from drengine.actions.consumers.compare_consumers import (
    consumer_changes,
    rotation_changes,
    send_rotation,
)
from drengine.actions.drills.readiness import ended, problem_of
from drengine.actions.estate.compare_instances import serving_key_changes
from drengine.actions.estate.plan_reseed import group_changes
from drengine.actions.hsm.network import firewall_changes
from drengine.actions.inventory.compare_endpoints import (
    GIVEN_UP,
    endpoint_changes,
    first_endpoint_changes,
    given_up,
    left_out_changes,
    planned_network,
)
from drengine.actions.inventory.compare_extensions import (
    azure_role_changes,
    diagnostic_changes,
    lock_changes,
)
from drengine.actions.inventory.compare_hsm import tag_and_identity_changes
from drengine.actions.inventory.hsm_settings import send_setting, setting_changes
from drengine.actions.inventory.refusals import (
    add_remedy,
    around_locks,
    find_known_code,
    unlock_target,
)
from drengine.actions.permissions import check_permissions
from drengine.actions.regions.add_region import region_changes
from drengine.actions.sql.compare_settings import (
    protector_changes,
    retention_changes,
    send_protector,
    send_retention,
    send_tags,
    tag_changes,
)
from drengine.actions.standby.compare import standby_changes
from drengine.errors import AzureError, InputError
from drengine.model.canonical import JsonObject, decode, encode
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import Operation, OperationStatus, find_named
from drengine.model.findings import block, counted, named, ok, warn
from drengine.model.follow_up import CONSUMERS, FAILOVER_GROUPS
from drengine.model.gather import each
from drengine.model.inventory import OptionalMember
from drengine.model.key_state import Cause
from drengine.model.resources import Change, ConsumerChange, Next, one_line
from drengine.model.restrictions import DENY_ASSIGNMENT

_RULE: Final = "put-back"
_PROBLEM: Final = "problem"
_BUSY_CODES: Final = ("AnotherOperationInProgress", "ConflictError", "RetryableError")
_AT_ONCE: Final = 8
_MANY: Final = 200
_NOT_APPROVED: Final = "it wasn't among the approved changes; the next follow-up run can restore it"
_SENDS: Final = (Next.PUT, Next.DELETE)


async def send_to_resource_manager(ctx: StepContext, request: JsonObject) -> Operation | None:
    """Send a request with the members `id`, `next` and `body`, and perhaps `deletes`."""
    resources, body = ctx.cloud.resources, cast("JsonObject", request["body"])
    if request["next"] == Next.DELETE:
        return await resources.delete_resource(str(request.get("deletes") or request["id"]))
    return await resources.put_resource(str(request["id"]), body)


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of recorded resource.

    Attributes:
        title: what they are, such as "private endpoints".
        compare: returns its resources in the order in which they are created. It also runs while
            planning, when there is no run yet.
        left_out: returns those that the plan left to people. They block no other.
        member: the member of the inventory that records them, if earlier inventories lack it.
        is_often_unread: the documented roles of the daily job can't read them, so that doesn't
            count against the protection.
        send: sends one request.
        is_batched: its resources are independent and can be thousands. All are sent together, and
            read back instead of polled.
        is_all_or_nothing: one missing permission leaves all of them to people.
        is_checked_only: other steps restore them; they are only listed and proved.
        has_own_gate: another gate than that of the planned changes approves them.
    """

    title: str
    compare: Callable[[StepContext], Awaitable[Sequence[Change]]]
    _: KW_ONLY
    left_out: Callable[[StepContext], Awaitable[Sequence[Change]]] | None = None
    member: OptionalMember | Literal[""] = ""
    is_often_unread: bool = False
    send: Callable[[StepContext, JsonObject], Awaitable[Operation | None]] = (
        send_to_resource_manager
    )
    is_batched: bool = False
    is_all_or_nothing: bool = False
    is_checked_only: bool = False
    has_own_gate: bool = False


KINDS: Final[Mapping[str, Kind]] = {
    # With its first endpoint, an HSM's name becomes an alias into the private zone, and stops
    # resolving in each network whose zone has no record. So half of them can be worse than none.
    "endpoints": Kind(
        "private endpoints", endpoint_changes, left_out=left_out_changes, is_all_or_nothing=True
    ),
    "firewall": Kind("the firewall", firewall_changes, is_checked_only=True),
    # The HSM's resource
    "tags-and-identities": Kind(
        "the HSM's tags and identities", tag_and_identity_changes, is_checked_only=True
    ),
    "diagnostics": Kind("diagnostic settings", diagnostic_changes, member="diagnostic_settings"),
    "azure-roles": Kind("Azure role assignments", azure_role_changes, member="azure_roles"),
    "locks": Kind("locks", lock_changes, member="locks"),
    # Inside the HSM, and other users of its keys
    "hsm-settings": Kind(
        "the HSM's settings",
        setting_changes,
        member="hsm_settings",
        is_often_unread=True,
        send=send_setting,
    ),
    CONSUMERS: Kind("other users of the keys", consumer_changes, is_checked_only=True),
    "server-rotation": Kind(
        "automatic key rotation of SQL servers", rotation_changes, send=send_rotation
    ),
    # Failover groups
    FAILOVER_GROUPS: Kind(
        "failover groups and databases", group_changes, is_checked_only=True, has_own_gate=True
    ),
    # Settings of databases and instances
    "protectors": Kind("TDE protectors", serving_key_changes, is_checked_only=True),
    "retention": Kind(
        "the backup retention of every database",
        retention_changes,
        member="retention_known",
        send=send_retention,
        is_batched=True,
    ),
    "database-tags": Kind("tags of databases", tag_changes, send=send_tags, is_batched=True),
    "rotation": Kind(
        "automatic rotation of managed instances", protector_changes, send=send_protector
    ),
    # Standby and regions
    "standby": Kind("standbys", standby_changes, member="standbys", is_checked_only=True),
    "regions": Kind("the second region", region_changes, is_checked_only=True),
}


@dataclass(frozen=True, slots=True)
class Survey:
    """The resources of a kind, and why all that are missing are left to people."""

    changes: Sequence[Change]
    obstacles: Sequence[str] = ()

    @property
    def missing(self) -> list[Change]:
        """Those that are not in place."""
        return [one for one in self.changes if one.next is not Next.NOTHING]

    @property
    def due(self) -> list[Change]:
        """Those that can get their request now."""
        return [] if self.obstacles else [one for one in self.changes if one.next in _SENDS]


def _kind(name: str) -> Kind:
    if name not in KINDS:
        raise InputError(f"'{name}' is no kind of resource", hint=f"Use: {', '.join(KINDS)}")
    return KINDS[name]


async def survey(ctx: StepContext, name: str) -> Survey:
    """Compare the resources of a kind, and find out which of the missing ones can be created."""
    planned, left_out = await survey_planned(ctx, name), _kind(name).left_out
    changes = [await explain_failure(ctx, change) for change in planned.changes]
    if left_out:
        changes += await left_out(ctx)
    return replace(planned, changes=changes)


async def explain_failure(ctx: StepContext, change: Change) -> Change:
    """Return a change as a manual task. If this run has tried it, its command would fail, too."""
    change = await unlock_target(ctx, await add_remedy(ctx, change))
    if change.next not in _SENDS or change.why:
        return change
    if not isinstance(change, ConsumerChange) or change.id not in (_approved_ids(ctx) or ()):
        return change
    if change.state.cause in (Cause.ON_LOST_HSM, Cause.INACCESSIBLE):
        # The switch is a child run. Only that run has Azure's response, and it lists its own task.
        why = "this run tried and failed; its manual task has the cause and the next step"
        return replace(change, why=why, commands=(), advice="")
    return change


def _approved_ids(ctx: StepContext) -> set[str] | None:
    """Return the ids of the changes that a gate lists; None if the plan has no such list."""
    planned = ctx.plan.get("changes")
    if not isinstance(planned, Mapping) or "by_run" not in planned:
        return None
    return {entry["id"] for entry in planned["by_run"]}


async def survey_planned(ctx: StepContext, name: str) -> Survey:
    """Do the same without the resources that the plan left out."""
    kind = _kind(name)
    changes = await kind.compare(ctx)
    changes = _left_to_people(changes, given_up(ctx))
    if not kind.has_own_gate:
        changes = await _leave_unapproved_to_people(ctx, kind, changes)
    possible = [one for one in changes if one.next not in (Next.NOTHING, Next.PEOPLE)]
    if not possible or (ctx.sends and kind.is_all_or_nothing):
        return Survey(changes)
    refusals, locks = await _refusals(ctx, possible)
    changes = [around_locks(one, locks) for one in changes]
    if not kind.is_all_or_nothing:
        return Survey(_left_to_people(changes, {key: named(why) for key, why in refusals.items()}))
    differing = [f"{one.title}: {one.why}" for one in changes if one.next is Next.PEOPLE]
    if differing and planned_network(ctx).get("has_public_path"):
        return Survey(changes, differing)
    return Survey(changes, _all_reasons(refusals))


def _left_to_people(changes: Iterable[Change], reasons: Mapping[str, str]) -> list[Change]:
    return [
        replace(one, next=Next.PEOPLE, why=reasons[one.id])
        if one.id in reasons and one.next is not Next.NOTHING
        else one
        for one in changes
    ]


async def _leave_unapproved_to_people(
    ctx: StepContext, kind: Kind, changes: list[Change]
) -> list[Change]:
    """Leave the changes to people that a gate didn't list, if the plan has such a list.

    The usual reason is a missing permission or a lock, so those are read again and named.
    """
    approved = _approved_ids(ctx)
    if approved is None:
        return changes
    due = [change for change in changes if change.next in _SENDS]
    unapproved = [change for change in due if change.id not in approved]
    refusals, locks = await _refusals(ctx, unapproved)
    shared = _all_reasons(refusals) if kind.is_all_or_nothing else []
    reasons = {
        change.id: "; ".join(refusals.get(change.id, shared)) or _NOT_APPROVED
        for change in unapproved
    }
    return _left_to_people([around_locks(change, locks) for change in changes], reasons)


def _all_reasons(refusals: Mapping[str, Sequence[str]]) -> list[str]:
    return [*dict.fromkeys(why for reasons in refusals.values() for why in reasons)]


async def _refusals(
    ctx: StepContext, changes: Sequence[Change]
) -> tuple[dict[str, list[str]], list[JsonObject]]:
    """Return for each change why Azure would refuse it, and the locks among those causes."""
    wanted: dict[str, tuple[str, ...]] = {}
    for scope, action in dict.fromkeys(pair for one in changes for pair in one.permissions):
        wanted[scope] = (*wanted.get(scope, ()), action)
    if not wanted:
        return {}, []
    seen = await check_permissions(ctx, wanted)
    why = {
        (scope, action): f"the operator lacks the permission {action} on {scope}"
        for scope, action in seen["lacking"]
    }
    for one in seen["restricted"]:
        for scope, action in () if one["may_be_excluded"] else one["refuses"]:
            why[scope, action] = f"{one['name']} ({one['kind']}) refuses {action}"
    found = {one.id: [why[pair] for pair in one.permissions if pair in why] for one in changes}
    locks = [one for one in seen["restricted"] if one["kind"] != DENY_ASSIGNMENT]
    return {key: reasons for key, reasons in found.items() if reasons}, locks


def _requests(ctx: StepContext) -> list[JsonObject]:
    """Return the requests of the step's last intent."""
    batch: Any = ctx.before.get("batch")
    found: Any = decode(ctx.objects.get_object(batch)) if batch else ctx.before.get("requests")
    return list(found or ())


def _build_request(change: Change) -> JsonObject:
    body = change.body if change.next is Next.PUT else {}
    request: JsonObject = {"id": change.id, "next": str(change.next), "body": body}
    return {**request, "deletes": change.deletes} if change.deletes else request


async def _with_remedies(ctx: StepContext, missing: Sequence[Change]) -> Sequence[Change]:
    """Return the changes that the step leaves, as the run's later steps will list them."""
    if not any(find_known_code(change.why) for change in missing):
        return missing
    # This step no longer compares what it has given up, but a remedy depends on what is there.
    later = await survey(replace(ctx, step=""), str(ctx.values["kind"]))
    tasks = {change.id: change for change in later.missing}
    return [tasks.get(change.id, change) for change in missing]


def _limited(reasons: Mapping[str, str]) -> dict[str, str]:
    """Return as many reasons as a journal record has room for."""
    return {key: why[:300] for key, why in list(reasons.items())[:_MANY]}


async def _of_step(ctx: StepContext) -> Survey:
    """Return the resources that the step works on."""
    found = await survey_planned(ctx, str(ctx.values["kind"]))
    if ctx.values.get("only_first"):
        # An obstacle to any of the endpoints still counts, because the survey covers them all.
        return replace(found, changes=first_endpoint_changes(ctx, found.changes))
    if not ctx.values.get("only_delete"):
        return found
    return replace(found, changes=[x for x in found.changes if x.next in (Next.DELETE, Next.WAIT)])


class PutBack(Action):
    """Create the recorded resources of a kind that are missing, one request after the other."""

    async def probe(self, ctx: StepContext) -> ProbeResult:
        if known := await known_operation(ctx, self):
            return known
        found = await _of_step(ctx)
        if busy := [one for one in found.changes if one.next is Next.WAIT]:
            return Busy(f"Azure is working on {busy[0].title}")
        if not found.due:
            return Present({}, "nothing is left that this run can create", by_anyone=True)
        hsm = find_named(await ctx.cloud.hsms.all(), ctx.target.name)
        if hsm is not None and hsm.provisioning_state.lower() == "updating":
            return Busy(f"{hsm.name} is being updated")
        return Absent(f"{found.due[0].title} is missing")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Record the requests, so that the journal has each id and body."""
        name = str(ctx.values["kind"])
        due = (await _of_step(ctx)).due[: None if _kind(name).is_batched else 1]
        requests = [_build_request(change) for change in due]
        if len(requests) > 1:
            return {"batch": ctx.objects.put_object(encode(requests)), "count": len(requests)}
        return {"requests": requests, "commands": one_line(due)}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        kind, requests = _kind(str(ctx.values["kind"])), _requests(ctx)
        refused: dict[str, str] = {}

        async def send(request: JsonObject) -> Operation | None:
            try:
                return await kind.send(ctx, request)
            except AzureError as error:
                if error.transient or error.service_code in _BUSY_CODES:
                    raise
                refused[str(request["id"])] = error.message
                return None

        operations = await each(send, requests, at_once=_AT_ONCE)
        if len(operations) == 1 and operations[0] is not None:
            return operations[0]
        return {GIVEN_UP: _limited({**given_up(ctx), **refused})}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        """Follow the operation. One that fails counts as ended, so that the others still follow."""
        status = await super().poll(ctx, operation)
        return status if status.error_code in _BUSY_CODES else ended(status)

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        return problem_of(status) if status.error_code else {}

    async def verify(self, ctx: StepContext) -> Verified:
        sent = {(str(one["id"]), str(one["next"])) for one in _requests(ctx)}
        problem = (ctx.outputs.get(ctx.step) or {}).get(_PROBLEM)
        failed = {**given_up(ctx), **{key: str(problem) for key, _ in sent if problem}}
        here = replace(ctx, outputs={**ctx.outputs, ctx.step: {GIVEN_UP: failed}})
        found = await _of_step(here)
        for one in found.changes:
            if one.next is Next.WAIT or (one.id, one.next) in sent:
                again_ms = 5_000 if len(found.changes) < _MANY else 60_000
                return Verified((block(_RULE, f"{one.title} is not ready yet"),), again_ms=again_ms)
        left = {one.id: one.why for one in found.changes if one.next is Next.PEOPLE}
        outputs: JsonObject = {GIVEN_UP: _limited({**failed, **left}), _PROBLEM: ""}
        done = [one for one in found.changes if one.next is Next.NOTHING]
        text = f"{len(done)} of {counted(len(found.changes), 'resource')} in place"
        if ctx.values.get("only_delete"):  # the step that creates them reports what is in the way
            text = f"{counted(len(found.changes) + len(failed), 'unusable resource')} left"
            return Verified((ok(_RULE, text),), outputs, more=bool(found.due))
        if found.due:
            return Verified((ok(_RULE, text),), outputs, more=True)
        evidence = {"resources": [one.id for one in done[:_MANY]]}
        if not found.missing:
            finding = ok(_RULE, f"{text}: {named([one.title for one in done])}")
        else:
            missing = await _with_remedies(here, found.missing)
            why = [*found.obstacles] or [f"{one.title}: {one.why}" for one in missing if one.why]
            finding = warn(_RULE, f"not created: {named(why)}; {text}", one_line(missing[:10]))
        return Verified((finding,), outputs, evidence)

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep them, and name them."""
        ids = [one.id for one in await _kind(str(ctx.values["kind"])).compare(ctx)]
        return Kept(f"something may already use these: {named(ids)}")

    def manual(self, ctx: StepContext) -> str:
        return str(ctx.before.get("commands") or "# the plan lists the commands")


PUT_BACK: Final = PutBack(
    ActionSpec(
        name="resources.put_back",
        title="Create the recorded resources that are missing",
        parameters=(
            Parameter("kind", f"one of: {', '.join(KINDS)}", type="string"),
            Parameter(
                "only_delete",
                "true to only delete the unusable ones, which a later step creates again",
                required=False,
                type="bool",
            ),
            Parameter(
                "only_first",
                "true to create only the private endpoints that this machine needs",
                required=False,
                type="bool",
            ),
        ),
        in_production="restores recorded resources and settings",
        repeat=Repeat.BY_NAME,
        rest="PUT or DELETE {resource id}",
        quiet_ms=30_000,
        poll_ms=5_000,
        settle_ms=600_000,
        expected_ms=120_000,
        expected_source="planning value; one recorded private endpoint took up to 5 minutes",
        connects_with=("kind", "endpoints"),
        connection_ms=310_000,
        outlasts="resources that were put back, such as private endpoints",
        needs=Needs(("target_hsm",)),
        reads=("estate.changes", "hsm.network"),
        permissions=Permissions(optional=("Microsoft.Network/privateEndpoints/write",)),
    )
)

ACTIONS: Final = (PUT_BACK,)
