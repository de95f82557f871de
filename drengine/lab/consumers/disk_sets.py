"""Disk encryption sets: read, create, change the active key, and list what is encrypted with it.

Shapes are those of recorded answers: a 202 with the resource, and an operation to poll whose
`output` is the resource again. Keys are checked before the 202, as the service does.

Rules:
- a new set with an identity of its own doesn't use its key yet: nothing can have given that
  identity a role;
- the key's HSM has to be in the region of the set;
- while a change runs, the old key is listed in `previousKeys`.
"""

from __future__ import annotations

import re
import uuid
from typing import Any, Final

from drengine.lab.arm import addresses, scope
from drengine.lab.arm.resource import timestamp
from drengine.lab.azure_regions import region_key
from drengine.lab.consumers import key_use
from drengine.lab.hsm import regions
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import GROUP, SUBSCRIPTION, Call, arm_routes, resource
from drengine.lab.sql.names import parse_key_uri
from drengine.lab.store import Tx

KIND: Final = "arm.disk-set"
PROVIDER: Final = "Microsoft.Compute/diskEncryptionSets"
_OPERATION: Final = "arm.disk-set.operation"
_SEE: Final = "Please visit https://aka.ms/keyvaultaccessssecmk for more information."
_FORBIDDEN: Final = (
    "Unable to access key vault resource '{uri}' to enable encryption at rest. Please grant get, "
    "wrap and unwrap key permissions to disk encryption set '{name}'. " + _SEE
)
_DISABLED: Final = "The key '{uri}' of disk encryption set '{name}' is not enabled. " + _SEE
_REFUSALS: Final = {
    **key_use.REFUSALS,
    "AzureKeyVaultKeyDisabled": (400, "KeyVaultKeyNotEnabled", _DISABLED),
    "": (400, "KeyVaultAccessForbidden", _FORBIDDEN),
}


def new(resource_id: str, location: str) -> key_use.Doc:
    """Return the document of a set, without identity and key."""
    return {
        "id": resource_id,
        "name": resource_id.rpartition("/")[2],
        "location": region_key(location),
        "tags": {},
        "identity": None,
        "properties": {"encryptionType": "EncryptionAtRestWithCustomerKey"},
        "held": None,
        "disks": [],
        "previous": [],
        "ready_ms": 0,
    }


def shown(document: key_use.Doc, now_ms: int) -> key_use.Doc:
    """Return a set as its GET shows it."""
    is_ready = document["ready_ms"] <= now_ms
    properties = {
        **document["properties"],
        "provisioningState": "Succeeded" if is_ready else "Updating",
    }
    if document["previous"] and not is_ready:
        properties["previousKeys"] = document["previous"]
    found = {part: document[part] for part in ("location", "tags")}
    if document["identity"]:
        found["identity"] = document["identity"]
    return resource(document["id"], **found, properties=properties)


def _write(call: Call) -> Response:
    """Answer PUT and PATCH."""
    key, body = call.request.path.lower(), call.request.json_object()
    old = call.tx.get(KIND, key)
    if old is None and call.request.method == "PATCH":
        raise _missing(call)
    if old is None and not body.get("location"):
        raise LabFault(400, "LocationRequired", "The location property is required.")
    document = old or new(call.request.path, str(body["location"]))
    regions.require_up(call.tx, document["location"])
    key_use.set_tags_and_identity(call, document, body)
    requested = {
        name: part for name, part in (body.get("properties") or {}).items() if part is not None
    }
    before = document["properties"].get("activeKey")
    for name in ("encryptionType", "rotationToLatestKeyVersionEnabled", "activeKey"):
        if name in requested:
            document["properties"][name] = requested[name]
    active = _active_key(document)
    if active != before:
        document["properties"]["activeKey"] = active
        document["previous"] = [before] if before else []
        _use_key(call, document, active["keyUrl"], is_new=old is None)
    return _accept(call, key, document)


def _active_key(document: key_use.Doc) -> key_use.Doc:
    active = document["properties"].get("activeKey") or {}
    parsed = parse_key_uri(str(active.get("keyUrl") or ""))
    if parsed is None or not parsed.version:
        raise LabFault(
            400,
            "InvalidParameter",
            "The value of parameter activeKey.keyUrl is invalid: it must be the identifier of a "
            "key with its version.",
        )
    return {name: part for name, part in active.items() if part is not None}


