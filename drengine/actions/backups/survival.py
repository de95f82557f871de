"""Find out whether an HSM's backups could still be read after the HSM or its region is lost."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.lineage import hsm_of_key
from drengine.actions.lookup.storage_facts import backup_account
from drengine.model.backup_folders import rehydrate_advice
from drengine.model.cloud import StorageAccount
from drengine.model.findings import STOPS, Finding, Severity, counted, named, warn
from drengine.model.inventory import Inventory
from drengine.model.storage_survival import (
    NEEDS_FAILOVER,
    REMEDY,
    Survival,
    key_remedy,
    secondary_access_notes,
    survival_of,
    why_unreadable,
)

_RULE: Final = "backup-storage"


async def survival_findings(ctx: StepContext) -> list[Finding]:
    """Return what would make the source's backups unreadable when they are needed."""
    account = await backup_account(ctx)
    return storage_findings(ctx.source.name, inventory_of(ctx), account, ctx.where.hsm_suffix)


def storage_findings(
    hsm: str, inventory: Inventory, account: StorageAccount | None, hsm_suffix: str
) -> list[Finding]:
    """Return the same for an inventory and the account of its backups, if that was read."""
    if account is None:
        text = "the storage account of the backups can't be read, so its region and its encryption"
        unknown = warn(_RULE, f"{text} key were not checked", "Get the Reader role on it.")
        return [replace(unknown, severity=Severity.INFO), *_archived(inventory)]
    findings = list(_own_key(hsm, inventory, account, hsm_suffix))
    region = inventory["hsm"].get("location") or ""
    if why := why_unreadable(account, region):
        needs_failover = survival_of(account, region) is Survival.AFTER_FAILOVER
        findings.append(warn(NEEDS_FAILOVER if needs_failover else _RULE, why, REMEDY))
    return [*findings, *secondary_access_notes(_RULE, account, region), *_archived(inventory)]


def _name(resource_id: str) -> str:
    return resource_id.rpartition("/")[2]


def _own_key(
    hsm: str, inventory: Inventory, account: StorageAccount, suffix: str
) -> Iterator[Finding]:
    """Yield whether reading the backups needs a key that is in them."""
    name = _name(account.id)
    if hsm_of_key(account.key_vault, suffix) == hsm.lower():
        text = (
            f"the storage account {name} is encrypted with a key of {hsm}: if the HSM is lost,"
            " its backups can't be read"
        )
        yield warn(_RULE, text, key_remedy(account), **{STOPS: True})
    ids = (str(one["id"]) for one in inventory.get("consumers") or ())
    start = f"{account.id}/encryptionScopes/".lower()
    if scopes := sorted(_name(one) for one in ids if one.lower().startswith(start)):
        text = (
            f"the storage account {name} has encryption scopes with a key of {hsm}"
            f" ({named(scopes)}): backups in such a scope can't be read if the HSM is lost"
        )
        yield warn(_RULE, text, "Back up to an account that uses no key of this HSM.")


def _archived(inventory: Inventory) -> Iterator[Finding]:
    """Yield which backups are archived. Older ones often are on purpose: that is only reported."""
    backups = list(inventory.get("backups") or ())
    if not (archived := [one for one in backups if one.get("archived")]):
        return
    folder = str(archived[-1]["folder"])
    advice = rehydrate_advice(str(archived[-1]["container"]), folder)
    if archived[-1] is backups[-1]:
        text = f"the newest backup, {folder}, is in the archive tier: the HSM can't restore it"
        yield warn(_RULE, text, advice, **{STOPS: True})
    else:
        some = counted(len(archived), "older backup is", "older backups are")
        text = f"{some} in the archive tier and can't be restored at once; the newest is {folder}"
        yield replace(warn(_RULE, text, advice), severity=Severity.INFO)
