"""A small inventory that has every member which `compare_estate` compares."""

from typing import Any

from drengine.common.times import instant_ms
from drengine.estate.hsm.roles import CRYPTO_USER

TAKEN_AT = "2026-11-20T04:17:00Z"
NOW_MS = (instant_ms(TAKEN_AT) or 0) + 86_400_000
NOW = NOW_MS // 1000
PROVIDERS = "/subscriptions/s/resourcegroups/rg/providers"
HSM = f"{PROVIDERS}/microsoft.keyvault/managedhsms/prod"
IDENTITY = f"{PROVIDERS}/microsoft.managedidentity/userassignedidentities/backup"
INSTANCES = f"{PROVIDERS}/microsoft.sql/managedinstances"
GROUP = f"{INSTANCES}/mi-a/failovergroups/fog"
URI = "https://prod.managedhsm.azure.net/"


def key(name: str = "tde", version: str = "1", **members: Any) -> dict[str, Any]:
    return {
        "name": name,
        "version": version,
        "kty": "RSA-HSM",
        "enabled": True,
        "key_ops": ["wrapKey", "unwrapKey"],
        "nbf": None,
        "exp": None,
        "tags": {},
        "n": "AQ",
        "e": "AQAB",
        **members,
    }


def group_view(region: str) -> dict[str, Any]:
    return {
        "id": f"{PROVIDERS}/microsoft.sql/locations/{region}/instancefailovergroups/fog",
        "name": "fog",
        "location": region,
        "state": "CATCH_UP",
        "primary": f"{INSTANCES}/mi-a",
        "secondary": f"{INSTANCES}/mi-b",
    }


def inventory() -> Any:
    return {
        "taken_at": TAKEN_AT,
        "hsm": {
            "id": HSM,
            "name": "prod",
            "uri": URI,
            "location": "westeurope",
            "regions": ["swedencentral"],
            "region_states": {"swedencentral": "Succeeded"},
            "tenant": "tenant",
            "identities": [IDENTITY],
            "activation_status": "Active",
            "created_at": "2026-01-01T00:00:00Z",
        },
        "keys": [key()],
        "roles": [{"name": "a", "scope": "/keys/tde", "role": CRYPTO_USER, "principal": "app"}],
        "key_roles_known": True,
        "locks": [{"name": "keep", "properties": {}}],
        "diagnostic_settings": [{"name": "audit", "properties": {}}],
        "endpoints": [{"id": f"{PROVIDERS}/microsoft.network/privateendpoints/pe"}],
        "standbys": [{"id": f"{HSM}-standby", "name": "prod-standby"}],
        "instances": [{"id": f"{INSTANCES}/mi-a", "protector": {"uri": f"{URI}keys/tde/1"}}],
        "failover_groups": [group_view("westeurope"), group_view("northeurope")],
        "consumers": [
            {
                "id": f"{PROVIDERS}/microsoft.storage/storageaccounts/data",
                "type": "microsoft.storage/storageaccounts",
            }
        ],
        "subscriptions": ["s"],
        "gaps": [],
    }
