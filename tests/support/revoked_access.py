"""Inventories in which the server srv has lost its role, and the acceptance of that."""

from drengine.estate.access.revocations import Revocation, Standing, list_revoked
from drengine.estate.differences.records import Kind
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER

FOUND_AT = "2027-01-02T03:00:00Z"
BATCH = f"contoso@{FOUND_AT}"
KEYS = "https://contoso.managedhsm.azure.net/keys"
SRV, MI = "/servers/srv", "/managedinstances/mi"
ROLE_ACCEPTANCE, KEY_ACCEPTANCE = f"lost-role role-p-srv {BATCH}", f"lost-keys {BATCH}"


def role(principal, scope="/keys"):
    return {"scope": scope, "role": CRYPTO_SERVICE_USER, "principal": principal}


def lost(kind, resource, state="", found_at=FOUND_AT):
    return {
        "kind": kind,
        "resource": resource,
        "state": state,
        "hsm": "contoso",
        "found_at": found_at,
    }


def lost_role(scope="/keys", **changes):
    return lost(str(Kind.ROLE_MISSING), f"{scope} {CRYPTO_SERVICE_USER} p-srv", **changes)


def inventory(*losses, roles=(), disabled=""):
    """Return an inventory in which mi uses tde/v1, and srv follows the newest version, v2."""
    return {
        "keys": [
            {"name": "tde", "version": version, "created": age, "enabled": version != disabled}
            for age, version in enumerate(("v0", "v1", "v2"))
        ],
        "roles": [role("p-mi"), *roles],
        "instances": [
            {"id": MI, "name": "mi", "principals": ["p-mi"], "protector": {"uri": f"{KEYS}/tde/v1"}}
        ],
        "consumers": [
            {"id": SRV, "name": "srv", "principals": ["p-srv"], "key_uri": f"{KEYS}/tde"}
        ],
        "lost": list(losses),
    }


(ACCESS,) = list_revoked(ROLE_ACCEPTANCE, inventory(lost_role()), {})
REVOCATION = Revocation(ACCESS, "olga", 0, "customer offboarded", Standing.IN_FORCE)
