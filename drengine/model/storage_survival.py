"""Decide whether a storage account can still be read after the loss of a region.

This is the one rule for backups and for the kit. Sources: "Azure Storage redundancy" and "Azure
storage disaster recovery planning and failover".
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from drengine.model.cloud import StorageAccount
from drengine.model.findings import Finding, Severity
from drengine.model.ids import region_key
from drengine.shell import command

NEEDS_FAILOVER: Final = "backup-failover"
"""The rule of the finding that backups need an account failover, which an estate may rely on."""

REMEDY: Final = (
    "Use a storage account in another region, or one with read access to its secondary region"
    " (RA-GRS or RA-GZRS)."
)


class Survival(Enum):
    """Whether a storage account can be read after the loss of a region."""

    UNAFFECTED = auto()
    READ_ONLY = auto()  # at once, at its secondary endpoint
    AFTER_FAILOVER = auto()
    LOST = auto()
    UNKNOWN = auto()


def survival_of(account: StorageAccount, lost_region: str) -> Survival:
    """Return whether an account can be read after the loss of a region.

    The redundancy is the end of its SKU, which is a name such as `Standard_RAGZRS`.
    """
    if not account.location or not lost_region:
        return Survival.UNKNOWN
    if region_key(account.location) != region_key(lost_region):
        return Survival.UNAFFECTED
    match account.sku.upper().rpartition("_")[2]:
        case "RAGRS" | "RAGZRS":
            return Survival.READ_ONLY
        case "GRS" | "GZRS":
            return Survival.AFTER_FAILOVER
        case "LRS" | "ZRS":
            return Survival.LOST
        case _:
            return Survival.UNKNOWN


def why_unreadable(account: StorageAccount, hsm_region: str) -> str:
    """Return why an account couldn't be read at once after the loss of the HSM's region.

    The text is empty if the account could be read, or if that is not known.
    """
    consequences = {
        Survival.LOST: "the account is lost with it",
        Survival.AFTER_FAILOVER: (
            "the account can't be read until someone fails it over, which takes about an hour"
        ),
    }
    consequence = consequences.get(survival_of(account, hsm_region))
    if consequence is None:
        return ""
    return (
        f"the storage account {account.id.rpartition('/')[2]} is {account.sku} in"
        f" {region_key(hsm_region)}, the same region as the HSM: if that region is lost,"
        f" {consequence}"
    )


def secondary_access_notes(rule: str, account: StorageAccount, hsm_region: str) -> list[Finding]:
    """Return a note if a private account would have to be read at its secondary endpoint.

    Whether that endpoint can be reached is not checked.
    Source: "Use private endpoints for Azure Storage".
    """
    if not (account.is_private and survival_of(account, hsm_region) is Survival.READ_ONLY):
        return []
    text = (
        f"the storage account {account.id.rpartition('/')[2]} is private, and it wasn't checked"
        f" whether its secondary endpoint can be reached without {region_key(hsm_region)}"
    )
    advice = "Create a private endpoint for the sub-resource blob_secondary in another region."
    return [Finding(rule, Severity.INFO, text, advice)]


def key_remedy(account: StorageAccount) -> str:
    """Return the remedy for an account that is encrypted with a key of the HSM."""
    switch = "az storage account update --ids {} --encryption-key-source Microsoft.Storage"
    return "Use another account, or switch this one to Microsoft-managed keys: " + command(
        switch, account.id
    )
