"""Private endpoint connections of an HSM, as its own resource provider shows them."""

import json
import uuid
from typing import Any, Final

from drengine.lab.arm.addresses import poll_headers
from drengine.lab.hsm.jose import b64, unb64
from drengine.lab.hsm.network import CONNECTION
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import LabCall
from drengine.lab.store import Tx

_TYPE: Final = "Microsoft.KeyVault/vaults/privateEndpointConnections"
"""The real service says `vaults` for HSMs too."""


def list_for_hsm(tx: Tx, arm_id: str) -> list[dict[str, Any]]:
    """Return the connections of an HSM as its resource lists them."""
    return [
        {
            "id": _connection_id(connection),
            **_etag_member(connection),
            "properties": _render_properties(tx, connection),
        }
        for _, connection in tx.find(CONNECTION, f"{arm_id.lower()}/")
    ]


def remove_for_hsm(tx: Tx, arm_id: str) -> None:
    """Remove the connections of a deleted HSM; its endpoints then show as Disconnected."""
    for key, _ in tx.find(CONNECTION, f"{arm_id.lower()}/"):
        tx.delete(CONNECTION, key)


def _etag_member(connection: dict[str, Any]) -> dict[str, str]:
    """Return the `etag` member of a connection; empty if it has none."""
    return {"etag": connection["etag"]} if connection["etag"] else {}


def _connection_id(connection: dict[str, Any]) -> str:
    return f"{connection['target']}/privateEndpointConnections/{connection['name']}"


def _render_properties(tx: Tx, connection: dict[str, Any]) -> dict[str, Any]:
    state = {"status": connection["status"]}
    if connection["description"]:
        state["description"] = connection["description"]
    state["actionsRequired"] = "None"
    return {
        "provisioningState": "Succeeded" if tx.now_ms >= connection["ready_ms"] else "Updating",
        "privateEndpoint": {"id": connection["endpoint"]},
        "privateLinkServiceConnectionState": state,
    }


def _render(tx: Tx, connection: dict[str, Any]) -> dict[str, Any]:
    return {
        "id": _connection_id(connection),
        "name": connection["name"],
        "type": _TYPE,
        "location": connection["location"],
        **_etag_member(connection),
        "properties": _render_properties(tx, connection),
    }


def _store_key(call: LabCall) -> str:
    """Return the store key of the connection in a request's path: `HSM-ID/NAME` in lower case."""
    return call.request.path.lower().replace("/privateendpointconnections/", "/")


def _require_connection(call: LabCall) -> dict[str, Any]:
    missing = LabFault(404, "404", "There is no such private endpoint connection.")
    return call.tx.require(CONNECTION, _store_key(call), missing)


def list_all(call: LabCall) -> Response:
    """Respond with the connections of an HSM."""
    arm_id = call.request.path.rpartition("/privateEndpointConnections")[0]
    return json_response(200, {"value": list_for_hsm(call.tx, arm_id)})


def show(call: LabCall) -> Response:
    """Handle GET of a private endpoint connection; raise a 404 if it doesn't exist.

    The same URL with a `kv-operation` query polls a deletion: 202 until it is due, then 204.
    """
    operation = _read_operation(call)
    if operation.get("code", "").endswith("delete"):
        if call.tx.now_ms < int(operation.get("due", 0)):
            url = f"https://{call.request.host}{call.request.raw_target}"
            return Response(202, poll_headers(call, location=url))
        return Response(204)
    return json_response(200, _render(call.tx, _require_connection(call)), call.retry_headers())


def _read_operation(call: LabCall) -> dict[str, Any]:
    """Decode the `kv-operation` query of a polling URL to its `code` and `due` time.

    The result is empty if the request has no such query. Raise a 400 if it is malformed.
    """
    text = call.request.query.get("kv-operation", "")
    try:
        return dict(json.loads(unb64(text) or "{}"))
    except ValueError:
        raise LabFault(400, "400", "kv-operation is not well formed.") from None


def _operation_url(call: LabCall, code: str, due_ms: int) -> str:
    """Return the URL at which a change is polled; its query encodes the change and when it ends."""
    text = json.dumps({"code": f"privateEndpointConnections/{code}", "due": due_ms})
    version = call.request.query.get("api-version", "2023-07-01")
    address = f"https://{call.request.host}{call.request.path}"
    return f"{address}?api-version={version}&kv-operation={b64(text.encode())}"


def put(call: LabCall) -> Response:
    """Set a private endpoint connection to Approved, Rejected or Pending.

    Raise a 404 if it doesn't exist, and a 400 for any other status.
    """
    connection = _require_connection(call)
    properties = call.request.json_object().get("properties") or {}
    state = properties.get("privateLinkServiceConnectionState") or {}
    status = str(state.get("status"))
    if status not in {"Approved", "Rejected", "Pending"}:
        raise LabFault(400, "400", f"The status '{status}' is not one of a connection.")
    due_ms = call.tx.now_ms + int(call.lab.settings.approve_connection * 1000)
    connection |= {
        "status": status,
        "description": str(state.get("description") or ""),
        "etag": uuid.uuid4().hex,
        "ready_ms": due_ms,
    }
    call.tx.put(CONNECTION, _store_key(call), connection)
    call.effect, call.target = f"hsm.connection.{status.lower()}", _connection_id(connection)
    code = {"Approved": "approve", "Rejected": "reject"}.get(status, "change")
    headers = poll_headers(call, azure_asyncoperation=_operation_url(call, code, due_ms))
    return json_response(200, _render(call.tx, connection), headers)


def delete(call: LabCall) -> Response:
    """Remove a private endpoint connection at once and return a 202; 204 if it is missing."""
    connection = call.tx.get(CONNECTION, _store_key(call))
    if connection is None:
        return Response(204)
    call.tx.delete(CONNECTION, _store_key(call))
    call.effect, call.target = "hsm.connection.delete", _connection_id(connection)
    due_ms = call.tx.now_ms + int(call.lab.settings.approve_connection * 1000)
    return Response(202, poll_headers(call, location=_operation_url(call, "delete", due_ms)))


def link_resources(call: LabCall) -> Response:
    """Respond with the HSM's sub-resources to which an endpoint can connect."""
    link_resource = {
        "id": f"{call.request.path}/managedhsm",
        "name": "managedhsm",
        "type": "Microsoft.KeyVault/managedHSMs/privateLinkResources",
        "properties": {
            "groupId": "managedhsm",
            "requiredMembers": ["default"],
            "requiredZoneNames": ["privatelink.managedhsm.azure.net"],
        },
    }
    return json_response(200, {"value": [link_resource]})
