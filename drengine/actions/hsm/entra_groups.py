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

_VALIDATION_TIMEOUT_MS: Final = 30_000
"""How long a validation may take. Databases are waiting, so the instance then gets its own role."""


def possible_groups(
    ctx: StepContext,
    scope: str,
    assignments: Iterable[RoleAssignment],
    members: Iterable[Mapping[str, Any]] = (),
) -> set[str]:
    """Return the principals with a role on the keys of `scope` that may be Entra groups.

    These are all except the operator and the known identities of instances and other consumers. An
    HSM lists only a group's id, and reading its members needs permissions in Microsoft Graph.
    """
    inventory = inventory_if_any(ctx)
    consumers = (*members, *(inventory.get("instances") or ()), *(inventory.get("consumers") or ()))
    identities = {
        str(principal).lower()
        for consumer in consumers
        for principal in consumer.get("principals") or ()
    }
    role_holders = {
        assignment.principal.lower()
        for assignment in assignments
        if assignment.role.lower() in (CRYPTO_SERVICE_USER, CRYPTO_USER)
        and assignment.scope.lower() in ("/", "/keys", scope.lower())
    }
    return role_holders - {*identities, ctx.where.principal.lower()}


def used_key(ctx: StepContext, principal: str, scope: str) -> bool:
    """Whether the inventory shows that an identity could use the key of `scope`.

    It could if its instance had that key as protector, and all of its databases were online.
    """
    for instance in inventory_if_any(ctx).get("instances") or ():
        identities = instance.get("principals", ())[:1]
        if not any(is_same_id(identity, principal) for identity in identities):
            continue
        protector_uri = str((instance.get("protector") or {}).get("uri") or "")
        if not _is_key_of(scope, protector_uri):
            continue
        if {database["status"] for database in instance.get("databases") or ()} == {"Online"}:
            return True
    return False


def _is_key_of(scope: str, kid: str) -> bool:
    return "/keys/" in kid and scope.lower() == f"/keys/{key_parts(kid)[0]}".lower()


async def validation_for(
    ctx: StepContext, principal: str, scope: str, assignments: Iterable[RoleAssignment]
) -> JsonObject:
    """Return the instance and the key to validate before a role is granted.

    The result is empty if the identity can't have its role through a group, or if no managed
    instance can be asked to try the key.
    """
    members = ctx.values["members"]
    instances = [
        str(member["id"])
        for member in members
        if principal in member["principals"] and "/managedinstances/" in str(member["id"]).lower()
    ]
    is_for_key = scope.startswith("/keys/")  # a role on all keys replaces the identity's own role
    if not (instances and is_for_key and possible_groups(ctx, scope, assignments, members)):
        return {}
    if not ctx.cloud.sql.tries_keys():
        return {}
    # An instance names each linked key HSM_KEY_VERSION.
    rows = (str(row).split("_") for member in members for row in member.get("keys") or ())
    kids = ("/".join((f"https://{ctx.target.host}/keys", *row[1:])) for row in rows if row[1:])
    kid = next(linked_kid for linked_kid in kids if _is_key_of(scope, linked_kid))
    return {"instance": instances[0], "kid": (await read_target_keys(ctx, [kid])).newest(kid)}


async def start_validation(ctx: StepContext, instance: str, kid: str) -> Operation | JsonObject:
    """Ask an instance to try a key. An error is returned as the result, and a role is granted."""
    try:
        return await ctx.cloud.sql.start_validate(instance, kid) or {VALIDATION: VALID}
    except (AzureError, UnknownOutcome) as error:
        return {VALIDATION: error.message}


async def poll_validation(ctx: StepContext, operation: Operation) -> OperationStatus:
    """Return the state of a validation.

    A validation that has failed or timed out also counts as succeeded: `result` is `VALID`, or the
    reason for the failure.
    """
    try:
        status = await ctx.cloud.operations.poll(operation)
    except AzureError as error:
        status = OperationStatus(OperationState.FAILED, error.message)
    is_late = ctx.now_ms - (ctx.intent_at_ms or 0) >= _VALIDATION_TIMEOUT_MS
    if status.state is OperationState.RUNNING and not is_late:
        return status
    if status.state is OperationState.SUCCEEDED:
        result = VALID
    else:
        result = status.error_code or "the instance gave no result"
    return replace(status, state=OperationState.SUCCEEDED, result=result)
