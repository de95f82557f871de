"""Which endpoint of a storage account responds to whom: regions, the secondary, the firewall.

Rules:
- the primary endpoint is lost with the account's region;
- a read-access geo-redundant account also responds as `ACCOUNT-secondary`, from the paired region.
  It has every blob at once, and refuses each write. Signatures name the account without the suffix;
- a private account accepts an operator who is inside the network, and an HSM's managed identity as
  a trusted service, but not an HSM with a SAS.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.azure_regions import region_key
from drengine.lab.blob.access import SECONDARY, account_document
from drengine.lab.blob.faults import fault
from drengine.lab.store import Tx

READ_ACCESS: Final = "Standard_RAGRS"
SKUS: Final = ("Standard_LRS", "Standard_ZRS", "Standard_GRS", READ_ACCESS, "Standard_RAGZRS")


def paired_region(region: str) -> str:
    """Return the region of an account's secondary. The lab has only one real pair."""
    return "westeurope" if region == "northeurope" else "northeurope"


def has_secondary(account: dict[str, Any]) -> bool:
    """Return whether an account has a readable secondary endpoint."""
    return str(account.get("sku", READ_ACCESS)).startswith("Standard_RA")


def _is_region_down(tx: Tx, region: str) -> bool:
    # `hsm.regions` owns this record, but the HSM service depends on this package.
    return tx.get("lab.outage", region_key(region)) is not None


def responds(tx: Tx, endpoint: str) -> bool:
    """Return whether an endpoint, named by the first label of its host, exists and is up."""
    account = account_document(tx, endpoint)
    region = account.get("location", "")
    if not endpoint.endswith(SECONDARY):
        return not _is_region_down(tx, region)
    return has_secondary(account) and not _is_region_down(tx, paired_region(region))


def require_allowed(tx: Tx, endpoint: str, *, writes: bool, passes_firewall: bool) -> None:
    """Raise a 403 if the account's firewall blocks the caller, or on a write to the secondary."""
    if account_document(tx, endpoint).get("private") and not passes_firewall:
        raise fault("AuthorizationFailure")
    if writes and endpoint.endswith(SECONDARY):
        raise fault("InsufficientAccountPermissions")


def is_operator_inside(tx: Tx) -> bool:
    """Return whether the operator's network has private endpoints for the private accounts."""
    return bool((tx.get("lab.meta", "private-network") or {}).get("network"))
