"""Disasters: changes of the estate that no request made.

A drill begins where an incident begins: the HSM is gone, a region is lost, a key was
deleted, access was taken away, a network was cut. What a disaster has done is undone the
way it would be in Azure; only a lost region or network has its opposite here.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from drengine.lab import entra, private_access
from drengine.lab.arm import resource as hsms
from drengine.lab.arm import scope
from drengine.lab.arm.metrics import record_outage
from drengine.lab.arm.regions import set_extended_regions
from drengine.lab.azure_regions import region_key
from drengine.lab.hsm import keystore, network, regions, roles
from drengine.lab.http_messages import LabFault
from drengine.lab.recovered_elsewhere import recover_elsewhere
from drengine.lab.service import resource_id
from drengine.lab.settings import Settings
from drengine.lab.spec import MAIN, EstateSpec, InstanceSpec, SubscriptionSpec
from drengine.lab.sql import state as sql
from drengine.lab.sql.estate import build_instance
from drengine.lab.sql.instances import new_instance
from drengine.lab.sql.names import Scope
from drengine.lab.standby import build_standby, build_standby_apart
from drengine.lab.store import Tx

OLD_NAMES: Final = {"purge": "hsm-purged", "soft-delete": "hsm-deleted"}


def strike(tx: Tx, kind: str, target: str = "") -> dict[str, Any]:
    """Cause a disaster of `KINDS` and return what it affected.

    `target` names an HSM, region, key or instance; each kind has a default.

    Raises:
        LabFault: the kind is unknown, or the target is missing or in the wrong state.
    """
    cause = KINDS.get(OLD_NAMES.get(kind, kind))
    if cause is None:
        names = ", ".join([*OLD_NAMES, *KINDS])
        raise LabFault(400, "BadParameter", f"kind must be one of {names}.")
    if cause in (recover_elsewhere, build_standby, build_standby_apart):
        tx.history_ms = 0  # these happened long ago, so Resource Graph shows them at once
    return {"kind": kind, **cause(tx, target)}


_DELETED_BY: Final = "someone@contoso.com"
"""The caller that the activity log shows for the deletion of the HSM."""


def _read_estate(tx: Tx) -> dict[str, Any]:
    return tx.get("lab.meta", "estate") or {}


def _delete_hsm(tx: Tx, target: str) -> dict[str, Any]:
    name = target or str(_read_estate(tx).get("source_hsm", ""))
    for _, document in tx.find(hsms.HSM):
        if document["resource"]["name"].lower() == name.lower():
            # Azure deletes an HSM only after its second region was removed, so an undelete
            # restores only one region.
            set_extended_regions(tx, document, [])
            hsms.record_delete(tx, document["resource"], _DELETED_BY)
            hsms.soft_delete(tx, document)
    if tx.get(hsms.DELETED, name.lower()) is None:
        raise LabFault(409, "Conflict", f"The source HSM '{name}' is gone already.")
    return {"hsm": name}


def _purge_hsm(tx: Tx, target: str) -> dict[str, Any]:
    affected = _delete_hsm(tx, target)
    hsms.purge(tx, affected["hsm"].lower())
    return affected


def _record_hsm_outage(tx: Tx, target: str) -> dict[str, Any]:
    """Record that an HSM was unavailable for the last ten minutes; it is online now."""
    name = target or str(_read_estate(tx).get("source_hsm", ""))
    record_outage(tx, name)
    return {"target": name}


def _lose_region(tx: Tx, target: str) -> dict[str, Any]:
    region = region_key(target or str(_read_estate(tx).get("location", "")))
    tx.put(regions.OUTAGE, region, {"since_ms": tx.now_ms})
    return {"target": region}


def _restore_region(tx: Tx, target: str) -> dict[str, Any]:
    region = region_key(target or str(_read_estate(tx).get("location", "")))
    if not tx.delete(regions.OUTAGE, region):
        raise LabFault(409, "Conflict", f"The region '{region}' is not lost.")
    return {"target": region}


def _require_key(tx: Tx, target: str) -> tuple[str, dict[str, Any]]:
    """Return the store key and the document of a key of the source HSM.

    An empty `target` selects the key that most instances use. A missing key is a 404.
    """
    hsm = str(_read_estate(tx).get("source_hsm", "")).lower()
    name = target or _most_used_key(tx)
    missing = LabFault(404, "KeyNotFound", f"The source HSM has no key '{name}'.")
    key = tx.require(keystore.KEY, keystore.key_id(hsm, name), missing)
    return keystore.key_id(hsm, name), key


def _most_used_key(tx: Tx) -> str:
    """Return the name of the key that protects the most instances; empty if there is none."""
    use_counts: dict[str, int] = {}
    for key, instance in tx.find(sql.INSTANCES):
        protector = sql.protector_key(tx, key, instance)
        if protector is not None:
            name = protector["uri"].split("/keys/")[1].split("/")[0]
            use_counts[name] = use_counts.get(name, 0) + 1
    return max(use_counts, key=lambda name: use_counts[name]) if use_counts else ""


def _delete_key(tx: Tx, target: str) -> dict[str, Any]:
    store_key, key = _require_key(tx, target)
    tx.delete(keystore.KEY, store_key)
    tx.put(keystore.DELETED_KEY, store_key, {**key, "deleted": tx.now_ms // 1000})
    return {"target": key["name"]}


def _restore_wrong_backup(tx: Tx, _target: str) -> dict[str, Any]:
    """Replace the keys of the source HSM, as the restore of a wrong backup does."""
    name = str(_read_estate(tx).get("source_hsm", ""))
    keys = dict(tx.find(keystore.KEY, f"{name.lower()}/"))
    if not keys:
        raise LabFault(409, "Conflict", f"The source HSM '{name}' holds no key.")
    for store_key in keys:
        tx.delete(keystore.KEY, store_key)
    foreign_key = {**next(iter(keys.values())), "name": _FOREIGN_KEY_NAME}
    tx.put(keystore.KEY, keystore.key_id(name.lower(), _FOREIGN_KEY_NAME), foreign_key)
    return {"target": name}


_FOREIGN_KEY_NAME: Final = "key-of-another-backup"


def _disable_key(tx: Tx, target: str) -> dict[str, Any]:
    store_key, key = _require_key(tx, target)
    for version in key["versions"]:
        version["attributes"]["enabled"] = False
    tx.put(keystore.KEY, store_key, key)
    return {"target": key["name"]}


def _require_instances(tx: Tx, target: str) -> list[tuple[str, dict[str, Any]]]:
    """Return the instances named `target`, or all if it is empty; none at all is a 404."""
    instances = [
        (key, instance)
        for key, instance in tx.find(sql.INSTANCES)
        if not target or instance["name"].lower() == target.lower()
    ]
    if not instances:
        raise LabFault(404, "ResourceNotFound", f"There is no instance '{target}'.")
    return instances


def _revoke_access(tx: Tx, target: str) -> dict[str, Any]:
    """Remove the instances' identities from all groups and all HSM role assignments."""
    names_by_principal = {
        instance["identity"].get("principal_id"): instance["name"]
        for _, instance in _require_instances(tx, target)
    }
    for key, assignment in tx.find(roles.ASSIGNMENT):
        if assignment["principal"] in names_by_principal:
            tx.delete(roles.ASSIGNMENT, key)
    entra.leave_groups(tx, names_by_principal)
    return {"target": ", ".join(sorted(names_by_principal.values()))}


