"""Send approved repairs in batches, in the same way for an HSM and for a vault."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.target import key_parts
from drengine.azure.ports import Keys
from drengine.common.canonical_json import JsonObject
from drengine.common.gather import AT_ONCE
from drengine.estate.access.chain import AccessCause, CauseKind, ChangeKey
from drengine.runbook.types.known_inputs import given_object

ApprovedRepair = tuple[AccessCause, Mapping[str, Any]]
"""A cause, and the request that removes it."""

SETTLING: Final = (CauseKind.ROLE_REFUSED, CauseKind.KEY_REFUSED)
"""SQL reports these until a repair has taken effect."""

_FIRST: Final = (CauseKind.KEY_DELETED, CauseKind.KEY_DATES)
"""A role on a key needs that key, and a policy may deny any other change of an expired version."""


def choose_batch(due: Sequence[ApprovedRepair]) -> list[ApprovedRepair]:
    """Return the repairs to send next. Their causes are all of one kind."""
    kinds = sorted((cause.kind for cause, _ in due), key=lambda kind: kind not in _FIRST)
    return [(cause, request) for cause, request in due if cause.kind is kinds[0]][:AT_ONCE]


def describe_batch(batch: Sequence[ApprovedRepair]) -> JsonObject:
    """Return what a step records before it sends: each cause's request, and the az commands."""
    requests = {cause.id: dict(request) for cause, request in batch}
    for cause, _ in batch:
        if isinstance(cause.repair, ChangeKey) and cause.repair.operations:
            requests[cause.id]["key_ops"] = list(cause.repair.operations)  # replaces them all
    return {"causes": requests, "commands": [cause.command for cause, _ in batch]}


async def send_key_repair(keys: Keys, request: JsonObject) -> None:
    """Recover a deleted key, or change a version's operations or attributes."""
    if "recover" in request:
        await keys.recover_key(request["recover"])
    elif "key_ops" in request:
        await keys.put_key_operations(*key_parts(request["change"]), request["key_ops"])
    else:
        await keys.change_key(request["change"], request["attributes"])


def sent_requests(ctx: StepContext) -> JsonObject:
    """Return the id of each cause that this step has removed, with its request."""
    return given_object(ctx.outputs.get(ctx.step, {}), "sent")
