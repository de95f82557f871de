"""Azure Resource Manager requests about subscriptions, groups and identities."""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.arm import scope, vaults
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import GROUP, SUBSCRIPTION, Call, arm_routes, resource
from drengine.lab.spec import DISABLED, LEGACY, MAIN, RESTRICTED

IDENTITY: Final = "arm.identity"
_QUOTAS: Final = {LEGACY: "AAD_2015-09-01", RESTRICTED: "DreamSpark_2015-02-01"}


def _subscription_document(subscription: dict[str, Any], tenant: str) -> dict[str, Any]:
    subscription_id = subscription["id"]
    name = subscription["name"]
    kind = subscription.get("kind", "")
    if name == MAIN:
        name = "drengine lab"
    elif kind == LEGACY:
        name = "Access to Azure Active Directory"
    return {
        "id": f"/subscriptions/{subscription_id}",
        "authorizationSource": "RoleBased",
        "managedByTenants": [],
        "subscriptionId": subscription_id,
        "tenantId": tenant,
        "displayName": name,
        "state": "Disabled" if kind == DISABLED else "Enabled",
        "subscriptionPolicies": {
            "locationPlacementId": "Public_2014-09-01",
            "quotaId": _QUOTAS.get(kind, "PayAsYouGo_2014-09-01"),
            "spendingLimit": "Off",
        },
    }


def _list_subscriptions(call: Call) -> Response:
    readable = scope.visible_subscriptions(call)
    documents = [_subscription_document(subscription, call.lab.tenant) for subscription in readable]
    return json_response(
        200, {"value": documents, "count": {"type": "Total", "value": len(documents)}}
    )


def _get_subscription(call: Call) -> Response:
    subscription = scope.find_subscription(call.tx, call.match["subscription"]) or {}
    return json_response(200, _subscription_document(subscription, call.lab.tenant))


def _list_tenants(call: Call) -> Response:
    tenant = call.lab.tenant
    document = {"id": f"/tenants/{tenant}", "tenantId": tenant, "displayName": "drengine lab"}
    return json_response(200, {"value": [document]})


def _group_document(call: Call, group: dict[str, Any]) -> dict[str, Any]:
    return {
        "id": f"/subscriptions/{call.match['subscription']}/resourceGroups/{group['name']}",
        "name": group["name"],
        "type": "Microsoft.Resources/resourceGroups",
        "location": group["location"],
        "tags": group["tags"],
        "properties": {"provisioningState": "Succeeded"},
    }


def _list_groups(call: Call) -> Response:
    groups = [
        _group_document(call, group)
        for key, group in call.tx.find(scope.GROUP)
        if key == _group_key(call, group["name"])
    ]
    return json_response(200, {"value": groups})


def _group_key(call: Call, name: str) -> str:
    return scope.group_key(call.tx, call.match["subscription"], name)


def _get_group(call: Call) -> Response:
    missing = scope.missing_group(call.match["group"])
    group = call.tx.require(scope.GROUP, _group_key(call, call.match["group"]), missing)
    return json_response(200, _group_document(call, group))


def _head_group(call: Call) -> Response:
    group = call.tx.get(scope.GROUP, _group_key(call, call.match["group"]))
    return Response(204 if group is not None else 404)


def _put_group(call: Call) -> Response:
    body = call.request.json_object()
    group, is_new = scope.put_group(call.tx, call.match["subscription"], call.match["group"], body)
    call.effect, call.target = "arm.group.put", group["name"]
    return json_response(201 if is_new else 200, _group_document(call, group))


def _list_resources(call: Call) -> Response:
    # clients ask this for key vaults only
    prefix = call.request.path.removesuffix("resources")
    members = ("id", "name", "type", "location", "tags")
    resources = [
        {member: vault[member] for member in members}
        for vault in vaults.all_vaults(call.tx, prefix)
    ]
    return json_response(200, {"value": resources})


def identity_document(identity: dict[str, Any]) -> dict[str, Any]:
    """Return a user-assigned identity as Resource Manager shows it."""
    properties = {part: identity[part] for part in ("tenantId", "principalId", "clientId")}
    return resource(identity["id"], location=identity["location"], tags={}, properties=properties)


def _get_identity(call: Call) -> Response:
    missing = LabFault(
        404, "ResourceNotFound", f"The identity '{call.match['name']}' was not found."
    )
    identity = call.tx.require(IDENTITY, call.request.path.lower(), missing)
    return json_response(200, identity_document(identity))


def _list_identities(call: Call) -> Response:
    prefix = call.request.path.lower().partition("/providers/")[0] + "/"
    identities = [identity_document(identity) for _, identity in call.tx.find(IDENTITY, prefix)]
    return json_response(200, {"value": identities})


_IDENTITIES: Final = "/providers/Microsoft\\.ManagedIdentity/userAssignedIdentities"
ROUTES: Final = arm_routes(
    ("GET", "/subscriptions", _list_subscriptions),
    ("GET", SUBSCRIPTION, _get_subscription),
    ("GET", "/tenants", _list_tenants),
    ("GET", SUBSCRIPTION + "/resourceGroups", _list_groups),
    ("GET", GROUP, _get_group),
    ("HEAD", GROUP, _head_group),
    ("PUT", GROUP, _put_group),
    ("GET", SUBSCRIPTION + "/resources", _list_resources),
    ("GET", GROUP + "/resources", _list_resources),
    ("GET", SUBSCRIPTION + _IDENTITIES, _list_identities),
    ("GET", GROUP + _IDENTITIES, _list_identities),
    ("GET", GROUP + _IDENTITIES + "/(?P<name>[^/]+)", _get_identity),
)
