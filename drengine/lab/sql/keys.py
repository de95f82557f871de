"""Linked keys of an instance: list, show, link, unlink, validate.

Linking a key really checks it: the instance's identity reads the key on the HSM, then wraps
and unwraps with it. As in Azure, an invalid name or request is refused at once, and a problem
with the key itself is reported in the body of a poll.
"""

from typing import Any

from drengine.lab.http_messages import Response, json_response
from drengine.lab.service import Lab, LabCall
from drengine.lab.sql import arm_documents, keycalls, operations, state
from drengine.lab.sql.faults import fault, refusal
from drengine.lab.sql.names import KeyUri, parse_key_uri
from drengine.lab.store import Tx


def list_keys(call: LabCall) -> Response:
    """List the linked keys of an instance, the service-managed key last."""
    instance_key, instance = state.requested_instance(call)
    bodies = [
        arm_documents.key_body(instance, linked_key)
        for _, linked_key in state.linked_keys(call.tx, instance_key)
    ]
    return json_response(200, {"value": [*bodies, arm_documents.service_key_body(instance)]})


def show(call: LabCall) -> Response:
    """Handle GET of one linked key."""
    instance_key, instance = state.requested_instance(call)
    name = call.match["name"]
    if name.lower() == state.SERVICE_MANAGED.lower():
        return json_response(200, arm_documents.service_key_body(instance))
    linked_key = call.tx.get(state.KEYS, state.linked_key_key(instance_key, name))
    if linked_key is None or linked_key["visible_ms"] > call.tx.now_ms:
        raise state.not_found(f"{call.match['type']}/keys", name)
    return json_response(200, arm_documents.key_body(instance, linked_key))


def link(call: LabCall) -> Response:
    """Handle PUT of a key: start the operation that checks the key and links it to the instance.

    An invalid request, a name or URI that is linked with a different counterpart, or an instance
    without an identity is refused at once. Linking the same name and URI again is not an error.
    """
    instance_key, instance = state.requested_instance(call)
    uri = _requested_uri(call)
    name = call.match["name"]
    _check_unique(call.tx, instance_key, name, uri)
    if not state.caller_of(call.tx, instance).principal_id:
        raise fault("AzureKeyVaultNoServerIdentity", server=instance["name"])
    call.effect, call.target = "sql.key.link", f"{instance['name']}/{name}"
    payload = {"instance": instance_key, "name": name, "uri": uri, "asked_ms": call.tx.now_ms}
    return _accept(call, instance_key, "UpsertManagedServerEncryptionKeys", "sql.key.link", payload)


def _requested_uri(call: LabCall) -> str:
    """Return the normalized key URI in the body of a PUT that links a key.

    Raise a 400 unless the type is `AzureKeyVault`, the URI is valid, and the name in the path is
    the one that follows from the URI (`HSM_KEY_VERSION`).
    """
    properties = call.request.json_object().get("properties")
    if not isinstance(properties, dict):
        raise fault("InvalidKeyUpsertRequest")
    kind = properties.get("serverKeyType")
    if kind == state.SERVICE_MANAGED:
        raise fault("InvalidUpsertKeyType", type=kind)
    if kind != state.VAULT_KEY:
        raise fault("InvalidKeyType", type=str(kind))
    parsed = _require_key_uri(properties.get("uri"))
    name = call.match["name"]
    if name.lower() != parsed.server_key_name.lower():
        raise fault("InvalidKeyName", name=name, expected=parsed.server_key_name)
    return parsed.url


def _require_key_uri(uri: object) -> KeyUri:
    if not uri or not isinstance(uri, str):
        raise fault("SecurityAzureKeyVaultUrlNullOrEmpty")
    parsed = parse_key_uri(uri)
    if parsed is None:
        raise fault("AzureKeyVaultInvalidUri", uri=uri)
    return parsed


def _check_unique(tx: Tx, key: str, name: str, uri: str) -> None:
    """Raise a 409 if the name is linked with another URI, or the URI under another name.

    `key` is the store key of the instance.
    """
    for _, linked_key in state.linked_keys(tx, key):
        same_name = linked_key["name"].lower() == name.lower()
        same_uri = linked_key["uri"].lower() == uri.lower()
        if same_name and not same_uri:
            raise fault("ServerKeyNameAlreadyExists", name=name)
        if same_uri and not same_name:
            raise fault("ServerKeyUriAlreadyExists", uri=uri)


def _accept(
    call: LabCall, instance_key: str, operation: str, job: str, payload: dict[str, Any]
) -> Response:
    """Start an operation on an instance's keys; raise a `LabFault` if the instance isn't running.

    `operation` is Azure's name for it, and `job` the lab's job that completes it.
    """
    seconds = call.lab.settings.mi_key
    return operations.accept(
        call, instance_key, "managedInstanceKey", operation, job, payload, seconds
    )


