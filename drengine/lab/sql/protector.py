"""The encryption protector: show, set, revalidate.

Setting the protector unwraps the DEK of every database and wraps it again, through the HSM. If
the old HSM is lost, only a linked key with the same material unwraps a DEK; with other
material the switch fails and nothing changes.

Rules:
- one change at a time for an instance;
- only the newest version of a key can become the protector;
- the primary of a failover group may only use material that its secondary has linked;
- all databases of an instance change in one transaction, together with the protector.
"""

from dataclasses import dataclass
from typing import Any

from drengine.lab import activity_log
from drengine.lab.http_messages import Response, json_response
from drengine.lab.service import Lab, LabCall, type_of
from drengine.lab.sql import (
    activity,
    arm_documents,
    database_keys,
    databases,
    keycalls,
    operations,
    state,
)
from drengine.lab.sql.faults import SqlRefusal, fault, refusal
from drengine.lab.sql.keycalls import SqlKeyError
from drengine.lab.store import Tx


@dataclass(frozen=True, slots=True)
class _Switch:
    """Everything that a change of protector needs, read in one transaction."""

    ring: database_keys.InstanceKeys
    databases: list[tuple[str, state.Doc]]
    target: state.Doc | None
    """The linked key, None for the service-managed one."""
    is_new: bool
    """Whether the target isn't the protector yet; the current protector may be an old version."""

    @property
    def uri(self) -> str:
        return str(self.target["resolved_uri"]) if self.target else ""


def show(call: LabCall) -> Response:
    """Handle GET of the protector, singly or as a list."""
    body = arm_documents.protector_body(call.tx, *state.requested_instance(call))
    is_single = call.request.path.lower().endswith("/current")
    return json_response(200, body if is_single else {"value": [body]})


def set_protector(call: LabCall) -> Response:
    """Handle PUT of the protector: start the switch, and mark the instance as busy until it ends.

    It is refused at once if the key isn't linked or another switch is running. Inaccessible
    databases may also prevent it. The key itself is checked later, by the job.
    """
    instance_key, instance = state.requested_instance(call)
    requested = _requested_protector(call, instance_key, instance)
    if instance.get("busy"):
        raise fault("EncryptionProtectorChangeInProgress", server=instance["name"])
    _check_access(call, instance_key, instance, requested)
    call.effect, call.target = "sql.protector.set", f"{instance['name']}/{requested['name']}"
    operation = "UpsertManagedServerEncryptionProtector"
    seconds = call.lab.settings.mi_protector
    response = _accept(call, instance_key, operation, "sql.protector.set", requested, seconds)
    instance["busy"] = True
    state.store(call.tx, instance_key, instance)
    return response


def _requested_protector(call: LabCall, key: str, instance: state.Doc) -> dict[str, Any]:
    """Return name, type and auto-rotation of a requested protector; its key must be linked."""
    properties = call.request.json_object().get("properties") or {}
    kind, name = properties.get("serverKeyType"), properties.get("serverKeyName")
    if kind not in (state.SERVICE_MANAGED, state.VAULT_KEY):
        raise fault("InvalidKeyType", type=str(kind))
    if kind == state.SERVICE_MANAGED:
        name = state.SERVICE_MANAGED
    else:
        missing = fault("ServerKeyNotFound", name=str(name), server=instance["name"])
        linked_key = call.tx.require(state.KEYS, state.linked_key_key(key, str(name)), missing)
        name = linked_key["name"]
    rotates = bool(properties.get("autoRotationEnabled"))
    return {"name": name, "type": kind, "auto_rotation": rotates}


def _check_access(call: LabCall, key: str, instance: state.Doc, requested: dict[str, Any]) -> None:
    """Raise a 400 if inaccessible databases prevent the requested change of protector.

    They always prevent a switch to the service-managed key. The setting
    `protector_put_when_inaccessible` decides for other keys.
    """
    has_inaccessible = any(
        database["status"] == "Inaccessible" for _, database in state.databases(call.tx, key)
    )
    if not has_inaccessible:
        return
    call.lab.reached.add("protector_put_when_inaccessible")
    refuses_any_change = (
        call.lab.settings.protector_put_when_inaccessible == "CMKOperationNotAllowed"
    )
    if refuses_any_change or requested["type"] == state.SERVICE_MANAGED:
        raise fault("CMKOperationNotAllowed", server=instance["name"])


def _accept(
    call: LabCall,
    instance_key: str,
    operation: str,
    job: str,
    payload: dict[str, Any],
    seconds: float,
) -> Response:
    """Start an operation on a TDE protector; raise a `LabFault` if the instance isn't running.

    `operation` is Azure's name for it, and `job` the lab's job that completes it.
    """
    family = "managedInstanceEncryptionProtector"
    payload = {"instance": instance_key, **payload}
    return operations.accept(call, instance_key, family, operation, job, payload, seconds)


