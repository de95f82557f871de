"""Read and write the resources around an HSM by their ids, such as private endpoints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import quote

from drengine.azure.arm import ArmDocuments
from drengine.azure.hsms import arm_operation
from drengine.azure.key_losses import logged_operations
from drengine.azure.resolver import Resolver
from drengine.azure.tenant import Tenant
from drengine.model.canonical import JsonObject
from drengine.model.cloud import Operation

_VERSIONS: Final = {
    "microsoft.sql/locations": "2025-01-01",
    "microsoft.sql/managedinstances": "2025-01-01",
    "microsoft.authorization/locks": "2020-05-01",
    "microsoft.authorization/roleassignments": "2022-04-01",
    "microsoft.authorization/roleassignmentscheduleinstances": "2020-10-01",
    "microsoft.authorization/roledefinitions": "2022-04-01",
    "microsoft.insights/diagnosticsettings": "2021-05-01-preview",
    "microsoft.network/privatednszones": "2024-06-01",
    "microsoft.network/privateendpoints": "2024-05-01",
    "microsoft.network/networkinterfaces": "2024-05-01",
    "microsoft.network/virtualnetworks": "2024-05-01",
}
"""The API version of each resource type and of its child resources."""

_ABSENT: Final = frozenset({"ResourceNotFound", "ParentResourceNotFound", "NotFound"})


class ArmResources:
    """Implements `ports.Resources`."""

    def __init__(self, documents: ArmDocuments, tenant: Tenant, resolver: Resolver) -> None:
        self._documents = documents
        self._tenant = tenant
        self._resolver = resolver

    async def get(self, resource: str) -> dict[str, Any] | None:
        return await self._documents.find(
            f"reading {_label(resource)}", quote(resource), _api_version(resource), absent=_ABSENT
        )

    async def children(self, path: str) -> Sequence[dict[str, Any]]:
        return await self._documents.list_all(
            f"listing {_label(path)}", quote(path), _api_version(path)
        )

    async def named(self, kind: str, name: str) -> Sequence[str]:
        query = (
            f"resources | where type == '{kind.lower()}' | where name == '{name.lower()}'"
            " | project id | order by id asc"
        )
        return [str(row["id"]) for row in await self._tenant.query(f"searching for {name}", query)]

    async def resolve(self, host: str) -> Sequence[str]:
        return await self._resolver.resolve(host)

    async def logged(
        self, group: str, operations: Sequence[str], since: str
    ) -> Sequence[tuple[str, str, str]]:
        return await logged_operations(self._documents, group, operations, since)

    async def put_resource(self, resource: str, body: JsonObject) -> Operation | None:
        return await self._send(f"creating {_label(resource)}", "PUT", resource, body)

    async def patch_resource(self, resource: str, body: JsonObject) -> Operation | None:
        return await self._send(f"updating {_label(resource)}", "PATCH", resource, body)

    async def delete_resource(self, resource: str) -> Operation | None:
        return await self._send(f"deleting {_label(resource)}", "DELETE", resource)

    async def _send(
        self, what: str, method: str, resource: str, body: JsonObject | None = None
    ) -> Operation | None:
        response = await self._documents.send(
            what, method, quote(resource), _api_version(resource), body
        )
        return arm_operation(response, resource, "") if response.status_url else None


def _label(resource: str) -> str:
    """Return the end of an id for a message, such as `privateEndpoints/pe-hsm`."""
    return resource.rpartition("/providers/")[2].partition("/")[2]


def _api_version(resource: str) -> str:
    kind = "/".join(resource.lower().rpartition("/providers/")[2].split("/")[:2])
    return _VERSIONS[kind]
