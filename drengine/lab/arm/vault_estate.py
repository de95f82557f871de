"""Builds the Key Vault vaults of an estate, with their keys.

The operator may do everything with keys. The instances may use those of a vault that has some.
"""

from __future__ import annotations

from typing import Any

from drengine.lab.arm import vaults
from drengine.lab.hsm import keystore
from drengine.lab.service import Lab
from drengine.lab.spec import EstateSpec, VaultSpec
from drengine.lab.store import Tx

_INSTANCE_KEY_PERMISSIONS: tuple[str, ...] = ("get", "wrapKey", "unwrapKey")


def build(
    lab: Lab, tx: Tx, spec: EstateSpec, group_id: str, principals: dict[str, list[str]]
) -> None:
    """Create the vaults of an estate, each with its own keys and those that it copies.

    `principals` has the object ids of `operators` and `instances`. Operators may do everything with
    keys. Instances may use the keys of each vault that has any.
    """
    for vault in spec.vaults:
        key_permissions: dict[str, tuple[str, ...]] = dict.fromkeys(
            principals["operators"], ("all",)
        )
        if vault.keys or vault.copy_of:
            key_permissions |= dict.fromkeys(principals["instances"], _INSTANCE_KEY_PERMISSIONS)
        vaults.write(tx, _resource_from_spec(lab, vault, group_id, key_permissions))
    for vault in spec.vaults:
        for key in vault.keys:
            versions = [
                keystore.new_version(
                    key.kty,
                    keystore.generate_material(lab, key.kty, key.size, key.crv),
                    tx.now_ms - (key.versions - number) * 60_000,
                )
                for number in range(key.versions)
            ]
            for holder in spec.vaults:
                if vault.name in (holder.name, holder.copy_of):
                    name = keystore.key_id(vaults.stored_name(holder.name), key.name)
                    tx.put(keystore.KEY, name, {"name": key.name, "versions": versions})


def _resource_from_spec(
    lab: Lab, vault: VaultSpec, group_id: str, key_permissions: dict[str, tuple[str, ...]]
) -> dict[str, Any]:
    policies = [
        {"tenantId": lab.tenant, "objectId": principal, "permissions": {"keys": list(granted)}}
        for principal, granted in key_permissions.items()
    ]
    sku = {"family": "A", "name": "premium"}  # its keys are those of an HSM
    properties: dict[str, Any] = {"accessPolicies": policies, "sku": sku}
    if vault.purge_protection:
        properties["enablePurgeProtection"] = True
    body = {"location": vault.location, "properties": properties}
    return vaults.resource(lab.tenant, f"{group_id}/providers/{vaults.PROVIDER}/{vault.name}", body)


def hosts_of_key(spec: EstateSpec, vault: str, key: str, location: str) -> list[str]:
    """Return the stored names of the vaults that have a key; the last one protects an instance.

    That last vault is the one in the instance's region `location`, or else the one named `vault`.
    """
    by_name = {vault_spec.name: vault_spec for vault_spec in spec.vaults}
    holders = []
    for holder in spec.vaults:
        for source in (holder, by_name.get(holder.copy_of)):
            if source is None:
                continue
            if any(key_spec.name == key for key_spec in source.keys):
                holders.append(holder)
    holders.sort(key=lambda holder: (holder.location == location, holder.name == vault))
    return [vaults.stored_name(holder.name) for holder in holders]
