"""Authorize data actions on the keys of a vault.

Permissions come from the vault's access policies, or from Resource Manager roles if the vault
has `enableRbacAuthorization`.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.store import Tx

VAULT: Final = "arm.vault"
ASSIGNMENT: Final = "arm.role"
"""The role assignments of Resource Manager."""
ADMINISTRATOR: Final = "00482a5a-887f-4fb3-b363-3b7fe8e74483"
CRYPTO_OFFICER: Final = "14b46e9e-c2b7-41b4-b07b-48a6ebf60603"
CRYPTO_USER: Final = "12338af0-0e69-4776-bea7-57ae8d297424"
ENCRYPTION_USER: Final = "e147488a-f6f5-4113-8e2d-b22465e65bf6"
PERMISSIONS: Final = {
    "/keys/read/action": ("get", "list"),
    "/keys/create": ("create",),
    "/keys/write/action": ("update", "setrotationpolicy"),
    "/keys/delete": ("delete",),
    "/keys/import/action": ("import",),
    "/keys/rotate/action": ("rotate",),
    "/keys/backup/action": ("backup",),
    "/keys/restore/action": ("restore",),
    "/keys/encrypt/action": ("encrypt",),
    "/keys/decrypt/action": ("decrypt",),
    "/keys/wrap/action": ("wrapkey",),
    "/keys/unwrap/action": ("unwrapkey",),
    "/keys/sign/action": ("sign",),
    "/keys/verify/action": ("verify",),
    "/keys/deletedKeys/read/action": ("get", "list"),
    "/keys/deletedKeys/recover/action": ("recover",),
    "/keys/deletedKeys/delete": ("purge",),
}
"""The access-policy permissions for each data action; any one of them is enough."""
_CRYPTO_USER_ACTIONS: Final = frozenset(
    f"/keys/{verb}/action"
    for verb in ("read", "encrypt", "decrypt", "wrap", "unwrap", "sign", "verify", "backup")
)
ROLE_ACTIONS: Final = {
    ADMINISTRATOR: frozenset(PERMISSIONS),
    CRYPTO_OFFICER: frozenset(PERMISSIONS),
    CRYPTO_USER: _CRYPTO_USER_ACTIONS,
    ENCRYPTION_USER: frozenset({"/keys/read/action", "/keys/wrap/action", "/keys/unwrap/action"}),
}


def is_allowed(tx: Tx, vault: dict[str, Any], principal: str, action: str) -> bool:
    """Return whether a principal may perform a data action on a vault.

    Azure roles decide if the vault uses RBAC; otherwise the principal's first access policy does.
    """
    stored = tx.get(VAULT, vault["arm_id"].lower())
    if stored is None:
        return False
    properties = stored["resource"]["properties"]
    if properties.get("enableRbacAuthorization"):
        roles = _roles_at(tx, vault["arm_id"], principal)
        return any(action in ROLE_ACTIONS.get(role, ()) for role in roles)
    for policy in properties.get("accessPolicies") or ():
        if str(policy.get("objectId")).lower() == principal.lower():
            granted = {
                permission.lower()
                for permission in (policy.get("permissions") or {}).get("keys") or ()
            }
            return bool(granted & {*PERMISSIONS.get(action, ()), "all"})
    return False


def _roles_at(tx: Tx, scope: str, principal: str) -> set[str]:
    """Return the roles of a principal at a scope or above it."""
    return {
        assignment["role"]
        for _, assignment in tx.find(ASSIGNMENT)
        if assignment["principal"] == principal.lower()
        and covers(assignment["scope"], scope)
        and assignment.get("from_ms", 0) <= tx.now_ms
    }


def covers(assigned: str, scope: str) -> bool:
    """Return whether a role assigned at one scope is valid at another."""
    wide, narrow = assigned.lower().rstrip("/"), scope.lower()
    return narrow == wide or narrow.startswith(f"{wide}/")