def set_job(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: switch the protector, rewrapping the encryption key (DEK) of every database.

    All changes are written in one transaction. If the switch is refused or a key can't be used, the
    operation fails and the protector stays.
    """
    with lab.store.transaction() as tx:
        if not operations.is_running(tx, payload):
            return
        switch = _read_switch(lab, tx, payload)
    if not isinstance(switch, _Switch):
        _fail_switch(lab, payload, switch)
        return
    try:
        rewrapped = _rewrap(lab, switch)
    except SqlKeyError as refused:
        _fail_switch(lab, payload, refused.refusal)
        return
    _complete_switch(lab, payload, switch, rewrapped)


def _read_switch(lab: Lab, tx: Tx, payload: dict[str, Any]) -> _Switch | SqlRefusal:
    """Read what a switch needs from the store, or return why the switch is refused.

    It is refused if the key is no longer linked, if the failover group's secondary lacks it, or if
    the instance has no identity.
    """
    instance_key = payload["instance"]
    instance = state.instance(tx, instance_key)
    target = None
    if payload["type"] == state.VAULT_KEY:
        target = tx.get(state.KEYS, state.linked_key_key(instance_key, payload["name"]))
        if target is None:
            return refusal("ServerKeyNotFound", name=payload["name"], server=instance["name"])
        reason = _check_partner(
            tx, instance_key, instance, target, rotates=payload["auto_rotation"]
        )
        if reason is not None:
            return reason
    prefer = target["resolved_uri"] if target else ""
    ring = database_keys.ring_of(lab, tx, instance_key, instance, prefer=prefer)
    if not ring.caller.principal_id:
        return refusal("AzureKeyVaultNoServerIdentity", server=instance["name"])
    is_new = payload["name"].lower() != instance["protector"]["name"].lower()
    return _Switch(ring, state.databases(tx, instance_key), target, is_new)


def _check_partner(
    tx: Tx, key: str, instance: state.Doc, target: state.Doc, *, rotates: bool
) -> SqlRefusal | None:
    """Return why a failover group's primary may not make `target` its protector, or None.

    The secondary must have linked the same key material and, with auto-rotation (`rotates`), the
    same URI. For an instance that is not a primary, the result is None.
    """
    group = state.group_of(tx, instance)
    if group is None or group[1]["primary"] != key:
        return None
    partner = state.instance(tx, group[1]["secondary"])
    partner_keys = [linked_key for _, linked_key in state.linked_keys(tx, group[1]["secondary"])]
    if rotates and not any(
        linked_key["uri"].lower() == target["uri"].lower() for linked_key in partner_keys
    ):
        return refusal(
            "SameKeyUriNotFoundOnRemoteServer", uri=target["uri"], server=partner["name"]
        )
    if not any(linked_key["thumbprint"] == target["thumbprint"] for linked_key in partner_keys):
        return refusal(
            "SameKeyMaterialNotFoundOnRemoteServer", uri=target["uri"], server=partner["name"]
        )
    return None


def _rewrap(lab: Lab, switch: _Switch) -> dict[str, str]:
    """Check the target key and return the newly wrapped DEK of each database, by document key.

    Raise `SqlKeyError` if the target can't be used or a DEK can't be unwrapped.
    """
    if switch.target is not None:
        checked_key = keycalls.check_key(
            lab, switch.ring.caller, switch.target["uri"], is_new=False
        )
        if checked_key.thumbprint != switch.target["thumbprint"]:
            reason = refusal("AzureKeyVaultKeyThumbprintIsDifferent", uri=switch.target["uri"])
            raise SqlKeyError(reason)
        if switch.is_new:
            keycalls.require_newest(lab, switch.ring.caller, checked_key.resolved_uri)
        _check_other_material(lab, switch, checked_key.thumbprint)
    rewrapped = {}
    for database_key, database in switch.databases:
        try:
            dek, _ = switch.ring.unwrap_dek(database, spares=True)
        except SqlKeyError:
            # This error code tells the client to restore access to the current key first.
            reason = refusal("CMKOperationNotAllowed", server=switch.ring.caller.server)
            raise SqlKeyError(reason) from None
        rewrapped[database_key] = database_keys.wrap_dek(switch.ring, dek, switch.uri)
    return rewrapped


def _check_other_material(lab: Lab, switch: _Switch, thumbprint: str) -> None:
    """Raise `SqlKeyError` if the settings keep inaccessible databases on their key material."""
    for _, database in switch.databases:
        if database["status"] == "Inaccessible" and database["thumbprint"] != thumbprint:
            lab.reached.add("newer_version_when_inaccessible")
            if lab.settings.newer_version_when_inaccessible == "refuse":
                raise SqlKeyError(refusal("AzureKeyVaultKeyThumbprintIsDifferent", uri=switch.uri))


def _complete_switch(
    lab: Lab, payload: dict[str, Any], switch: _Switch, rewrapped: dict[str, str]
) -> None:
    """Store a switch of protector and end its operation as succeeded, unless it has ended."""
    with lab.store.transaction() as tx:
        if not operations.is_running(tx, payload):
            return
        instance = _apply_switch(lab, tx, payload, switch, rewrapped)
        body = arm_documents.protector_body(tx, payload["instance"], instance)
        operations.finish(tx, payload, result=body)


def _apply_switch(
    lab: Lab, tx: Tx, payload: dict[str, Any], switch: _Switch, rewrapped: dict[str, str]
) -> state.Doc:
    """Write the wrapped keys of all databases and the protector; return the instance.

    Inaccessible databases come online too, unless the settings require a re-evaluation first or
    they have to be seeded again. The instance is no longer busy afterwards.
    """
    instance_key = payload["instance"]
    thumbprint = switch.target["thumbprint"] if switch.target else ""
    for database_key, wrapped in rewrapped.items():
        database = tx.get(state.DATABASES, database_key)
        if database is None:
            continue
        database_keys.keep_key_for_backups(tx, database)
        database |= {"wrapped": wrapped, "key_uri": switch.uri, "thumbprint": thumbprint}
        if database["status"] == "Inaccessible" and not activity.needs_reseeding(database):
            lab.reached.add("reevaluate_needed_after_protector")
            if not lab.settings.reevaluate_needed_after_protector:
                activity.make_accessible(tx, instance_key, database, "protector")
        tx.put(state.DATABASES, database_key, database)
    instance = state.instance(tx, instance_key)
    instance["protector"] = {part: payload[part] for part in ("name", "type", "auto_rotation")}
    instance["busy"] = False
    state.store(tx, instance_key, instance)
    resource = f"{instance['id']}/encryptionProtector/current"
    operation = f"{type_of(resource)}/write"
    activity_log.record(tx, resource, operation, "Succeeded")
    return instance


def rotate(lab: Lab, key: str, name: str) -> SqlRefusal | None:
    """Switch an instance to the linked key `name` for auto-rotation; return a refusal or None.

    None is also returned if a client changed the protector meanwhile: that change is kept.
    """
    payload = {"instance": key, "name": name, "type": state.VAULT_KEY, "auto_rotation": True}
    with lab.store.transaction() as tx:
        previous_protector = state.instance(tx, key)["protector"]
        switch = _read_switch(lab, tx, payload)
    if not isinstance(switch, _Switch):
        return switch
    try:
        rewrapped = _rewrap(lab, switch)
    except SqlKeyError as refused:
        return refused.refusal
    with lab.store.transaction() as tx:
        instance = state.instance(tx, key)
        if instance.get("busy") or instance["protector"] != previous_protector:
            return None
        updated_instance = _apply_switch(lab, tx, payload, switch, rewrapped)
        tx.log_effect("sql.protector.rotated", updated_instance["name"], {"key": name})
    return None


def _fail_switch(lab: Lab, payload: dict[str, Any], reason: SqlRefusal) -> None:
    """Fail a switch's operation and clear the instance's `busy` flag, if it is still running."""
    instance_key = payload["instance"]
    with lab.store.transaction() as tx:
        if not operations.is_running(tx, payload):
            return
        instance = state.instance(tx, instance_key)
        instance["busy"] = False
        state.store(tx, instance_key, instance)
        operations.finish(tx, payload, refusal=reason)


def revalidate(call: LabCall) -> Response:
    """Handle `revalidate`, which checks that the protector is still usable."""
    key, instance = state.requested_instance(call)
    call.effect, call.target = "sql.protector.revalidate", instance["name"]
    operation = "RevalidateManagedServerEncryptionProtector"
    seconds = call.lab.settings.revalidate
    return _accept(call, key, operation, "sql.protector.revalidate", {}, seconds)


def revalidate_job(lab: Lab, payload: dict[str, Any]) -> None:
    """Check the protector on the HSM. On a server, also bring inaccessible databases online."""
    instance_key = payload["instance"]
    with lab.store.transaction() as tx:
        if not operations.is_running(tx, payload):
            return
        instance = state.instance(tx, instance_key)
        caller = state.caller_of(tx, instance)
        protector_key = state.protector_key(tx, instance_key, instance)
    with operations.fail_on_key_refusal(lab, payload):
        if protector_key is not None:
            keycalls.check_key(lab, caller, protector_key["uri"], is_new=False)
        if state.is_server(instance_key):
            databases.reevaluate_job(lab, {**payload, "database": None})
            return
        with lab.store.transaction() as tx:
            operations.finish(tx, payload)
