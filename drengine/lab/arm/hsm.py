"""Azure Resource Manager requests about Managed HSMs, and their long operations.

A long operation answers 202 with an empty body and a `Location`; polling that gives 202
and, at the end, 200 with the resource (creation, recovery) or with nothing (the rest).
Errors carry numeric strings as codes, as recorded.
"""

from __future__ import annotations

import uuid
from typing import Any, Final

from drengine.lab.arm import addresses, connections, policies, providers, regions, rights, scope
from drengine.lab.arm import resource as hsms
from drengine.lab.arm.tags import TAGS_PATH, merge_requested_tags, respond_with_tags
from drengine.lab.hsm import domain, network, state
from drengine.lab.hsm.regions import require_up
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import GROUP, SUBSCRIPTION, Call, Lab, arm_routes

OPERATION: Final = "arm.hsm.operation"
RUNNING: Final = "arm.hsm.running"
"""By name of the HSM: the operation that was begun last."""
FINISH: Final = "arm.hsm.finish"
_RESERVED: Final = (
    "A KV MHSM with the same name already exists in deleted state. "
    "You need to either recover or purge existing KV MHSM."
)
_SERVICE_TAGS_SINCE: Final = "2026-05-15"
_HEADERS: Final = {"x-ms-keyvault-service-version": "1.5.969.0", "cache-control": "no-cache"}


def _json(status: int, body: object) -> Response:
    return json_response(status, body, _HEADERS)


def _shown(call: Call, document: dict[str, Any]) -> dict[str, Any]:
    """Return an HSM as the request's version of the API knows it."""
    found = hsms.render(call.tx, document)
    if call.request.query.get("api-version", "") < _SERVICE_TAGS_SINCE:
        del found["properties"]["networkAcls"]["serviceTags"]
    return found


def _arm_id(call: Call) -> str:
    return call.resource_id(hsms.PROVIDER)


def _find(call: Call) -> dict[str, Any]:
    document = call.tx.get(hsms.HSM, _arm_id(call).lower())
    if document is None or call.tx.now_ms < document["visible_ms"]:
        raise hsms.not_found("managedHSMs", call.match["group"], call.match["name"])
    return document


def _begin(call: Call, action: str, seconds: float, document: dict[str, Any]) -> Response:
    """Write the operation, have it end after its time, and answer 202."""
    operation = str(uuid.uuid4())
    resource = document["resource"]
    call.tx.put(
        OPERATION,
        operation,
        {"action": action, "name": resource["name"].lower(), "id": resource["id"], "done": False},
    )
    call.tx.put(RUNNING, resource["name"].lower(), {"operation": operation})
    due = call.tx.now_ms + int(seconds * 1000)
    call.tx.schedule(FINISH, {"operation": operation}, due)
    call.effect, call.target = f"hsm.{action}", resource["id"]
    return _accepted(call, operation, resource["location"])


def _accepted(call: Call, operation: str, location: str) -> Response:
    version = call.request.query.get("api-version", "2023-07-01")
    url = (
        f"https://{call.request.host}/subscriptions/{call.match['subscription']}/providers"
        f"/Microsoft.KeyVault/locations/{location}/managedHsmOperationResults/{operation}"
        f"?api-version={version}"
    )
    return Response(202, {**_HEADERS, **addresses.poll_headers(call, location=url)})


def _put(call: Call) -> Response:
    body = call.request.json_object()
    if _is_recovery(call, body):
        return _recover(call, body)
    existing = call.tx.get(hsms.HSM, _arm_id(call).lower())
    if existing is not None:
        return _update(call, existing, body)
    name = call.match["name"].lower()
    if call.tx.get(hsms.DELETED, name) is not None:
        raise LabFault(409, "ConflictError", _RESERVED)
    if call.tx.get(state.HSM, name) is not None:
        raise LabFault(409, "409", f"The name '{call.match['name']}' is already in use.")
    resource = hsms.new_resource(body, _arm_id(call), call.lab.tenant)
    require_sku(resource["sku"], call.request.query.get("api-version", ""))
    providers.require_offered(call, resource["location"])
    require_up(call.tx, resource["location"])
    rights.require_assignable(call, _attached(body))
    policies.require_allowed(call, body)
    _check_quota(call, resource["location"])
    settings, now = call.lab.settings, call.tx.now_ms
    # the exchange key takes seconds to make, and is needed soon
    call.lab.keys.fill_in_background(domain.EXCHANGE_BITS)
    document = hsms.create(
        call.tx,
        resource,
        who=call.principal.object_id,
        reachable_ms=now + int(min(settings.start_service, settings.create_hsm) * 1000),
        ready_ms=now + int(settings.create_hsm * 1000),
        visible_ms=now + settings.effect_visible_after_ms,
    )
    return _begin(call, "create", settings.create_hsm, document)


