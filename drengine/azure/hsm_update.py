"""Update an existing Managed HSM: read it, send PATCH, and use PUT only if tags can't be patched.

Azure has been reported to answer 500 to every PATCH of an HSM's tags, and the Azure CLI and
Terraform change tags with a PUT of the whole resource. A PUT is the more dangerous request: it
creates an HSM that is missing, and may reset each property that it leaves out.

An update takes minutes, so the step that sent it compares the other settings when it reads the
result back (`actions/lookup/hsm_update`).

Source: github.com/Azure/azure-powershell/issues/28396
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from drengine.errors import AzureError, UnknownOutcome
from drengine.model.canonical import JsonObject
from drengine.model.cloud import Operation

Document = Mapping[str, Any]

_NOT_FOUND: Final = 404
_INTERNAL_ERROR: Final = 500

_NOT_WRITTEN: Final = frozenset({"id", "name", "type", "systemData", "identity", "properties"})
_NOT_WRITTEN_PROPERTIES: Final = frozenset(
    {
        *("hsmUri", "statusMessage", "provisioningState", "scheduledPurgeDate"),
        *("privateEndpointConnections", "securityDomainProperties", "createMode"),
    }
)
"""The properties that the specification marks as read-only, and `createMode`."""


async def update_hsm(
    name: str,
    patch: JsonObject,
    read: Callable[[], Awaitable[Document | None]],
    send: Callable[[str, JsonObject], Awaitable[Operation]],
) -> Operation:
    """Start an update of an HSM with PATCH, and return the operation to poll.

    PUT is used only if tags can't be patched. Azure has been reported to return 500 for every PATCH
    of an HSM's tags, and the Azure CLI and Terraform change tags with a PUT of the whole resource.
    A PUT is the more dangerous request: it creates an HSM that is missing, and may reset each
    property that it leaves out. Source: github.com/Azure/azure-powershell/issues/28396

    An update takes minutes, so the step that sent it compares the other settings when it reads the
    result back (`actions/lookup/hsm_update`).

    Parameters:
        patch: the new `tags` (all of them), or the `properties` that change.
        read: returns the HSM's document, or None if it doesn't exist.
        send: sends one request with the given method and body.

    Raises:
        AzureError: the HSM doesn't exist, or the update was refused.
        UnknownOutcome: the update may have taken effect.
    """
    before = await read()
    if before is None:
        raise AzureError(
            f"updating the Managed HSM {name}: it does not exist; nothing was sent",
            status=_NOT_FOUND,
            hint="Check its name and resource group, and whether it was deleted.",
        )
    try:
        return await send("PATCH", _with_firewall(patch, before))
    except UnknownOutcome as error:
        if error.status != _INTERNAL_ERROR or patch.keys() != {"tags"}:
            raise
        # The PATCH may still take effect. That is safe: both requests write the same tags.
        current = await _read_again(read)
        if current is None or not _may_put(before, current):
            raise
    return await send("PUT", {**_unchanged_put_body(current), **patch})


def _with_firewall(patch: JsonObject, hsm: Document) -> JsonObject:
    """Add the current network rules to a change of properties that doesn't set them.

    A change without them was refused with "ByPass property is invalid".
    Source: github.com/Azure/azure-cli/issues/18779
    """
    changed = patch.get("properties")
    rules = (hsm.get("properties") or {}).get("networkAcls")
    if not isinstance(changed, Mapping) or not rules:
        return patch
    return {**patch, "properties": {"networkAcls": rules, **changed}}


async def _read_again(read: Callable[[], Awaitable[Document | None]]) -> Document | None:
    """Return the HSM; None if the read fails, so that the caller reports the PATCH's error."""
    try:
        return await read()
    except AzureError:
        return None


def _may_put(before: Document, current: Document) -> bool:
    """Whether a PUT may replace a failed PATCH, given the HSM before the PATCH and now."""
    properties = current.get("properties") or {}
    if str(properties.get("provisioningState")).lower() != "succeeded":
        return False  # the HSM is not idle
    if not all(region.get("isPrimary") for region in properties.get("regions") or ()):
        return False  # the body of the PUT lists no additional regions
    # Other tags mean that the PATCH took effect after all, or that someone else has written them.
    return (current.get("tags") or {}) == (before.get("tags") or {})


def _unchanged_put_body(hsm: Document) -> dict[str, Any]:
    """Return the body of a PUT that changes nothing.

    It is built from the document as read, so that it keeps members that this code doesn't know.
    """
    body = {name: value for name, value in hsm.items() if name not in _NOT_WRITTEN}
    body["properties"] = {
        name: [] if name == "regions" else value  # a request lists only additional regions
        for name, value in hsm["properties"].items()
        if name not in _NOT_WRITTEN_PROPERTIES
    }
    identity = hsm.get("identity") or {}
    if str(identity.get("type", "None")).lower() != "none":
        body["identity"] = {"type": identity["type"]}
        if assigned := identity.get("userAssignedIdentities"):
            body["identity"]["userAssignedIdentities"] = {
                identity_id: {} for identity_id in assigned
            }
    return body
