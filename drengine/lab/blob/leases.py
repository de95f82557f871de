"""Leases on blobs and containers: acquire, renew, change, release, break, expiry.

The state machine is Azure's: available, leased, breaking, broken, expired. Expiry is
computed from the lab's clock when it is asked for; nothing runs in the background.

Rules:
- a write to a leased resource must name the lease; a read may;
- an expired lease does not protect, but its id can still be renewed as long as no one
  else acquired the lease or wrote to the blob: a write ends it for good.
"""

from __future__ import annotations

import uuid
from typing import Any, Final

from drengine.lab.blob.faults import fault
from drengine.lab.blob.target import Target
from drengine.lab.http_messages import LabFault, Response, whole_number

INFINITE: Final = -1
_LEASE_SECONDS: Final = range(15, 61)
_MAX_BREAK_SECONDS: Final = 60


def lease_state(doc: dict[str, Any], now_ms: int) -> str:
    """Return the state of the lease on a blob or container at a given time."""
    lease = doc.get("lease")
    if lease is None:
        return "available"
    if lease["break_ms"] is not None:
        return "breaking" if now_ms < lease["break_ms"] else "broken"
    if lease["seconds"] != INFINITE and now_ms >= lease["expires_ms"]:
        return "expired"
    return "leased"


def is_lease_active(doc: dict[str, Any], now_ms: int) -> bool:
    """Return whether a lease keeps others from writing."""
    return lease_state(doc, now_ms) in ("leased", "breaking")


def lease_headers(doc: dict[str, Any], now_ms: int) -> dict[str, str]:
    """Return the lease headers of a read."""
    state = lease_state(doc, now_ms)
    headers = {
        "x-ms-lease-state": state,
        "x-ms-lease-status": "locked" if state in ("leased", "breaking") else "unlocked",
    }
    if state == "leased":
        infinite = doc["lease"]["seconds"] == INFINITE
        headers["x-ms-lease-duration"] = "infinite" if infinite else "fixed"
    return headers


def check_lease(target: Target, doc: dict[str, Any] | None) -> None:
    """Check that a write names the active lease of a blob or container, or raise a 412.

    Naming a lease that isn't active is refused too. A write without a lease id removes an
    expired or broken lease from `doc`, so that it can't be renewed.
    """
    lease_id = target.header("x-ms-lease-id")
    if doc is None:
        return
    if is_lease_active(doc, target.tx.now_ms):
        if not lease_id:
            raise fault("LeaseIdMissing")
        if lease_id.lower() != doc["lease"]["id"]:
            raise fault("LeaseIdMismatchWithBlobOperation")
    elif lease_id:
        raise _inactive_lease_fault(doc, lease_id)
    else:
        doc["lease"] = None


def _inactive_lease_fault(doc: dict[str, Any], lease_id: str) -> LabFault:
    lease = doc.get("lease")
    if lease is not None and lease["id"] == lease_id.lower():
        return fault("LeaseLost")
    return fault("LeaseNotPresentWithBlobOperation")


def change_lease(target: Target, doc: dict[str, Any]) -> Response:
    """Apply the action in `x-ms-lease-action` to a blob or container; the caller saves `doc`."""
    action = target.header("x-ms-lease-action").lower()
    handler = _LEASE_ACTIONS.get(action)
    if handler is None:
        raise fault("InvalidHeaderValue")
    return handler(target, doc)


def _acquire_lease(target: Target, doc: dict[str, Any]) -> Response:
    seconds = _parse_lease_duration(target.header("x-ms-lease-duration"))
    proposed = (target.header("x-ms-proposed-lease-id") or str(uuid.uuid4())).lower()
    if is_lease_active(doc, target.tx.now_ms) and doc["lease"]["id"] != proposed:
        raise LabFault(409, "LeaseAlreadyPresent", "There is already a lease present.")
    if lease_state(doc, target.tx.now_ms) == "breaking":
        raise fault("LeaseIsBreakingAndCannotBeAcquired")
    _set_lease(doc, proposed, seconds, target.tx.now_ms)
    return Response(201, {"x-ms-lease-id": proposed})


def _renew_lease(target: Target, doc: dict[str, Any]) -> Response:
    lease = _require_matching_lease(target, doc)
    if lease["break_ms"] is not None:
        raise fault("LeaseIsBrokenAndCannotBeRenewed")
    _set_lease(doc, lease["id"], lease["seconds"], target.tx.now_ms)
    return Response(200, {"x-ms-lease-id": lease["id"]})


def _change_lease_id(target: Target, doc: dict[str, Any]) -> Response:
    lease = _require_matching_lease(target, doc)
    proposed = target.header("x-ms-proposed-lease-id").lower()
    if not proposed:
        raise fault("InvalidHeaderValue")
    lease["id"] = proposed
    return Response(200, {"x-ms-lease-id": proposed})


def _release_lease(target: Target, doc: dict[str, Any]) -> Response:
    _require_matching_lease(target, doc)
    doc["lease"] = None
    return Response(200)


def _break_lease(target: Target, doc: dict[str, Any]) -> Response:
    lease = doc.get("lease")
    if lease is None:
        raise fault("LeaseNotPresentWithLeaseOperation")
    now = target.tx.now_ms
    break_seconds = target.number("x-ms-lease-break-period", most=_MAX_BREAK_SECONDS)
    if not is_lease_active(doc, now):
        wait_ms = 0
    elif lease["seconds"] == INFINITE:
        wait_ms = 0 if break_seconds is None else break_seconds * 1000
    else:
        wait_ms = max(0, lease["expires_ms"] - now)
        if break_seconds is not None:
            wait_ms = min(wait_ms, break_seconds * 1000)
    lease["break_ms"] = now + wait_ms
    return Response(202, {"x-ms-lease-time": str(wait_ms // 1000)})


def _require_matching_lease(target: Target, doc: dict[str, Any]) -> dict[str, Any]:
    lease: dict[str, Any] | None = doc.get("lease")
    if lease is None:
        raise fault("LeaseNotPresentWithLeaseOperation")
    if lease["id"] != target.header("x-ms-lease-id").lower():
        raise fault("LeaseIdMismatchWithLeaseOperation")
    return lease


def _parse_lease_duration(text: str) -> int:
    if text == str(INFINITE):
        return INFINITE
    seconds = whole_number(text)
    if seconds is not None and seconds in _LEASE_SECONDS:
        return seconds
    raise fault("InvalidHeaderValue")


def _set_lease(doc: dict[str, Any], lease_id: str, seconds: int, now_ms: int) -> None:
    doc["lease"] = {
        "id": lease_id,
        "seconds": seconds,
        "expires_ms": now_ms + seconds * 1000,
        "break_ms": None,
    }


_LEASE_ACTIONS: Final = {
    "acquire": _acquire_lease,
    "renew": _renew_lease,
    "change": _change_lease_id,
    "release": _release_lease,
    "break": _break_lease,
}
