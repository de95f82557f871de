"""The user-assigned identities that are attached to a consumer."""

from collections.abc import Iterable
from typing import Any

from drengine.lab.arm import rights
from drengine.lab.http_messages import LabFault
from drengine.lab.service import LabCall
from drengine.lab.store import Tx

Doc = dict[str, Any]


def change_attached(call: LabCall, attached: Doc, requested: Doc) -> Doc:
    """Return `userAssignedIdentities` after a request's `identity`, in which null removes one.

    A request that lists none changes none; `az sql mi update` sends that if there are some already.
    """
    if "UserAssigned" not in requested.get("type", ""):
        return {}
    listed = requested.get("userAssignedIdentities") or {}
    wanted = [identity_id for identity_id, ids in listed.items() if ids is not None]
    rights.require_assignable(call, wanted)
    return attach_identities(call.tx, wanted) if listed else attached


def attach_identities(tx: Tx, identity_ids: Iterable[str]) -> Doc:
    """Return the `userAssignedIdentities` of a resource; raise a 400 if one doesn't exist.

    The resource keeps these values, also after an identity is deleted or created again.
    """
    attached = {}
    for identity_id in identity_ids:
        text = f"The user-assigned identity '{identity_id}' was not found."
        missing = LabFault(400, "FailedIdentityOperation", text)
        identity = tx.require("arm.identity", identity_id.lower(), missing)
        attached[identity_id] = {part: identity[part] for part in ("principalId", "clientId")}
    return attached


def find_attached_principal(tx: Tx, attached: Doc, identity_id: str) -> str:
    """Return the principal of an attached identity; empty if it was deleted since."""
    principal = (tx.get("arm.identity", identity_id.lower()) or {}).get("principalId", "")
    return principal if any(ids["principalId"] == principal for ids in attached.values()) else ""
