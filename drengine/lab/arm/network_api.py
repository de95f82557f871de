"""Requests to Microsoft.Network, and their long operations.

Private DNS zones are global. Everything else is in a region, and is unavailable while that is lost.
"""

from __future__ import annotations

import uuid
from typing import Any, Final

from drengine.lab.arm import addresses, endpoints, network
from drengine.lab.hsm import regions
from drengine.lab.hsm.network import RESOURCE
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, Lab, arm_routes
from drengine.lab.store import Tx

OPERATION: Final = "arm.network.operation"
DELETE: Final = "arm.network.delete"
_ENDPOINT: Final = "privateEndpoints"
_ZONE_GROUP: Final = "privateEndpoints/privateDnsZoneGroups"
_TOP_SEGMENTS: Final = 9


def shown(tx: Tx, document: dict[str, Any]) -> dict[str, Any]:
    """Return a resource as a GET shows it now."""
    kind = network.kind_of(document["id"])
    own = endpoints.shown_properties(tx, document) if kind == _ENDPOINT else document["properties"]
    properties = {"provisioningState": network.state_of(tx, document), **own}
    if kind == "virtualNetworks/subnets":
        properties.pop("ipConfigurations", None)  # az sends back what it has read
        if used := endpoints.list_used_addresses(tx, document["id"]):
            properties["ipConfigurations"] = used
    if kind == "virtualNetworks":
        for child in ("subnets", "virtualNetworkPeerings"):
            found = network.children(tx, document["id"], child)
            properties[child] = [shown(tx, one) for one in found]
    kept = ("name", "id", "etag", "type", "location", "tags")
    head = {name: document[name] for name in kept if document.get(name) is not None}
    return {**head, "properties": properties}


def _not_found(path: str, code: str = "") -> LabFault:
    kind, name = network.kind_of(path), path.rpartition("/")[2]
    code = code or ("NotFound" if "/" in kind else "ResourceNotFound")
    return LabFault(404, code, f"The Resource 'Microsoft.Network/{kind}/{name}' was not found.")


def _top(call: Call) -> dict[str, Any] | None:
    """Return the top-level resource of a request's path; a child's parent must exist."""
    path = "/".join(call.request.path.split("/")[:_TOP_SEGMENTS])
    found = call.tx.get(RESOURCE, path.lower())
    if found is not None:
        regions.require_up(call.tx, found["location"])
    elif path != call.request.path and call.request.method != "DELETE":
        raise _not_found(path, "ParentResourceNotFound")
    return found


def _get(call: Call) -> Response:
    _top(call)
    document = call.tx.require(RESOURCE, call.request.path.lower(), _not_found(call.request.path))
    return json_response(200, shown(call.tx, document), {"etag": document["etag"]})


def _interface(call: Call) -> Response:
    endpoint = endpoints.of_interface(call.tx, call.request.path)
    if endpoint is None:
        raise _not_found(call.request.path)
    regions.require_up(call.tx, endpoint["location"])
    return json_response(200, endpoints.shown_interface(endpoint))


def _list(call: Call) -> Response:
    _top(call)
    head, _, kind = call.request.path.lower().rpartition("/")
    # a subscription's list goes over all resource groups
    prefix = head.partition("/providers/")[0] + "/"
    found = [
        shown(call.tx, one)
        for key, one in call.tx.find(RESOURCE, prefix)
        if key.rpartition("/")[0].endswith(f"/{kind}")
        and (head.endswith("/microsoft.network") or key.startswith(f"{head}/{kind}/"))
    ]
    return json_response(200, {"value": found})


def _require_preconditions(call: Call, old: dict[str, Any] | None) -> None:
    name, headers = call.request.path.rpartition("/")[2], call.request.headers
    if old is not None and headers.get("if-none-match") == "*":
        text = f"The resource {name} exists already and hence cannot be created again."
        raise LabFault(412, "PreconditionFailed", text)
    expected = headers.get("if-match")
    if expected and (old is None or expected not in {"*", old["etag"], f'"{old["etag"]}"'}):
        raise LabFault(412, "PreconditionFailed", f"The resource {name} has another etag.")


def _put(call: Call) -> Response:
    tx, path, body = call.tx, call.request.path, call.request.json_object()
    top, old, kind = _top(call), tx.get(RESOURCE, path.lower()), network.kind_of(path)
    regions.require_up(tx, body.get("location"))
    _require_preconditions(call, old)
    if top is not None and network.state_of(tx, top) in {"Updating", "Deleting"}:
        text = f"Another operation on {top['id']} is in progress."
        raise LabFault(409, "AnotherOperationInProgress", text)
    headers = {}
    if kind == _ENDPOINT:
        endpoints.require_valid(call, body)
        due_ms = tx.now_ms + int(call.lab.settings.create_endpoint * 1000)
        error = endpoints.conflict(call, body)
        endpoints.put_endpoint(tx, path, body, due_ms, error)
        headers = _begin(call, {"due_ms": due_ms, "error": error})
    elif kind == _ZONE_GROUP:
        endpoints.require_valid_group(call, body)
        endpoints.put_zone_group(tx, path, body)
        headers = _begin(call, {"due_ms": tx.now_ms})
    else:
        network.put_resource(tx, path, body)
    call.effect, call.target = "network.put", path
    document = tx.require(RESOURCE, path.lower(), _not_found(path))
    return json_response(200 if old else 201, shown(tx, document), headers)


