"""Find out whether an instance has its role on an HSM through a Microsoft Entra group.

An HSM lists only the group's id, and reading the members needs permissions in Microsoft Graph. But
an inventory shows that an instance used its key without a role of its own, and the instance itself
can be asked to try the key.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.target import key_parts
from drengine.actions.lookup.target_keys import read_target_keys
from drengine.errors import AzureError, UnknownOutcome
from drengine.model.canonical import JsonObject
from drengine.model.cloud import Operation, OperationState, OperationStatus, RoleAssignment
from drengine.model.hsm_roles import CRYPTO_SERVICE_USER, CRYPTO_USER
from drengine.model.ids import is_same_id

VALIDATION: Final = "validation"
"""The output with the result of the last validation: `VALID`, or why it failed."""

VALID: Final = "valid"

_TIMEOUT_MS: Final = 30_000
"""Databases wait meanwhile, so after this the instance gets a role of its own."""


def possible_groups(
    ctx: StepContext,
    scope: str,
    assignments: Iterable[RoleAssignment],
    members: Iterable[Mapping[str, Any]] = (),
) -> set[str]:
    """Return who may use the keys of a scope, and is neither the operator nor a known identity."""
    inventory = inventory_if_any(ctx)
    users = (*members, *(inventory.get("instances") or ()), *(inventory.get("consumers") or ()))
    known = {str(one).lower() for user in users for one in user.get("principals") or ()}
    return {
        one.principal.lower()
        for one in assignments
        if one.role.lower() in (CRYPTO_SERVICE_USER, CRYPTO_USER)
        and one.scope.lower() in ("/", "/keys", scope.lower())
    } - {*known, ctx.where.principal.lower()}


def used_key(ctx: StepContext, principal: str, scope: str) -> bool:
    """Whether the inventory shows this identity's databases accessible under the scope's key."""
    return any(
        any(is_same_id(own, principal) for own in one.get("principals", ())[:1])
        and _is_key_of(scope, str((one.get("protector") or {}).get("uri") or ""))
        and {database["status"] for database in one.get("databases") or ()} == {"Online"}
        for one in inventory_if_any(ctx).get("instances") or ()
    )


def _is_key_of(scope: str, kid: str) -> bool:
    return "/keys/" in kid and scope.lower() == f"/keys/{key_parts(kid)[0]}".lower()


async def validation_for(
    ctx: StepContext, principal: str, scope: str, assignments: Iterable[RoleAssignment]
) -> JsonObject:
    """Return the instance and key to validate before a role is granted; empty if that is no use."""
    members = ctx.values["members"]
    instances = [
        str(one["id"])
        for one in members
        if principal in one["principals"] and "/managedinstances/" in str(one["id"]).lower()
    ]
    is_for_key = scope.startswith("/keys/")  # a role on all keys replaces one that it had itself
    if not (instances and is_for_key and possible_groups(ctx, scope, assignments, members)):
        return {}
    if not ctx.cloud.sql.tries_keys():
        return {}
    rows = (str(row).split("_") for one in members for row in one.get("keys") or ())
    kids = ("/".join((f"https://{ctx.target.host}/keys", *row[1:])) for row in rows if row[1:])
    kid = next(one for one in kids if _is_key_of(scope, one))
    return {"instance": instances[0], "kid": (await read_target_keys(ctx, [kid])).newest(kid)}


async def start_validation(ctx: StepContext, instance: str, kid: str) -> Operation | JsonObject:
    """Ask an instance to try a key. An error is a result: the instance then gets its own role."""
    try:
        return await ctx.cloud.sql.start_validate(instance, kid) or {VALIDATION: VALID}
    except (AzureError, UnknownOutcome) as error:
        return {VALIDATION: error.message}


async def poll_validation(ctx: StepContext, operation: Operation) -> OperationStatus:
    """Return the state of a validation; once it has ended in any way, `result` says how."""
    try:
        status = await ctx.cloud.operations.poll(operation)
    except AzureError as error:
        status = OperationStatus(OperationState.FAILED, error.message)
    is_late = ctx.now_ms - (ctx.intent_at_ms or 0) >= _TIMEOUT_MS
    if status.state is OperationState.RUNNING and not is_late:
        return status
    is_valid = status.state is OperationState.SUCCEEDED
    result = VALID if is_valid else status.error_code or "the instance gave no result"
    return replace(status, state=OperationState.SUCCEEDED, result=result)