def link_job(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: check a key on the HSM and link it; if it is unusable, fail the operation."""
    instance_key = payload["instance"]
    with lab.store.transaction() as tx:
        if not operations.is_running(tx, payload):
            return
        instance = state.instance(tx, instance_key)
        caller = state.caller_of(tx, instance)
    with operations.fail_on_key_refusal(lab, payload):
        checked_key = keycalls.check_key(lab, caller, payload["uri"], is_new=True)
        visible_ms = int(payload["asked_ms"]) + lab.settings.effect_visible_after_ms
        with lab.store.transaction() as tx:
            if operations.is_running(tx, payload):
                linked_key = store_key(tx, instance_key, payload["name"], checked_key, visible_ms)
                operations.finish(tx, payload, result=arm_documents.key_body(instance, linked_key))


def store_key(
    tx: Tx, instance_key: str, name: str, facts: keycalls.CheckedKey, visible_ms: int = 0
) -> state.Doc:
    """Store and return a linked key; a key that is already linked keeps its dates.

    Requests don't see a new link before the virtual time `visible_ms`.
    """
    document_key = state.linked_key_key(instance_key, name)
    existing = tx.get(state.KEYS, document_key)
    linked_key = {
        "name": name,
        "uri": facts.uri,
        "resolved_uri": facts.resolved_uri,
        "thumbprint": facts.thumbprint,
        "created_ms": existing["created_ms"] if existing else tx.now_ms,
        "visible_ms": existing["visible_ms"] if existing else visible_ms,
    }
    tx.put(state.KEYS, document_key, linked_key)
    return linked_key


def unlink(call: LabCall) -> Response:
    """Handle DELETE of a key: refused while it is in use, 204 if it is not linked."""
    instance_key, instance = state.requested_instance(call)
    name = call.match["name"]
    linked_key = call.tx.get(state.KEYS, state.linked_key_key(instance_key, name))
    if linked_key is None:
        return Response(204)
    _check_unused(call.tx, instance_key, instance, linked_key)
    call.effect, call.target = "sql.key.unlink", f"{instance['name']}/{name}"
    payload = {"instance": instance_key, "name": name}
    return _accept(call, instance_key, "DropManagedServerEncryptionKeys", "sql.key.unlink", payload)


def _check_unused(tx: Tx, key: str, instance: state.Doc, linked_key: state.Doc) -> None:
    """Raise a `LabFault` if a key can't be unlinked from the instance with the store key `key`.

    That is the case for its protector and, on a failover group's secondary, for the only linked key
    that has the same material as the primary's protector.
    """
    if instance["protector"]["name"].lower() == linked_key["name"].lower():
        raise fault("AzureKeyVaultKeyInUse", name=linked_key["name"], server=instance["name"])
    group = state.group_of(tx, instance)
    if group is None:
        return
    primary_key = group[1]["primary"]
    if primary_key == key:
        return
    primary = state.instance(tx, primary_key)
    primary_protector = state.protector_key(tx, primary_key, primary)
    if primary_protector is None or primary_protector["thumbprint"] != linked_key["thumbprint"]:
        return
    has_equivalent_key = any(
        other["thumbprint"] == linked_key["thumbprint"] and other["name"] != linked_key["name"]
        for _, other in state.linked_keys(tx, key)
    )
    if not has_equivalent_key:
        raise fault(
            "AzureKeyVaultKeyUsedOnGeoPrimary", name=linked_key["name"], server=primary["name"]
        )


@operations.in_transaction
def unlink_job(_lab: Lab, tx: Tx, payload: dict[str, Any]) -> None:
    """Remove a linked key, unless it became the protector meanwhile."""
    instance_key = payload["instance"]
    instance = state.instance(tx, instance_key)
    if instance["protector"]["name"].lower() == payload["name"].lower():
        reason = refusal("AzureKeyVaultKeyInUse", name=payload["name"], server=instance["name"])
        operations.finish(tx, payload, refusal=reason)
        return
    tx.delete(state.KEYS, state.linked_key_key(instance_key, payload["name"]))
    operations.finish(tx, payload)


def validate(call: LabCall) -> Response:
    """Handle `validateAzureKeyVaultEncryptionKey`, which checks that a key can be a protector."""
    instance_key, instance = state.requested_instance(call)
    parsed = _require_key_uri(call.request.json_object().get("tdeKeyUri"))
    if not state.caller_of(call.tx, instance).principal_id:
        raise fault("AzureKeyVaultNoServerIdentity", server=instance["name"])
    payload = {"instance": instance_key, "uri": parsed.url}
    operation = "ValidateAzureKeyVaultEncryptionKey"
    # A check waits for the validation of a protector in real time, even while the clock stands.
    is_protector = instance["protector"]["name"].lower() == parsed.server_key_name.lower()
    seconds = 0 if is_protector else call.lab.settings.mi_key
    return operations.accept(
        call, instance_key, "managedInstance", operation, "sql.key.validate", payload, seconds
    )


def validate_job(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: check that a key could be linked, and end the operation with the result."""
    with lab.store.transaction() as tx:
        if not operations.is_running(tx, payload):
            return
        caller = state.caller_of(tx, state.instance(tx, payload["instance"]))
    with operations.fail_on_key_refusal(lab, payload):
        keycalls.check_key(lab, caller, payload["uri"], is_new=True)
        with lab.store.transaction() as tx:
            operations.finish(tx, payload)