_FIRST: Final = frozenset({"Standard_B1", "Custom_B32", "Custom_B6", "Custom_C42", "Custom_C10"})
_SECOND: Final = frozenset(f"Standard_B{size}v2" for size in (1, 5, 10, 15, 20))
_SECOND_SINCE: Final = "2026-05-15"


def require_sku(sku: dict[str, Any], api_version: str) -> None:
    """Check that a version of the API knows a SKU, and that its family is that of its name."""
    name, family = str(sku["name"]), str(sku["family"])
    known = _FIRST | _SECOND if api_version >= _SECOND_SINCE else _FIRST
    if name not in known or name.partition("_")[2][:1] != family.upper():
        raise LabFault(400, "BadRequest", "The Managed HSM SKU is invalid.")


def _check_quota(call: Call, location: str) -> None:
    """Check that a region takes one more HSM."""
    settings = call.lab.settings
    kinds = (hsms.HSM, hsms.DELETED) if settings.quota_counts_deleted else (hsms.HSM,)
    found = [one for kind in kinds for _, one in call.tx.find(kind)]
    found = [one for one in found if scope.is_same(call.request.path, one["resource"]["id"])]
    count = sum(one["resource"]["location"] == location for one in found)
    if count >= settings.hsm_quota:
        raise LabFault(
            403,
            "QuotaExceeded",
            f"The subscription has {count} Managed HSMs in {location}; its quota there is "
            f"{settings.hsm_quota}.",
        )


def _attached(body: dict[str, Any]) -> list[str]:
    return list((body.get("identity") or {}).get("userAssignedIdentities") or ())


def _update(call: Call, document: dict[str, Any], body: dict[str, Any]) -> Response:
    rights.require_assignable(call, _attached(body))
    if document["state"] != "Succeeded":
        return _busy(call, document)
    _check_protection(call, document["resource"], body)
    action = regions.requested_action(call.tx, document, body)
    seconds = call.lab.settings.update_hsm
    if action != "update":
        regions.begin(document, body, action)
        settings = call.lab.settings
        seconds = settings.add_region if action == "extend" else settings.remove_region
    document["resource"] = hsms.change(document["resource"], body)
    document["state"] = "Updating"
    document["modified_ms"] = call.tx.now_ms
    document["modified_by"] = call.principal.object_id
    call.tx.put(hsms.HSM, document["resource"]["id"].lower(), document)
    network.log_if_open(call.tx, document["resource"]["name"])
    return _begin(call, action, seconds, document)


def _merge_tags(call: Call) -> Response:
    document = _find(call)
    resource = document["resource"]
    resource["tags"] = merge_requested_tags(call, resource.get("tags"))
    call.tx.put(hsms.HSM, resource["id"].lower(), document)
    call.effect, call.target = "hsm.update", resource["name"]
    return respond_with_tags(call, resource["tags"])


def _check_protection(call: Call, resource: dict[str, Any], body: dict[str, Any]) -> None:
    """Refuse to protect an HSM without a security domain, where the settings say so."""
    hsm = call.tx.get(state.HSM, resource["name"].lower())
    is_asked = (body.get("properties") or {}).get("enablePurgeProtection") is True
    is_new = is_asked and not resource["properties"]["enablePurgeProtection"]
    refuses = call.lab.settings.protect_before_activation == "refuse"
    if refuses and is_new and hsm is not None and hsm["phase"] == state.NOT_ACTIVATED:
        raise LabFault(400, "400", "The Managed HSM is not activated.")


def _busy(call: Call, document: dict[str, Any]) -> Response:
    """Refuse, or take the request as the one that is being worked on."""
    running = call.tx.get(RUNNING, document["resource"]["name"].lower())
    if call.lab.settings.put_while_busy == 409 or running is None:  # noqa: PLR2004 - a setting
        raise LabFault(409, "409", "Another operation on this Managed HSM is in progress.")
    return _accepted(call, running["operation"], document["resource"]["location"])


