"""Read what protects the accounts of the backups and the kit from an accidental deletion."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from drengine.actions.lookup.storage import try_read
from drengine.azure.ports import Cloud
from drengine.estate.backup_folders import account_of
from drengine.estate.hsm.settings import Lock
from drengine.estate.storage_deletion import (
    LOCK,
    SOFT_DELETE,
    DeletionRisk,
    find_lock_risk,
    find_soft_delete_risk,
    shares_group,
)
from drengine.kit.storage import is_container
from drengine.runbook.types.findings import Finding, Severity, warn

READ_ADVICE: Final = "That needs the Reader role on the account."
_LOCK_LAST: Final = "Do this last, because a lock also keeps role assignments from being removed"


@dataclass(slots=True)
class StorageSafeguards:
    """What the accounts are known to lack, and what couldn't be read.

    Attributes:
        risks: in the order for their commands. The locks come last, because a lock also keeps role
            assignments on the account from being removed.
        unread: a sentence for each failed read, which shows nothing either way.
    """

    risks: list[DeletionRisk] = field(default_factory=list)
    unread: list[str] = field(default_factory=list)

    def list_findings(self) -> list[Finding]:
        """Return a warning for each risk, and only a note for each failed read."""
        findings = [Finding(SOFT_DELETE, Severity.INFO, text, READ_ADVICE) for text in self.unread]
        for risk in self.risks:
            lead = _LOCK_LAST if risk.rule == LOCK else "To turn that on"
            findings.append(warn(risk.rule, risk.problem, f"{lead}: {risk.command}"))
        return findings


async def read_safeguards(cloud: Cloud, hsm_id: str, addresses: Iterable[str]) -> StorageSafeguards:
    """Read the safeguards of each account that has one of these containers; skip folders."""
    safeguards = StorageSafeguards()
    for name in dict.fromkeys(map(account_of, filter(is_container, addresses))):
        account, why = await try_read(cloud.subscription.storage_account(name))
        if account is None:
            safeguards.unread.append(_describe_unread("lock and soft delete", name, why))
            continue
        await _read_soft_delete(cloud, account.id, safeguards)
        if shares_group(account.id, hsm_id):
            await _read_lock(cloud, account.id, safeguards)
    safeguards.risks.sort(key=lambda risk: risk.rule == LOCK)
    return safeguards


async def _read_soft_delete(cloud: Cloud, account_id: str, safeguards: StorageSafeguards) -> None:
    account, _ = await try_read(cloud.resources.get(account_id))
    service, why = await try_read(cloud.resources.get(f"{account_id}/blobServices/default"))
    if account is None or service is None:
        safeguards.unread.append(_describe_unread("soft delete and versioning", account_id, why))
    elif risk := find_soft_delete_risk(account, service):
        safeguards.risks.append(risk)


async def _read_lock(cloud: Cloud, account_id: str, safeguards: StorageSafeguards) -> None:
    # The list also has the locks that the account inherits.
    locks, why = await try_read(cloud.resources.children(f"{account_id}/providers/{Lock.TYPE}"))
    if locks is None:
        safeguards.unread.append(_describe_unread("locks", account_id, why))
    elif risk := find_lock_risk(account_id, locks):
        safeguards.risks.append(risk)


def _describe_unread(settings: str, account: str, why: str) -> str:
    name = account.rpartition("/")[2]
    return f"the {settings} of the storage account {name} couldn't be read ({why or 'not found'})"
