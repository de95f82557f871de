"""Azure Resource Manager requests about regions and resource providers.

A subscription creates a resource only where its provider is registered, and only in regions
in which the provider offers it. The texts of both refusals are those of public reports.

Rules:
- a provider is registered until a client says otherwise; registering takes its time;
- of other providers than that of Managed HSM only the registration is shown, not enforced.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.arm import scope
from drengine.lab.azure_regions import HSM_REGIONS, NAMED_REGIONS, REGIONS, Region, region_key
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import SUBSCRIPTION, Call, arm_routes

REGISTRATION: Final = "arm.provider"
KEY_VAULT: Final = "Microsoft.KeyVault"
HSMS: Final = "managedHSMs"
REGISTERING_MS: Final = 60_000
_ALL_REGIONS: Final = tuple(REGIONS)
_RESOURCE_TYPES: Final[dict[str, dict[str, tuple[str, tuple[str, ...]]]]] = {
    "Microsoft.Authorization": {"roleAssignments": ("2022-04-01", ())},
    "Microsoft.Compute": {"diskEncryptionSets": ("2025-04-01", _ALL_REGIONS)},
    KEY_VAULT: {"vaults": ("2026-02-01", _ALL_REGIONS), HSMS: ("2026-05-15", HSM_REGIONS)},
    "Microsoft.ManagedIdentity": {"userAssignedIdentities": ("2023-01-31", _ALL_REGIONS)},
    "Microsoft.Network": {"virtualNetworks": ("2024-05-01", _ALL_REGIONS)},
    "Microsoft.ResourceGraph": {"resources": ("2024-04-01", ())},
    "Microsoft.Sql": {
        "managedInstances": ("2025-01-01", _ALL_REGIONS),
        "servers": ("2025-01-01", _ALL_REGIONS),
    },
    "Microsoft.Storage": {"storageAccounts": ("2025-06-01", _ALL_REGIONS)},
}
"""Namespace -> type -> an API version, and the regions where it is offered."""


def require_offered(call: Call, location: str) -> None:
    """Check that a Managed HSM may be created in a region.

    Its provider must be registered and offer it there. The texts of both errors are from public
    reports. The registration of other providers is only shown, not enforced.
    """
    if _registration_state(call, KEY_VAULT) != "Registered":
        raise LabFault(
            409,
            "MissingSubscriptionRegistration",
            f"The subscription is not registered to use namespace '{KEY_VAULT}'. See "
            "https://aka.ms/rps-not-found for how to register subscriptions.",
        )
    if region_key(location) not in HSM_REGIONS:
        raise LabFault(
            400,
            "LocationNotAvailableForResourceType",
            f"The provided location '{location}' is not available for resource type "
            f"'{KEY_VAULT}/{HSMS}'. List of available regions for the resource type is "
            f"'{','.join(NAMED_REGIONS)}'.",
        )


def _registration_key(call: Call, namespace: str) -> str:
    return scope.group_key(call.tx, call.match["subscription"], namespace)


def _registration_state(call: Call, namespace: str) -> str:
    """Return a provider's `registrationState`.

    A provider is registered until a client unregisters it. Registering takes `REGISTERING_MS`.
    """
    tx = call.tx
    changed = tx.get(REGISTRATION, _registration_key(call, namespace))
    if changed is None:
        return "Registered"
    if not changed["registered"]:
        return "Unregistered"
    return "Registering" if tx.now_ms < changed["at_ms"] + REGISTERING_MS else "Registered"


def _render_provider(call: Call, namespace: str) -> dict[str, Any]:
    resource_types = []
    for kind, (version, regions) in _RESOURCE_TYPES[namespace].items():
        resource_types.append(
            {
                "resourceType": kind,
                "locations": [REGIONS[name].shown for name in regions],
                "apiVersions": [version],
                "defaultApiVersion": version,
                "capabilities": "SupportsTags, SupportsLocation" if regions else "None",
            }
        )
    return {
        "id": f"/subscriptions/{call.match['subscription']}/providers/{namespace}",
        "namespace": namespace,
        "resourceTypes": resource_types,
        "registrationState": _registration_state(call, namespace),
        "registrationPolicy": "RegistrationRequired",
    }


def _require_namespace(call: Call) -> str:
    name = call.match["namespace"].lower()
    for namespace in _RESOURCE_TYPES:
        if namespace.lower() == name:
            return namespace
    raise LabFault(
        404,
        "InvalidResourceNamespace",
        f"The resource namespace '{call.match['namespace']}' is invalid.",
    )


def _list_providers(call: Call) -> Response:
    return json_response(
        200, {"value": [_render_provider(call, namespace) for namespace in _RESOURCE_TYPES]}
    )


def _change_registration(call: Call) -> Response:
    namespace = _require_namespace(call)
    change = call.match["change"].lower()
    state = {"registered": change == "register", "at_ms": call.tx.now_ms}
    call.tx.put(REGISTRATION, _registration_key(call, namespace), state)
    call.effect, call.target = f"arm.provider.{change}", namespace
    return json_response(200, _render_provider(call, namespace))


def _list_locations(call: Call) -> Response:
    subscription = call.match["subscription"]
    locations = [_render_location(subscription, region) for region in REGIONS.values()]
    return json_response(200, {"value": locations})


def _render_location(subscription: str, region: Region) -> dict[str, Any]:
    return {
        "id": f"/subscriptions/{subscription}/locations/{region.name}",
        "name": region.name,
        "type": "Region",
        "displayName": region.shown,
        "regionalDisplayName": f"({region.geography}) {region.shown}",
        "metadata": {
            "regionType": "Physical",
            "regionCategory": "Recommended" if region.has_hsms else "Other",
            "geography": region.geography,
        },
    }


_PROVIDERS: Final = SUBSCRIPTION + "/providers"
_PROVIDER_PATH: Final = _PROVIDERS + "/(?P<namespace>[^/]+)"
ROUTES: Final = arm_routes(
    ("GET", SUBSCRIPTION + "/locations", _list_locations),
    ("GET", _PROVIDERS, _list_providers),
    (
        "GET",
        _PROVIDER_PATH,
        lambda call: json_response(200, _render_provider(call, _require_namespace(call))),
    ),
    ("POST", _PROVIDER_PATH + "/(?P<change>register|unregister)", _change_registration),
)
