"""Read which backups of databases Azure keeps, and since when a protector is what it is.

A backup can only be restored with the key that was the protector when it was taken.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, cast

from drengine.azure.arm import ArmDocuments
from drengine.azure.key_losses import ACTIVITY, ACTIVITY_API
from drengine.model.cloud import Instance, KeptBackup
from drengine.model.gather import gather
from drengine.model.inventory import RetentionEntry
from drengine.model.retention import EVERY

_SET: Final = "encryptionprotector/write"
"""The operation of the activity log by which a protector was set."""


async def kept_backups(
    documents: ArmDocuments, path: str, version: str, instance: Instance
) -> Sequence[KeptBackup]:
    """Return the backups of an instance's databases, also of those that were dropped.

    Parameters:
        path: of the instance, in Azure Resource Manager.
        version: the version of that API.
    """
    scope, _, name = path.rpartition("/managedInstances/")
    long_term = f"{scope}/locations/{instance.location}/longTermRetentionManagedInstances/{name}"

    async def listed(what: str, url: str, *fields: str) -> list[KeptBackup]:
        return await documents.collect(
            f"listing {what} of the instance {instance.name}", url, version, _backup_by(*fields)
        )

    found = await gather(
        listed("the databases", f"{path}/databases", "", "earliestRestorePoint"),
        listed(
            "the dropped databases",
            f"{path}/restorableDroppedDatabases",
            *("databaseName", "earliestRestoreDate"),
        ),
        listed(
            "the long-term backups",
            f"{long_term}/longTermRetentionManagedInstanceBackups",
            *("databaseName", "backupTime", "backupExpirationTime"),
        ),
    )
    # A database without a restore point has no backup yet. A long-term backup always counts.
    return [backup for backups in found for backup in backups if backup.since or backup.until]


async def long_term_backups(
    documents: ArmDocuments, subscription: str, location: str, version: str
) -> Mapping[str, Sequence[KeptBackup]]:
    """Return a region's long-term backups by the name of their instance, which may be deleted."""
    read_backup = _backup_by("databaseName", "backupTime", "backupExpirationTime")
    documents_of_backups = await documents.collect(
        f"listing the long-term backups in {location}",
        f"/subscriptions/{subscription}/providers/Microsoft.Sql/locations/{location}"
        "/longTermRetentionManagedInstanceBackups",
        version,
        lambda document: document,
    )
    by_instance: dict[str, list[KeptBackup]] = {}
    for document in documents_of_backups:
        instance = str((document.get("properties") or {}).get("managedInstanceName") or "")
        by_instance.setdefault(instance.lower(), []).append(read_backup(document))
    return by_instance


_NEVER: Final = re.compile(r"|PT0S|P0[DWMY]")
"""How a policy says that it keeps no such backup."""


async def retention_of(documents: ArmDocuments, path: str, version: str) -> RetentionEntry:
    """Return both retention policies of a database, in the form of `model.retention`.

    Parameters:
        path: of the database, in Azure Resource Manager.
    """

    async def policy(term: str) -> Mapping[str, Any]:
        name = path.rpartition("/")[2]
        what = f"reading the {term.lower()}-term retention of the database {name}"
        url = f"{path}/backup{term}TermRetentionPolicies/default"
        return (await documents.get(what, url, version)).get("properties") or {}

    short, long = await gather(policy("Short"), policy("Long"))
    spans = {every: str(long.get(f"{every}Retention") or "") for every in EVERY}
    found: dict[str, Any] = {name: one for name, one in spans.items() if not _NEVER.fullmatch(one)}
    numbers = {
        "days": short.get("retentionDays"),
        "week_of_year": long.get("weekOfYear") if "yearly" in found else None,
    }
    found |= {name: one for name, one in numbers.items() if type(one) is int and one}
    if long.get("backupStorageAccessTier") == "Archive":
        found["tier"] = "Archive"
    return cast("RetentionEntry", found)


def _backup_by(name: str, since: str, until: str = "") -> Callable[[Mapping[str, Any]], KeptBackup]:
    """Return what reads an entry whose properties have these names."""

    def backup_of(doc: Mapping[str, Any]) -> KeptBackup:
        own = doc.get("properties") or {}
        return KeptBackup(
            database=str((own.get(name) if name else doc.get("name")) or ""),
            since=str(own.get(since) or ""),
            until=str(own.get(until) or ""),
            database_created=str(own.get("creationDate") or ""),
        )

    return backup_of


async def protector_set(documents: ArmDocuments, path: str, subscription: str, since: str) -> str:
    """Return when an instance's protector was last set; empty where the log has no entry.

    Parameters:
        since: UTC text; Azure keeps the activity log for 90 days.
    """
    resource = f"{path}/encryptionProtector/current"
    found = await documents.collect(
        f"reading in the activity log when {resource} was set",
        f"/subscriptions/{subscription}/{ACTIVITY}",
        ACTIVITY_API,
        _set_at,
        odata_filter=f"eventTimestamp ge '{since}' and resourceUri eq '{resource}'",
    )
    return max(found, default="")


def _set_at(entry: Mapping[str, Any]) -> str:
    operation = str((entry.get("operationName") or {}).get("value") or "").lower()
    return str(entry.get("eventTimestamp") or "") if operation.endswith(_SET) else ""