def _delete_identity(tx: Tx, target: str) -> dict[str, Any]:
    instances = _require_instances(tx, target)
    for key, instance in instances:
        instance["identity"] = {**instance["identity"], "principal_id": None, "primary": None}
        tx.put(sql.INSTANCES, key, instance)
    return {"target": ", ".join(sorted(instance["name"] for _, instance in instances))}


def _target_networks(tx: Tx, target: str) -> dict[str, str]:
    """Map the networks of the instances named `target` to those names; `*` if it is empty."""
    if not target:
        return {"*": "every network"}
    return {
        sql.network_of(instance): instance["name"] for _, instance in _require_instances(tx, target)
    }


def _cut_network(tx: Tx, target: str) -> dict[str, Any]:
    networks = _target_networks(tx, target)
    for vnet in networks:
        tx.put(network.CUT, vnet, {"since_ms": tx.now_ms})
    return {"target": ", ".join(networks.values())}


def _restore_network(tx: Tx, target: str) -> dict[str, Any]:
    networks = _target_networks(tx, target)
    restored = [vnet for vnet in networks if tx.delete(network.CUT, vnet)]
    if not restored:
        raise LabFault(409, "Conflict", "That network is not cut.")
    return {"target": ", ".join(networks.values())}


_NEW_INSTANCE: Final = re.compile(r"(?:([^/]+)/)?([A-Za-z0-9][-A-Za-z0-9]{0,62})")