def _use_key(call: Call, document: key_use.Doc, uri: str, *, is_new: bool) -> None:
    """Wrap the data key of a set by its new key."""
    name, _ = regions.split_host(uri.partition("://")[2].partition("/")[0].lower())
    hsm = call.tx.get("hsm", name)
    if hsm is not None and document["location"] not in regions.regions_of(hsm):
        raise LabFault(
            400,
            "BadRequest",
            f"The host of the key '{uri}' and the disk encryption set '{document['name']}' must be "
            "in the same region.",
        )
    if is_new and (document["identity"] or {}).get("principalId"):
        return
    caller = key_use.caller_of(document)
    without_old = call.lab.settings.disk_set_without_old_key == "accept"

    def rewrap() -> key_use.Doc:
        try:
            return key_use.rewrap(call.lab, caller, document["held"], uri, without_old=without_old)
        except key_use.KeyUnusable as found:
            raise found.to_fault(_REFUSALS, document["name"]) from None

    document["held"] = call.outside(rewrap)


def _accept(call: Call, key: str, document: key_use.Doc) -> Response:
    """Write a set, and return the 202 with the operation that its client polls."""
    tx, guid = call.tx, str(uuid.uuid4())
    document["ready_ms"] = tx.now_ms + int(call.lab.settings.disk_set * 1000)
    tx.put(KIND, key, document)
    tx.put(_OPERATION, guid, {"set": key, "start_ms": tx.now_ms, "end_ms": document["ready_ms"]})
    call.effect, call.target = "disk-set.write", document["name"]
    version = call.request.query.get("api-version", "2023-04-02")
    address = (
        f"https://{call.request.host}/subscriptions/{call.match['subscription']}/providers"
        f"/Microsoft.Compute/locations/{document['location']}/DiskOperations/{guid}?p={uuid.uuid4()}"
    )
    headers = addresses.poll_headers(
        call,
        azure_asyncoperation=f"{address}&api-version={version}",
        location=f"{address}&monitor=true&api-version={version}",
    )
    return json_response(202, shown(document, tx.now_ms), headers)


def _poll(call: Call) -> Response:
    guid = call.match["guid"].lower()
    found = call.tx.get(_OPERATION, guid)
    document = call.tx.get(KIND, found["set"]) if found else None
    if found is None or not scope.is_same(call.request.path, found["set"]):
        raise LabFault(404, "NotFound", f"The operation '{guid}' was not found.")
    is_done = found["end_ms"] <= call.tx.now_ms
    found_set = shown(document, call.tx.now_ms) if document else None
    if call.request.query.get("monitor"):
        return json_response(200 if is_done else 202, found_set if is_done else None)
    body: dict[str, Any] = {
        "startTime": timestamp(found["start_ms"], fraction=True),
        "status": "Succeeded" if is_done else "InProgress",
        "name": guid,
    }
    if is_done:
        body["endTime"] = timestamp(found["end_ms"], fraction=True)
        body["properties"] = {"output": found_set}
    return json_response(200, body, call.retry_headers())


def _missing(call: Call) -> LabFault:
    group, name = call.match["group"], call.match["name"]
    return LabFault(
        404,
        "ResourceNotFound",
        f"The Resource '{PROVIDER}/{name}' under resource group '{group}' was not found. For more "
        "details please go to https://aka.ms/ARMResourceNotFoundFix",
    )


def _found(call: Call) -> key_use.Doc:
    path = re.sub("/associatedresources$", "", call.request.path.lower())
    return call.tx.require(KIND, path, _missing(call))


def _list_disks(call: Call) -> Response:
    return json_response(200, {"value": _found(call)["disks"]})


def _list(call: Call) -> Response:
    prefix = call.request.path.lower().partition("/providers/")[0] + "/"
    return json_response(200, {"value": all_sets(call.tx, prefix)})


def all_sets(tx: Tx, prefix: str = "") -> list[key_use.Doc]:
    """Return the sets whose ids begin with `prefix`, as their GETs show them."""
    return [shown(one, tx.now_ms) for _, one in tx.find(KIND, prefix)]


_SETS: Final = r"/providers/Microsoft\.Compute/diskEncryptionSets"
_ONE: Final = GROUP + _SETS + "/(?P<name>[^/]+)"
ROUTES: Final = arm_routes(
    ("GET", SUBSCRIPTION + _SETS, _list),
    ("GET", GROUP + _SETS, _list),
    ("GET", _ONE, lambda call: json_response(200, shown(_found(call), call.tx.now_ms))),
    ("PUT", _ONE, _write),
    ("PATCH", _ONE, _write),
    ("GET", _ONE + "/associatedResources", _list_disks),
    (
        "GET",
        SUBSCRIPTION
        + r"/providers/Microsoft\.Compute/locations/[^/]+/DiskOperations/(?P<guid>[0-9a-f-]{36})",
        _poll,
    ),
)
