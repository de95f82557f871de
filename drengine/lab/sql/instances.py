"""Managed instances: read, list, change of tags and identity, operation history.

Creating and deleting instances is NOT part of the lab; the estate has them.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.arm.tags import merge_requested_tags, respond_with_tags
from drengine.lab.azure_regions import region_key
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, Handler, Lab
from drengine.lab.sql import arm_documents, key_checks, operations, state
from drengine.lab.sql.faults import fault
from drengine.lab.sql.names import PROVIDER, Scope, dns_zone_of, principal_of, scope_of
from drengine.lab.store import Tx

_CHANGEABLE: Final = frozenset({"primaryUserAssignedIdentityId"})


def show(call: Call) -> Response:
    """Answer GET of an instance."""
    key, doc = state.called_instance(call)
    return json_response(200, arm_documents.instance_body(call.tx, key, doc))


def list_all(call: Call) -> Response:
    """Answer the list of instances of a subscription or resource group."""
    head = call.request.path.lower().split(PROVIDER.lower(), 1)[0] + "/"
    found = call.tx.find(state.kind_of(call.request.path), head)
    value = [arm_documents.instance_body(call.tx, key, doc) for key, doc in found]
    return json_response(200, {"value": value})


def change(call: Call) -> Response:
    """Answer PATCH of an instance: tags and identity."""
    key, doc = state.called_instance(call)
    body = call.request.json_object()
    properties = body.get("properties") or {}
    unknown = sorted(name for name, value in properties.items() if value is not None)
    unknown = [name for name in unknown if name not in _CHANGEABLE]
    if unknown:
        raise LabFault(
            400,
            "InvalidParameterValue",
            f"The lab does not change {', '.join(unknown)} by PATCH; link the key and set the "
            "encryption protector instead.",
        )
    call.effect, call.target = "sql.mi.update", doc["name"]
    return _accept_change(call, key, doc, body)


def merge_tags(call: Call) -> Response:
    """Answer Resource Manager's PATCH of an instance's tags, which `az tag update` sends."""
    key, doc = state.called_instance(call)
    tags = merge_requested_tags(call, doc.get("tags"))
    call.effect, call.target = "sql.mi.update", doc["name"]
    state.store(call.tx, key, {**doc, "tags": tags})
    return respond_with_tags(call, tags)


def _accept_change(call: Call, key: str, doc: state.Doc, body: dict[str, Any]) -> Response:
    identity = _requested_identity(call, doc, body)
    payload = {"instance": key, "tags": body.get("tags"), "identity": identity}
    operation, seconds = "UpsertManagedServer", call.lab.settings.mi_update
    return operations.accept(
        call, key, "managedInstance", operation, "sql.mi.update", payload, seconds
    )


def write_server(call: Call) -> Response:
    """Answer PUT and PATCH of a SQL Database server: make it, or change tags and identity."""
    part, body = call.match, call.request.json_object()
    resource_id = Scope(part["sub"], part["rg"]).server_id(part["mi"])
    key = resource_id.lower()
    if state.find(call.tx, key) is None and call.request.method == "PUT":
        location = region_key(str(body.get("location") or ""))
        if not location:
            raise LabFault(400, "LocationRequired", "The location property is required.")
        doc = new_instance(call.lab.tenant, resource_id, location)
        doc["identity"] |= {"type": "None", "principal_id": None}
        key_checks.start(call.tx, key, doc, call.tx.now_ms)
        state.store(call.tx, key, doc)
    doc = state.instance(call.tx, key)
    call.effect, call.target = "sql.server.write", doc["name"]
    return _accept_change(call, key, doc, body)


def new_instance(tenant: str, resource_id: str, location: str, zone: str = "") -> state.Doc:
    """Return the document of an instance with a service-managed key and an identity of its own."""
    scope, name = scope_of(resource_id), resource_id.rpartition("/")[2]
    is_server = state.is_server(resource_id)
    zone = zone or dns_zone_of(scope.subscription, location)
    host = name if is_server else f"{name}.{zone}"
    principal = principal_of(scope.subscription, f"servers/{name}" if is_server else name)
    return {
        "id": resource_id,
        "name": name,
        "location": location,
        "dns_zone": zone,
        "fqdn": f"{host}.database.windows.net",
        "system_principal": principal,
        "identity": {
            "type": "SystemAssigned",
            "tenant": tenant,
            "principal_id": principal,
            "user_assigned": [],
            "primary": None,
        },
        "sku": {"name": "GP_Gen5", "tier": "GeneralPurpose", "family": "Gen5", "capacity": 4},
        "tags": {},
        "group": None,
        "busy": False,
        "protector": protector_document(state.SERVICE_MANAGED, state.SERVICE_MANAGED),
    }


def protector_document(name: str, kind: str) -> state.Doc:
    """Return what an instance's document says about its protector."""
    return {"name": name, "type": kind, "auto_rotation": False}


