"""Extending a Managed HSM to a second region, and giving that up again.

The texts of refusals are recorded where a recording exists (2023-12); which regions an HSM
can be extended to is from the documentation of 2026-04.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal

from drengine.lab.azure_regions import NAMED_REGIONS, region_key
from drengine.lab.hsm import state
from drengine.lab.http_messages import LabFault
from drengine.lab.store import Tx

NOT_EXTENDED_TO: Final = frozenset(
    {"eastus", "canadaeast", "westeurope", "qatarcentral", "polandcentral", "westindia"}
)
"""The regions to which an HSM can't be extended, from the documentation of 2026-04."""
Action = Literal["update", "extend", "shrink"]


def requested_action(tx: Tx, document: dict[str, Any], body: dict[str, Any]) -> Action:
    """Return whether a request adds a region to an HSM, removes one, or does neither.

    Raises:
        LabFault: the HSM can't be extended as requested. The texts are recorded ones (2023-12)
            where a recording exists.
    """
    requested = (body.get("properties") or {}).get("regions")
    if requested is None:
        return "update"
    resource = document["resource"]
    current = {region["name"] for region in resource["properties"]["regions"]}
    names = [region_key(str(region.get("name", ""))) for region in requested]
    additional = [name for name in names if name != resource["location"]]
    if set(additional) == current:
        return "update"
    if not additional:
        return "shrink"
    for name in additional:
        _check_region(name)
    if len(additional) > 1:
        raise LabFault(400, "400", "A Managed HSM can be extended to one region only.")
    hsm = tx.get(state.HSM, resource["name"].lower()) or {}
    if hsm.get("phase") != state.ACTIVE:
        raise LabFault(400, "400", "Only an activated Managed HSM can be extended to a region.")
    return "extend"


def _check_region(name: str) -> None:
    if name not in NAMED_REGIONS:
        raise LabFault(
            400,
            "400",
            f"Invalid region name: {name} passed. The valid list of region names: "
            f"{', '.join(NAMED_REGIONS)}",
        )
    if name in NOT_EXTENDED_TO:
        raise LabFault(400, "400", f"A Managed HSM cannot be extended to the region {name}.")


def begin(document: dict[str, Any], body: dict[str, Any], action: Action) -> None:
    """Mark the HSM's additional regions as being added or removed; the caller saves that."""
    properties = document["resource"]["properties"]
    location = document["resource"]["location"]
    if action == "shrink":
        properties["regions"] = [
            {**region, "provisioningState": "Deleting"} for region in properties["regions"]
        ]
        return
    names = [region_key(str(region["name"])) for region in body["properties"]["regions"]]
    properties["regions"] = [
        {"name": name, "provisioningState": "Provisioning", "isPrimary": False}
        for name in names
        if name != location
    ]


def finish(tx: Tx, document: dict[str, Any]) -> None:
    """Finish adding or removing an HSM's regions; the caller saves the document."""
    properties = document["resource"]["properties"]
    remaining = [
        region for region in properties["regions"] if region["provisioningState"] != "Deleting"
    ]
    properties["regions"] = [{**region, "provisioningState": "Succeeded"} for region in remaining]
    document["state"] = "Succeeded"
    hsm = tx.get(state.HSM, document["resource"]["name"].lower())
    if hsm is not None:
        state.store(tx, {**hsm, "regions": [region["name"] for region in remaining]})


def set_extended_regions(tx: Tx, document: dict[str, Any], names: Sequence[str]) -> None:
    """Set an HSM's additional regions at once; the caller saves the document."""
    begin(document, {"properties": {"regions": [{"name": name} for name in names]}}, "extend")
    finish(tx, document)


def shown(resource: dict[str, Any]) -> list[dict[str, Any]]:
    """Return all regions of a rendered resource, the primary first."""
    regions = list(resource["properties"]["regions"])
    provisioning = resource["properties"]["provisioningState"]
    primary = {
        "name": resource["location"],
        "provisioningState": "Succeeded" if regions else provisioning,
        "isPrimary": True,
    }
    return [primary, *regions]
