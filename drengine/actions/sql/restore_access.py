"""Give databases their key back: undo, one by one, what people approved as a mistake.

A cause that appears later may be a revocation that is meant: it is left alone, and the run stops.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Sequence
from typing import Any, Final

from drengine.actions.action import Absent, Action, Present, ProbeResult, StepContext, Verified
from drengine.actions.hsm.grants import ROLE_SETTLE_MS, grant_command
from drengine.actions.lookup.target import quick_spec
from drengine.actions.sql.key_access import read_access
from drengine.errors import GuardError, Waiting
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs, Parameter, Permissions
from drengine.model.cloud import Operation, RoleAssignment
from drengine.model.findings import block, counted, named, ok
from drengine.model.gather import AT_ONCE, send_each
from drengine.model.hsm_roles import CRYPTO_SERVICE_USER
from drengine.model.known_inputs import given_object
from drengine.rules.key_access import Cause, Fix, causes_of
from drengine.shell import command

_LONGER_SECONDS: Final = 90 * 86_400
"""So much longer an expired key is valid, from now on."""

_CLOCKS_SECONDS: Final = 300


class RestoreAccess(Action):
    """Remove what keeps instances from their key, many causes of a kind a send.

    Source: PATCH /keys/{name}/{version}, POST /deletedkeys/{name}/recover,
    PUT {scope}/providers/Microsoft.Authorization/roleAssignments/{name}.
    """

    stays = "databases need their key"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        causes = await _causes(ctx)
        if not causes:
            return Present({}, _nothing_left(ctx))
        return Absent("; ".join(cause.text for cause in causes[:3]))

    async def before(self, ctx: StepContext) -> JsonObject:
        """Name the causes that are removed, each with what is sent for it.

        Raises:
            GuardError: a cause is new since people approved, or needs another runbook.
            Waiting: people must remove one.
        """
        causes = await _causes(ctx)
        if causes and causes[0].fix is Fix.RUNBOOK:
            raise GuardError(f"{causes[0].text}; nothing was sent", hint=causes[0].how)
        known = {one.id for one in _approved(ctx)}
        if new := [cause for cause in causes if not _is_among(known, cause)]:
            raise GuardError(
                f"{new[0].text}: no one has approved this change, because the run did not see the"
                " problem when it began; it may be intended, and nothing was sent for it",
                hint=command(
                    "Ask the security officer. Where it is a mistake, too: drengine cancel {}, then"
                    " make a new plan",
                    ctx.root,
                ),
            )
        own = [(one.id, one.request) for one in causes if one.request]
        if causes and not own:
            raise Waiting(
                f"the run waits for people: {causes[0].text}; {causes[0].how}",
                hint=command("Then: drengine resume {}", ctx.root),
            )
        alike = [(one, request) for one, request in own if request.keys() == own[0][1].keys()]
        return {"causes": {one: _with_dates(has, ctx.now_ms) for one, has in alike[:AT_ONCE]}}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        hsm = ctx.cloud.hsm(ctx.target.uri)

        async def send(request: JsonObject) -> None:
            if name := request.get("recover"):
                await hsm.recover_key(str(name))
            elif kid := request.get("change"):
                await hsm.change_key(str(kid), request["attributes"])
            elif grant := request.get("grant"):
                await hsm.put_role_assignment(_assignment(ctx, *map(str, grant)))

        await send_each(send, ctx.before["causes"].values())
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        """Look whether these causes are gone, and whether others are left."""
        causes, sent = await _causes(ctx), ctx.before.get("causes") or {}
        if late := [cause.id for cause in causes if cause.id in sent]:
            return Verified((block("key-access", f"not gone yet: {named(late)}"),), again_ms=5_000)
        if causes:
            return Verified(
                (ok("key-access", f"{counted(len(causes), 'cause is', 'causes are')} left"),),
                more=True,
            )
        return Verified((ok("key-access", _nothing_left(ctx)),))

    def manual(self, ctx: StepContext) -> str:
        """Return the az commands of what is approved."""
        name = ctx.target.name
        requests = [cause.request for cause in _approved(ctx) if cause.request]
        if not requests:
            usual = "az keyvault key set-attributes --hsm-name {} -n KEY --version VERSION"
            return f"{command(usual, name)} --enabled true"
        return "\n".join(_az(name, request) for request in requests)


async def _causes(ctx: StepContext) -> Sequence[Cause]:
    """Return what must be removed before the next step; what SQL said of the network may be past.

    What people do for one instance holds up no other: the run of its group waits for that.
    """
    facts, _ = await read_access(ctx)
    causes = [cause for cause in causes_of(facts) if not cause.id.startswith("network:")]
    if given_object(ctx.inputs, "group"):
        return causes
    return [one for one in causes if one.fix is not Fix.PEOPLE or one.holds_all]


def _nothing_left(ctx: StepContext) -> str:
    if given_object(ctx.inputs, "group"):
        return "nothing keeps these instances from their key"
    return "nothing is left that keeps all instances from their key, or that the run can remove"


def _approved(ctx: StepContext) -> Sequence[Cause]:
    known = ctx.values["approved"]
    return causes_of(known) if known else ()  # in a tabletop it is empty


def _is_among(known: Collection[str], cause: Cause) -> bool:
    """Whether people saw a cause, or it follows from one: a new identity has no role yet."""
    kind, _, about = cause.id.partition(":")
    return cause.id in known or (kind == "role" and f"identity:{about.split(':')[0]}" in known)


def _with_dates(request: JsonObject, now_ms: int) -> dict[str, Any]:
    """Return a request with the dates that a key version gets."""
    if "attributes" not in request:
        return dict(request)
    now = now_ms // 1000
    dates = {"exp": now + _LONGER_SECONDS, "nbf": now - _CLOCKS_SECONDS}
    attributes = {
        name: dates[name] if value is None else value
        for name, value in request["attributes"].items()
    }
    return {**request, "attributes": attributes}


def _assignment(ctx: StepContext, principal: str, scope: str) -> RoleAssignment:
    """Return a role assignment whose name tells what it grants: made again it is the same."""
    name = uuid.uuid5(uuid.NAMESPACE_URL, f"{ctx.target.uri}#{principal}#{scope}#restored")
    return RoleAssignment(str(name), scope, CRYPTO_SERVICE_USER, principal)


def _az(hsm: str, request: JsonObject) -> str:
    if name := request.get("recover"):
        return command("az keyvault key recover --hsm-name {} -n {}", hsm, name)
    if kid := request.get("change"):
        options = {"enabled": "--enabled true", "exp": "--expires UTC", "nbf": "--not-before UTC"}
        named = " ".join(options[one] for one in request["attributes"])
        return command(f"az keyvault key set-attributes --id {{}} {named}", kid)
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