def _requested_identity(call: Call, doc: state.Doc, body: dict[str, Any]) -> dict[str, Any] | None:
    asked = body.get("identity")
    primary = (body.get("properties") or {}).get("primaryUserAssignedIdentityId")
    if asked is None and primary is None:
        return None
    identity = dict(doc["identity"])
    if asked is not None:
        kinds = {part.strip() for part in asked.get("type", "").split(",")}
        assigned = list((asked.get("userAssignedIdentities") or {}).keys())
        identity["type"] = asked.get("type", "")
        identity["user_assigned"] = assigned
        if "SystemAssigned" not in kinds:
            identity["principal_id"] = None
            primary = primary or (assigned[0] if assigned else None)
        elif not identity.get("principal_id"):
            identity["principal_id"] = doc["system_principal"]
    identity["primary"] = primary
    if primary and call.tx.get("arm.identity", primary.lower()) is None:
        raise fault("AzureKeyVaultNoServerIdentity", server=doc["name"])
    return identity


@operations.in_transaction
def update_job(_lab: Lab, tx: Tx, payload: dict[str, Any]) -> None:
    """Apply a PATCH when its time has come."""
    key = payload["instance"]
    doc = state.instance(tx, key)
    for part in ("tags", "identity"):
        if payload[part] is not None:
            doc[part] = payload[part]
    state.store(tx, key, doc)
    operations.finish(tx, payload, result=arm_documents.instance_body(tx, key, doc))


_STOP_SECONDS: Final = 300
_START_SECONDS: Final = 1200
"""About as long as Azure's documents say."""


def stop(call: Call) -> Response:
    """Answer the request to stop an instance; a member of a failover group cannot be stopped."""
    key, doc = state.called_instance(call)
    if state.group_of(call.tx, doc):
        raise fault("ManagementServiceStopManagedInstancePartOfFailoverGroup", server=doc["name"])
    if state.state_of(doc) in (state.STOPPING, state.STOPPED):
        raise fault("ManagementServiceStopManagedInstanceAlreadyInProgress", server=doc["name"])
    return _turn(call, key, doc, state.STOPPED, _STOP_SECONDS)


def start(call: Call) -> Response:
    """Answer the request to start an instance that is stopped."""
    key, doc = state.called_instance(call)
    if state.state_of(doc) != state.STOPPED:
        code = "ManagementServiceStartManagedInstanceTriggeredWhileStartInProgress"
        raise fault(code, server=doc["name"])
    return _turn(call, key, doc, state.READY, _START_SECONDS)


def _turn(call: Call, key: str, doc: state.Doc, to: str, seconds: float) -> Response:
    is_start = to == state.READY
    operation = "StartManagedInstance" if is_start else "StopManagedInstance"
    call.effect, call.target = "sql.mi.start" if is_start else "sql.mi.stop", doc["name"]
    payload = {"instance": key, "state": to}
    answer = operations.accept(
        call, key, "managedInstance", operation, "sql.mi.turn", payload, seconds
    )
    passing_state = state.STARTING if is_start else state.STOPPING
    call.tx.put(state.INSTANCES, key, {**doc, "state": passing_state})
    return answer


@operations.in_transaction
def turn_job(_lab: Lab, tx: Tx, payload: dict[str, Any]) -> None:
    """Let an instance be stopped or started when its time has come."""
    key = payload["instance"]
    doc = {**state.instance(tx, key), "state": payload["state"]}
    if payload["state"] == state.READY:
        # Stopping clears the cached keys, so the instance needs its HSM as soon as it runs again.
        key_checks.start(tx, key, doc, tx.now_ms)
    tx.put(state.INSTANCES, key, doc)
    operations.finish(tx, payload, result=arm_documents.instance_body(tx, key, doc))


def if_running(handler: Handler) -> Handler:
    """Return a handler that first refuses the request if its instance isn't running."""

    def handle(call: Call) -> Response:
        _, doc = state.called_instance(call)
        state.require_running(doc)
        return handler(call)

    return handle


def list_operations(call: Call) -> Response:
    """Answer the operation history of an instance."""
    key, doc = state.called_instance(call)
    found = operations.of_instance(call.tx, key)
    value = [arm_documents.operation_body(doc, row, call.tx.now_ms) for row in found]
    return json_response(200, {"value": value})


def show_operation(call: Call) -> Response:
    """Answer GET of one operation of an instance."""
    key, doc = state.called_instance(call)
    guid = call.match["guid"].lower()
    for row in operations.of_instance(call.tx, key):
        if row["guid"] == guid:
            return json_response(200, arm_documents.operation_body(doc, row, call.tx.now_ms))
    raise fault("OperationIdNotFound", name=guid)


def list_nothing(call: Call) -> Response:
    """Answer a list that is always empty in the lab."""
    state.called_instance(call)
    return json_response(200, {"value": []})
