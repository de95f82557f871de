"""Resource Manager requests that make a container immutable.

A policy keeps every blob for some days after its creation. A legal hold is shown, and keeps
the blobs that are there; neither is inherited by an account's other containers.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.blob import content
from drengine.lab.blob.faults import fault
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, arm_routes

_MAX_RETENTION_DAYS: Final = 146_000


def _requested_container(call: Call) -> tuple[str, dict[str, Any]]:
    """Return key and document of the container in a Resource Manager path, or raise a 404."""
    key = content.container_key(call.match["account"], call.match["container"])
    container = call.tx.require(content.CONTAINERS, key, fault("ContainerNotFound"))
    return key, container


def _policy_body(call: Call, days: int) -> dict[str, Any]:
    return {
        "id": call.request.path,
        "name": "default",
        "type": "Microsoft.Storage/storageAccounts/blobServices/containers/immutabilityPolicies",
        "properties": {"immutabilityPeriodSinceCreationInDays": days, "state": "Unlocked"},
    }


def get_immutability_policy(call: Call) -> Response:
    """Return a container's immutability policy; its period is 0 days if there is none."""
    _, container = _requested_container(call)
    return json_response(200, _policy_body(call, int(container.get("immutable_days") or 0)))


def put_immutability_policy(call: Call) -> Response:
    """Give a container a policy that protects each blob for some days after its creation.

    The policy also applies to the blobs that already exist.
    """
    key, container = _requested_container(call)
    requested = call.request.json_object().get("properties") or {}
    days = requested.get("immutabilityPeriodSinceCreationInDays")
    if not isinstance(days, int) or not 1 <= days <= _MAX_RETENTION_DAYS:
        raise LabFault(400, "InvalidRequestPropertyValue", "The period must be 1 to 146000 days.")
    _update_container_and_blobs(
        call, key, container | {"immutable_days": days}, {"immutability": None}
    )
    call.effect, call.target = "container.immutability-policy", key
    return json_response(200, _policy_body(call, days))


def _update_container_and_blobs(
    call: Call, key: str, container: dict[str, Any], blob_changes: dict[str, Any]
) -> None:
    """Write a container's document and apply `blob_changes` to each of its blobs."""
    call.tx.put(content.CONTAINERS, key, container)
    for name, blob in list(content.iterate_blobs(call.tx, f"{key}/", "")):
        content.save(call.tx, f"{key}/{name}", blob | blob_changes)


def change_legal_hold(call: Call) -> Response:
    """Set or clear the legal hold of a container and of the blobs that it has now."""
    key, container = _requested_container(call)
    tags = call.request.json_object().get("tags") or []
    has_hold = call.match["verb"].lower() == "set"
    _update_container_and_blobs(
        call, key, container | {"legal_hold": has_hold}, {"legal_hold": has_hold}
    )
    call.effect, call.target = "container.legal-hold", key
    return json_response(200, {"hasLegalHold": has_hold, "tags": tags if has_hold else []})


_CONTAINER_PATH: Final = (
    r"/subscriptions/[^/]+/resourceGroups/[^/]+/providers/Microsoft\.Storage/storageAccounts"
    r"/(?P<account>[^/]+)/blobServices/default/containers/(?P<container>[^/]+)"
)
_POLICY_PATH: Final = _CONTAINER_PATH + "/immutabilityPolicies/default"
ROUTES: Final = arm_routes(
    ("GET", _POLICY_PATH, get_immutability_policy),
    ("PUT", _POLICY_PATH, put_immutability_policy),
    ("POST", _CONTAINER_PATH + "/(?P<verb>set|clear)LegalHold", change_legal_hold),
)
