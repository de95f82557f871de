"""Read from the lab's own store who is granted what in its vaults."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from drengine.lab.arm import vaults
from drengine.lab.hsm import vault_access
from drengine.lab.store import Tx

Vault = dict[str, Any]
"""A vault's resource."""
KEY_USE = frozenset({"get", "wrapkey", "unwrapkey"})
_EVERY_PERMISSION = frozenset(name for names in vault_access.PERMISSIONS.values() for name in names)


class Grant(NamedTuple):
    """A role assignment, or one permission of an access policy."""

    principal: str
    scope: str
    what: str


def read_vaults(tx: Tx) -> dict[str, Vault]:
    """Return the vaults by name, also the soft-deleted ones."""
    documents = (*tx.find(vault_access.VAULT), *tx.find(vaults.DELETED))
    return {document["resource"]["name"]: document["resource"] for _, document in documents}


def is_deleted(tx: Tx, name: str) -> bool:
    return tx.get(vaults.DELETED, name) is not None


def list_grants(tx: Tx) -> Iterator[Grant]:
    """Yield every Azure role and access policy, whether or not a vault's model heeds it."""
    for _, role in tx.find(vault_access.ASSIGNMENT):
        yield Grant(role["principal"], role["scope"].lower(), f"the role {role['role']}")
    for name, vault in read_vaults(tx).items():
        for policy in vault["properties"]["accessPolicies"]:
            through = f" through {policy['applicationId']}" if policy.get("applicationId") else ""
            for kind, permissions in policy["permissions"].items():
                for permission in permissions or ():
                    what = f"{permission.lower()} on {kind}{through}"
                    yield Grant(policy["objectId"].lower(), name, what)


def read_permissions(tx: Tx, vault: Vault, principal: str, key: str) -> set[str]:
    """Return what a principal may do with a key, in the words of access policies."""
    if vault["properties"]["enableRbacAuthorization"]:
        return {
            permission
            for _, role in tx.find(vault_access.ASSIGNMENT)
            if role["principal"] == principal
            if vault_access.covers(role["scope"], f"{vault['id']}/keys/{key}")
            for action in vault_access.ROLE_ACTIONS.get(role["role"], ())
            for permission in vault_access.PERMISSIONS[action]
        }
    permissions = {
        permission.lower()
        for policy in vault["properties"]["accessPolicies"]
        if policy["objectId"].lower() == principal and not policy.get("applicationId")
        for permission in policy["permissions"].get("keys") or ()
    }
    return set(_EVERY_PERMISSION) if "all" in permissions else permissions


def may_use(tx: Tx, vault: Vault, principal: str, key: str) -> bool:
    return read_permissions(tx, vault, principal, key) >= KEY_USE
