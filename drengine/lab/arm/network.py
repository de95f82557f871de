"""The documents of Microsoft.Network that private access to an HSM needs.

Virtual networks with subnets and peerings, private endpoints with their DNS zone groups,
private DNS zones with A records and links. A resource is what was put, with an id and a state.
Packets, routes and security rules are NOT simulated; `hsm.network` decides reachability from these
documents. `arm.endpoints` has the rules of endpoints, and `arm.network_api` the requests.
"""

from __future__ import annotations

import uuid
from typing import Any, Final

from drengine.lab.azure_regions import region_key
from drengine.lab.hsm.network import RESOURCE
from drengine.lab.store import Tx

_TYPES: Final = {
    name.lower(): name
    for name in (
        *("virtualNetworks", "subnets", "virtualNetworkPeerings", "privateEndpoints"),
        *("privateDnsZoneGroups", "privateDnsZones", "virtualNetworkLinks", "A"),
        *("networkInterfaces",),
    )
}


def kind_of(path: str) -> str:
    """Return the type that a path names, without its namespace."""
    parts = path.lower().partition("/providers/microsoft.network/")[2].split("/")
    return "/".join(_TYPES.get(segment.lower(), segment) for segment in parts[::2])


def state_of(tx: Tx, document: dict[str, Any]) -> str:
    """Return the `provisioningState` of a resource."""
    if document.get("deleting"):
        return "Deleting"
    if tx.now_ms < document["ready_ms"]:
        return "Updating"
    return "Failed" if document.get("error") else "Succeeded"


def children(tx: Tx, parent: str, kind: str) -> list[dict[str, Any]]:
    """Return the documents of one type below a resource."""
    return [child for _, child in tx.find(RESOURCE, f"{parent}/{kind}/".lower())]


def remove(tx: Tx, path: str) -> None:
    """Delete a resource and its children."""
    tx.delete(RESOURCE, path.lower())
    for key, _ in list(tx.find(RESOURCE, f"{path.lower()}/")):
        tx.delete(RESOURCE, key)


def put_resource(
    tx: Tx, path: str, body: dict[str, Any], *, ready_ms: int = 0
) -> tuple[dict[str, Any], bool]:
    """Write a resource and return its document and whether it is new."""
    old = tx.get(RESOURCE, path.lower())
    kind = kind_of(path)
    properties = {
        name: value
        for name, value in (body.get("properties") or {}).items()
        if name not in {"provisioningState", "subnets", "virtualNetworkPeerings"}
    }
    if kind == "privateDnsZones/A":
        *_, zone, _, name = path.split("/")
        properties = {"ttl": 3600, **properties, "fqdn": f"{name}.{zone}."}
    document = {
        "name": body.get("name") or path.rsplit("/", 1)[-1],
        "id": old["id"] if old else path,
        "etag": str(uuid.uuid4()) if kind == "privateDnsZones/A" else f'W/"{uuid.uuid4()}"',
        "type": f"Microsoft.Network/{kind}",
        "location": region_key(str(body.get("location") or "")) or None,
        "tags": body.get("tags"),
        "properties": properties,
        "ready_ms": ready_ms,
    }
    tx.put(RESOURCE, path.lower(), document)
    for child_type in ("subnets", "virtualNetworkPeerings"):
        for child_body in (body.get("properties") or {}).get(child_type) or ():
            put_resource(tx, f"{path}/{child_type}/{child_body['name']}", child_body)
    return document, old is None
