"""Give databases access to their key again, by undoing the changes that people approved undoing.

A cause that appears after the approval may be an intended revocation. It is left as it is, and the
run stops.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Sequence
from typing import Any, Final

from drengine.actions.action import Absent, Action, Present, ProbeResult, StepContext, Verified
from drengine.actions.hsm.grants import ROLE_SETTLE_MS, grant_command
from drengine.actions.lookup.target import quick_spec
from drengine.actions.rules.key_access import AccessCause, Fix, causes_of
from drengine.actions.sql.key_access import read_access
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import GuardError, Waiting
from drengine.common.gather import AT_ONCE, send_each
from drengine.common.shell import command
from drengine.common.text import format_count, format_names
from drengine.common.traits import Trait
from drengine.engine.state.operations import Operation
from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER
from drengine.runbook.types.catalogue import Needs, Parameter, Permissions
from drengine.runbook.types.findings import block, ok
from drengine.runbook.types.known_inputs import given_object

_EXTENSION_SECONDS: Final = 90 * 86_400
"""An expired key version is made valid for this long from now."""

_CLOCK_SKEW_SECONDS: Final = 300


class RestoreAccess(Action):
    """Remove what keeps instances from their key. Each send removes several causes of one kind.

    Source: PATCH /keys/{name}/{version}, POST /deletedkeys/{name}/recover,
    PUT {scope}/providers/Microsoft.Authorization/roleAssignments/{name}.
    """

    stays = "databases need their key"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Return `Present` if no cause is left that this step must remove or wait for."""
        causes = await _read_causes(ctx)
        if not causes:
            return Present({}, _describe_nothing_left(ctx))
        return Absent("; ".join(cause.text for cause in causes[:3]))

    async def before(self, ctx: StepContext) -> JsonObject:
        """Choose the next batch of requests that give instances access to their key again.

        The result's `causes` maps the id of each cause to its request. All requests of a batch are
        of one kind: recover a key, change a key version, or assign a role.

        Raises:
            GuardError: a cause has appeared since the approval, or needs another runbook.
            Waiting: only causes that people must remove are left.
        """
        causes = await _read_causes(ctx)
        if causes and causes[0].fix is Fix.RUNBOOK:
            raise GuardError(f"{causes[0].text}; nothing was sent", hint=causes[0].how)
        approved_ids = {cause.id for cause in _approved_causes(ctx)}
        if unapproved := [cause for cause in causes if not _is_approved(approved_ids, cause)]:
            raise GuardError(
                f"{unapproved[0].text}: no one has approved this change, because the run did not"
                " see the problem when it began; it may be intended, and nothing was sent for it",
                hint=command(
                    "Ask the security officer. Where it is a mistake, too: drengine cancel {}, then"
                    " make a new plan",
                    ctx.root,
                ),
            )
        requests = [(cause.id, cause.request) for cause in causes if cause.request]
        if causes and not requests:
            raise Waiting(
                f"the run waits for people: {causes[0].text}; {causes[0].how}",
                hint=command("Then: drengine resume {}", ctx.root),
            ).with_traits(Trait.PLANNED_WAIT)
        # Requests with the same fields are of the same kind.
        same_kind = [
            (cause_id, request)
            for cause_id, request in requests
            if request.keys() == requests[0][1].keys()
        ]
        batch = {
            cause_id: _with_dates(request, ctx.now_ms) for cause_id, request in same_kind[:AT_ONCE]
        }
        return {"causes": batch}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """Send the requests that `before` chose to the target HSM, concurrently."""
        hsm = ctx.cloud.hsm(ctx.target.uri)

        async def send(request: JsonObject) -> None:
            if name := request.get("recover"):
                await hsm.recover_key(str(name))
            elif kid := request.get("change"):
                await hsm.change_key(str(kid), request["attributes"])
            elif grant := request.get("grant"):
                await hsm.put_role_assignment(_build_role_assignment(ctx, *map(str, grant)))

        await send_each(send, ctx.before["causes"].values())
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        """Block until the last batch's causes are gone; ask for another batch if others remain."""
        causes = await _read_causes(ctx)
        sent = ctx.before.get("causes") or {}
        if pending := [cause.id for cause in causes if cause.id in sent]:
            text = f"not gone yet: {format_names(pending)}"
            return Verified((block("key-access", text),), again_ms=5_000)
        if causes:
            text = f"{format_count(len(causes), 'cause is', 'causes are')} left"
            return Verified((ok("key-access", text),), more=True)
        return Verified((ok("key-access", _describe_nothing_left(ctx)),))

    def manual(self, ctx: StepContext) -> str:
        """Return the az commands that remove the approved causes."""
        name = ctx.target.name
        requests = [cause.request for cause in _approved_causes(ctx) if cause.request]
        if not requests:
            usual = "az keyvault key set-attributes --hsm-name {} -n KEY --version VERSION"
            return f"{command(usual, name)} --enabled true"
        return "\n".join(_format_az_command(name, request) for request in requests)