def _add_instance(tx: Tx, target: str) -> dict[str, Any]:
    """Create the instance `[SUBSCRIPTION/]NAME`, with a database under the most used key."""
    estate = _read_estate(tx)
    match = _NEW_INSTANCE.fullmatch(target or "sqlmi-new")
    if match is None:
        raise LabFault(400, "BadParameter", "The target must be NAME or SUBSCRIPTION/NAME.")
    subscription_name = match[1] or MAIN
    name = match[2]
    subscription = scope.subscription_id(estate["subscription"], subscription_name)
    if scope.find_subscription(tx, subscription) is None:
        raise LabFault(
            404, "SubscriptionNotFound", f"The lab has no subscription '{subscription_name}'."
        )
    if any(instance["name"].lower() == name.lower() for _, instance in tx.find(sql.INSTANCES)):
        raise LabFault(409, "Conflict", f"There is an instance '{name}' already.")
    source, group = estate["source_hsm"], estate["resource_group"]
    hsm_id = resource_id(estate["subscription"], group, hsms.PROVIDER, source)
    gone = LabFault(409, "Conflict", f"The source HSM '{source}' is gone.")
    hsm = tx.require(hsms.HSM, hsm_id.lower(), gone)["resource"]
    _, key = _require_key(tx, "")
    instance_spec = InstanceSpec(name, hsm["location"], ("app",), key["name"])
    if subscription != estate["subscription"]:
        scope.add_subscription(tx, SubscriptionSpec(subscription_name))
    scope.add_groups(tx, [group], instance_spec.location, subscription)
    arm_id = Scope(subscription, group).instance_id(name)
    instance = new_instance(hsm["properties"]["tenantId"], arm_id, instance_spec.location)
    number = tx.count(sql.INSTANCES)
    build_instance(Settings(), tx, EstateSpec(source_hsm=source), instance, instance_spec, number)
    private_access.add_endpoints(tx, hsm_id, [instance])
    roles.assign(
        tx,
        source.lower(),
        principal_id=instance["system_principal"],
        definition=roles.SERVICE_ENCRYPTION_USER,
        scope="/keys",
        immediate=True,
    )
    return {"target": name, "id": arm_id}


KINDS: Final[dict[str, Callable[[Tx, str], dict[str, Any]]]] = {
    "hsm-purged": _purge_hsm,
    "hsm-deleted": _delete_hsm,
    "hsm-outage": _record_hsm_outage,
    "recovered-elsewhere": recover_elsewhere,
    "standby-built": build_standby,
    "standby-apart": build_standby_apart,
    "instance-added": _add_instance,
    "region-lost": _lose_region,
    "region-back": _restore_region,
    "key-deleted": _delete_key,
    "key-disabled": _disable_key,
    "wrong-restore": _restore_wrong_backup,
    "access-revoked": _revoke_access,
    "identity-deleted": _delete_identity,
    "network-cut": _cut_network,
    "network-back": _restore_network,
}