def _is_recovery(call: Call, body: dict[str, Any]) -> bool:
    mode = str((body.get("properties") or {}).get("createMode") or "")
    any_case = call.lab.settings.undelete_mode == "any-case"
    return mode == "Recover" or (any_case and mode.lower() == "recover")


def _recover(call: Call, body: dict[str, Any]) -> Response:
    if not body["properties"].get("tenantId"):
        raise LabFault(400, "BadRequest", "tenantId is required to recover a Managed HSM.")
    name = call.match["name"].lower()
    missing = LabFault(404, "404", f"There is no deleted Managed HSM named '{name}'.")
    deleted = call.tx.require(hsms.DELETED, name, missing)
    if not scope.is_same(call.request.path, deleted["resource"]["id"]):
        raise missing
    return _begin(call, "recover", call.lab.settings.recover_hsm, deleted)


def _list(call: Call) -> Response:
    prefix = call.request.path.partition("/providers/")[0].lower() + "/"
    found = [
        one for _, one in call.tx.find(hsms.HSM, prefix) if call.tx.now_ms >= one["visible_ms"]
    ]
    return _json(200, {"value": [_shown(call, one) for one in found]})


def _delete(call: Call) -> Response:
    document = call.tx.get(hsms.HSM, _arm_id(call).lower())
    if document is None:
        return Response(204, _HEADERS)
    extended = ", ".join(one["name"] for one in document["resource"]["properties"]["regions"])
    if extended:
        raise LabFault(
            400,
            "400",
            f"Soft delete of a pool {call.match['name']} that is extended to regions "
            f"({extended}) is not allowed.",
        )
    if document["state"] in ("Deleting", "Updating"):
        raise LabFault(409, "409", "Another operation on this Managed HSM is in progress.")
    document["state"] = "Deleting"
    call.tx.put(hsms.HSM, document["resource"]["id"].lower(), document)
    hsms.record_delete(call.tx, document["resource"], call.principal.object_id)
    return _begin(call, "delete", call.lab.settings.delete_hsm, document)


def _find_deleted(call: Call) -> dict[str, Any]:
    found = call.tx.get(hsms.DELETED, call.match["name"].lower())
    here = f"/subscriptions/{call.match['subscription']}/".lower()
    if (
        found is None
        or not found["resource"]["id"].lower().startswith(here)
        or found["resource"]["location"] != call.match["location"].lower()
    ):
        raise LabFault(404, "404", f"There is no deleted Managed HSM '{call.match['name']}'.")
    return found


def _shown_deleted(call: Call, deleted: dict[str, Any]) -> dict[str, Any]:
    found = hsms.render_deleted(call.match["subscription"], deleted)
    if call.lab.settings.deleted_hsm_tags == "dropped":
        found["properties"]["tags"] = {}
    return found


def _get_deleted(call: Call) -> Response:
    return _json(200, _shown_deleted(call, _find_deleted(call)))


def _list_deleted(call: Call) -> Response:
    subscription = call.match["subscription"]
    here = f"/subscriptions/{subscription}/".lower()
    found = [
        _shown_deleted(call, one)
        for _, one in call.tx.find(hsms.DELETED)
        if one["resource"]["id"].lower().startswith(here)
    ]
    return _json(200, {"value": found})


def _purge(call: Call) -> Response:
    deleted = _find_deleted(call)
    if deleted["resource"]["properties"]["enablePurgeProtection"]:
        raise LabFault(
            403,
            "403",
            f"Purge of '{call.match['name']}' is not allowed: purge protection is enabled.",
        )
    return _begin(call, "purge", call.lab.settings.purge_hsm, deleted)


def _check_name(call: Call) -> Response:
    name = str(call.request.json_object().get("name") or "")
    if not hsms.NAME.fullmatch(name):
        text = f"The name '{name}' is not valid for a Managed HSM."
        return _json(200, {"nameAvailable": False, "reason": "AccountNameInvalid", "message": text})
    if call.tx.get(state.HSM, name.lower()) is None:
        return _json(200, {"nameAvailable": True})
    text = f"The name '{name}' is already in use."
    return _json(200, {"nameAvailable": False, "reason": "AlreadyExists", "message": text})