async def _read_causes(ctx: StepContext) -> Sequence[AccessCause]:
    """Return the current reasons why instances can't use their key that this step must resolve.

    Network causes are left out, because SQL's report of them may be out of date. A cause that
    people must remove is included only if it blocks all instances, or if this is the child run of
    one group. So a problem of one instance doesn't delay the others.
    """
    facts, _ = await read_access(ctx)
    causes = [cause for cause in causes_of(facts) if not cause.id.startswith("network:")]
    if given_object(ctx.inputs, "group"):
        return causes
    return [cause for cause in causes if cause.fix is not Fix.PEOPLE or cause.blocks_all]


def _describe_nothing_left(ctx: StepContext) -> str:
    """Return the message that no cause is left, worded for one group's run or the whole run."""
    if given_object(ctx.inputs, "group"):
        return "nothing keeps these instances from their key"
    return "nothing is left that keeps all instances from their key, or that the run can remove"


def _approved_causes(ctx: StepContext) -> Sequence[AccessCause]:
    """Return the causes in the facts that people approved at the gate; empty without such facts."""
    facts = ctx.values["approved"]
    return causes_of(facts) if facts else ()  # in a tabletop it is empty


def _is_approved(approved_ids: Collection[str], cause: AccessCause) -> bool:
    """Whether people approved a cause, or one that it follows from.

    A missing role follows from a missing identity, because the new identity has no role yet.
    """
    if cause.id in approved_ids:
        return True
    kind, _, subject = cause.id.partition(":")
    return kind == "role" and f"identity:{subject.split(':')[0]}" in approved_ids


def _with_dates(request: JsonObject, now_ms: int) -> dict[str, Any]:
    """Return a request with dates in place of None for a key version's `exp` and `nbf`.

    The version then expires in 90 days, or is valid from five minutes ago. Any other request is
    returned unchanged.
    """
    if "attributes" not in request:
        return dict(request)
    now_seconds = now_ms // 1000
    dates = {"exp": now_seconds + _EXTENSION_SECONDS, "nbf": now_seconds - _CLOCK_SKEW_SECONDS}
    attributes = {
        name: dates[name] if value is None else value
        for name, value in request["attributes"].items()
    }
    return {**request, "attributes": attributes}


def _build_role_assignment(ctx: StepContext, principal: str, scope: str) -> RoleAssignment:
    """Return a role assignment whose name is derived from the grant, so a repeat is the same."""
    name = uuid.uuid5(uuid.NAMESPACE_URL, f"{ctx.target.uri}#{principal}#{scope}#restored")
    return RoleAssignment(str(name), scope, CRYPTO_SERVICE_USER, principal)


def _format_az_command(hsm: str, request: JsonObject) -> str:
    """Return the az command for a request that recovers a key, changes it, or assigns a role."""
    if name := request.get("recover"):
        return command("az keyvault key recover --hsm-name {} -n {}", hsm, name)
    if kid := request.get("change"):
        options = {"enabled": "--enabled true", "exp": "--expires UTC", "nbf": "--not-before UTC"}
        arguments = " ".join(options[attribute] for attribute in request["attributes"])
        return command(f"az keyvault key set-attributes --id {{}} {arguments}", kid)
    principal, scope = request["grant"]
    return grant_command(hsm, str(principal), str(scope))


RESTORE_ACCESS: Final = RestoreAccess(
    quick_spec(
        name="sql.restore_access",
        title="Give instances access to their key again",
        in_production="restores access to keys",
        parameters=(
            Parameter("approved", "the facts `key-access` that people approved", type="object"),
        ),
        changes_roles=True,
        rest="PATCH /keys/{name}/{version}; POST /deletedkeys/{name}/recover; PUT roleAssignments",
        settle_ms=ROLE_SETTLE_MS,
        brings_key_back=True,
        expected_ms=60_000,
        recovers=True,
        needs=Needs(("target_hsm",)),
        reads=("inventory", "protects_sql", "sqlmi.groups", "written_off_instances"),
        permissions=Permissions(
            inside_hsm=(
                "keys/write/action",
                "keys/deletedKeys/recover/action",
                "roleAssignments/write/action",
                "keys/deletedKeys/read/action",
            )
        ),
    )
)

ACTIONS: Final = (RESTORE_ACCESS,)