def _delete(call: Call) -> Response:
    tx, path, kind = call.tx, call.request.path, network.kind_of(call.request.path)
    _top(call)
    found = tx.get(RESOURCE, path.lower())
    if found is None:
        return Response(204)
    _require_preconditions(call, found)
    if kind == _ENDPOINT and (error := endpoints.find_lock_error(tx, found)):
        return Response(202, _begin(call, {"due_ms": tx.now_ms, "error": error}))
    call.effect, call.target = "network.delete", path
    if kind == "privateDnsZones/A":
        network.remove(tx, path)
        return Response(200)
    # the mark keeps a late job from deleting a successor with the same name
    mark = found.get("deleting") or str(uuid.uuid4())
    tx.put(RESOURCE, path.lower(), {**found, "deleting": mark})
    due_ms = tx.now_ms + int(call.lab.settings.network_change * 1000)
    job = {"path": path.lower(), "mark": mark}
    tx.schedule(DELETE, job, due_ms)
    return Response(202, _begin(call, {"due_ms": tx.now_ms, "job": job}))


def _being_deleted(tx: Tx, job: dict[str, Any] | None) -> dict[str, Any] | None:
    found = tx.get(RESOURCE, job["path"]) if job else None
    return found if job and found and found.get("deleting") == job["mark"] else None


def finish_delete(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: remove a resource that is being deleted."""
    with lab.store.transaction() as tx:
        found = _being_deleted(tx, payload)
        if found is None:
            return
        kind = network.kind_of(found["id"])
        if kind == _ENDPOINT:
            endpoints.remove_endpoint(tx, found)
        elif kind == _ZONE_GROUP:
            endpoints.remove_zone_group(tx, found["id"])
        else:
            network.remove(tx, found["id"])


def _begin(call: Call, operation: dict[str, Any]) -> dict[str, str]:
    """Store a long operation, and return the headers that say where to poll it."""
    guid, subscription = str(uuid.uuid4()), call.request.path.split("/")[2]
    call.tx.put(OPERATION, guid, operation)
    version = call.request.query.get("api-version", "2024-05-01")
    base = (
        f"https://{call.request.host}/subscriptions/{subscription}/providers/Microsoft.Network"
        f"/locations/{(_top(call) or {}).get('location') or 'global'}"
    )
    status = f"{base}/operations/{guid}?api-version={version}"
    if call.request.method != "DELETE":
        return addresses.poll_headers(call, azure_asyncoperation=status)
    result = f"{base}/operationResults/{guid}?api-version={version}"
    return addresses.poll_headers(call, azure_asyncoperation=status, location=result)


def _poll(call: Call) -> Response:
    missing = LabFault(404, "OperationNotFound", "There is no such operation.")
    found = call.tx.require(OPERATION, call.match["guid"].lower(), missing)
    running = call.tx.now_ms < found["due_ms"] or _being_deleted(call.tx, found.get("job"))
    if call.match["kind"].lower() == "operationresults":
        return Response(202 if running else 204, call.retry_headers())
    if not running and found.get("error"):
        return json_response(200, {"status": "Failed", "error": found["error"]})
    status = "InProgress" if running else "Succeeded"
    return json_response(200, {"status": status}, call.retry_headers())


JOBS: Final = {DELETE: finish_delete}
_SUBSCRIPTION: Final = "/subscriptions/[^/]+"
_PROVIDER: Final = "/providers/Microsoft\\.Network"
_TOP: Final = "(virtualNetworks|privateEndpoints|privateDnsZones)"
_CHILD: Final = "(subnets|virtualNetworkPeerings|privateDnsZoneGroups|virtualNetworkLinks|A)"
_GROUP: Final = f"{_SUBSCRIPTION}/resourceGroups/[^/]+{_PROVIDER}"
_ONE: Final = f"{_GROUP}/{_TOP}/[^/]+(/{_CHILD}/[^/]+)?"
_MANY: Final = f"({_GROUP}/{_TOP}(/[^/]+/{_CHILD})?|{_SUBSCRIPTION}{_PROVIDER}/{_TOP})"
_POLLS: Final = (
    f"{_SUBSCRIPTION}{_PROVIDER}/locations/[^/]+"
    "/(?P<kind>operations|operationResults)/(?P<guid>[0-9a-f-]{36})"
)
ROUTES: Final = arm_routes(
    ("GET", _POLLS, _poll),
    ("GET", f"{_GROUP}/networkInterfaces/[^/]+", _interface),
    ("GET", _MANY, _list),
    ("GET", _ONE, _get),
    ("PUT", _ONE, _put),
    ("DELETE", _ONE, _delete),
)