def _result(call: Call) -> Response:
    key = call.match["operation"].lower()
    operation = call.tx.get(OPERATION, key)
    if operation is None or not scope.is_same(call.request.path, operation["id"]):
        raise LabFault(404, "404", "There is no such operation.")
    runs_on = operation["action"] == "purge" and call.lab.settings.purge_status == "runs-on"
    if runs_on or not operation["done"]:
        return _accepted(call, key, call.match["location"])
    document = call.tx.get(hsms.HSM, operation["id"].lower())
    if operation["action"] == "create" and document is not None:
        return _json(200, _shown(call, document))
    return Response(200, _HEADERS)


def _regions(call: Call) -> Response:
    return _json(200, {"value": regions.shown(_shown(call, _find(call)))})


def finish(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: let a long operation take effect."""
    with lab.store.transaction() as tx:
        operation = tx.get(OPERATION, payload["operation"])
        if operation is None or operation["done"]:
            return
        operation["done"] = True
        tx.put(OPERATION, payload["operation"], operation)
        name, arm_id = operation["name"], operation["id"].lower()
        document = tx.get(hsms.HSM, arm_id)
        match operation["action"]:
            case "extend" | "shrink" if document is not None:
                regions.finish(tx, document)
                tx.put(hsms.HSM, arm_id, document)
            case "create" | "update" if document is not None and document["state"] != "Deleting":
                document["state"] = "Succeeded"
                tx.put(hsms.HSM, arm_id, document)
                hsm = tx.get(state.HSM, name)
                if hsm is not None and hsm["phase"] == state.PROVISIONING:
                    state.store(tx, {**hsm, "phase": state.NOT_ACTIVATED})
            case "delete" if document is not None:
                hsms.soft_delete(tx, document)
            case "recover":
                hsms.recover(tx, name)
            case "purge" if tx.get(hsms.DELETED, name) is not None:
                hsms.purge(tx, name)
        tx.log_effect(f"hsm.{operation['action']}.done", operation["id"], {})


def expire(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: purge an HSM whose retention is over, unless it came back meanwhile."""
    with lab.store.transaction() as tx:
        deleted = tx.get(hsms.DELETED, payload["name"])
        if deleted is None or deleted["deleted_ms"] != payload["deleted_ms"]:
            return
        hsms.purge(tx, payload["name"])
        tx.log_effect("hsm.expired", deleted["resource"]["id"], {})


JOBS: Final = {FINISH: finish, hsms.EXPIRE: expire}
_PROVIDER: Final = "/providers/Microsoft\\.KeyVault"
_HSMS: Final = _PROVIDER + "/managedHSMs"
_HSM: Final = GROUP + _HSMS + "/(?P<name>[^/]+)"
_CONNECTION: Final = _HSM + "/privateEndpointConnections/[^/]+"
_LOCATION: Final = SUBSCRIPTION + _PROVIDER + "/locations/(?P<location>[^/]+)"
_DELETED: Final = _LOCATION + "/deletedManagedHSMs/(?P<name>[^/]+)"
ROUTES: Final = arm_routes(
    ("GET", SUBSCRIPTION + _HSMS, _list),
    ("GET", GROUP + _HSMS, _list),
    ("GET", _HSM, lambda call: _json(200, _shown(call, _find(call)))),
    ("PUT", _HSM, _put),
    ("PATCH", _HSM, lambda call: _update(call, _find(call), call.request.json_object())),
    ("PATCH", _HSM + TAGS_PATH, _merge_tags),
    ("DELETE", _HSM, _delete),
    ("GET", _HSM + "/regions", _regions),
    ("GET", _HSM + "/privateLinkResources", connections.link_resources),
    ("GET", _HSM + "/privateEndpointConnections", connections.list_all),
    ("GET", _CONNECTION, connections.show),
    ("PUT", _CONNECTION, connections.put),
    ("DELETE", _CONNECTION, connections.delete),
    ("GET", SUBSCRIPTION + _PROVIDER + "/deletedManagedHSMs", _list_deleted),
    ("GET", _DELETED, _get_deleted),
    ("POST", _DELETED + "/purge", _purge),
    ("POST", SUBSCRIPTION + _PROVIDER + "/checkMhsmNameAvailability", _check_name),
    ("GET", _LOCATION + "/managedHsmOperationResults/(?P<operation>[0-9a-f-]{36})", _result),
)
