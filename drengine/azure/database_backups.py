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

_PROTECTOR_WRITE: Final = "encryptionprotector/write"
"""The activity log's operation for setting a protector."""


async def kept_backups(
    documents: ArmDocuments, path: str, version: str, instance: Instance
) -> Sequence[KeptBackup]:
    """Return the backups of an instance's databases, including dropped databases.

    A backup can only be restored with the key that was the protector when it was taken.

    Parameters:
        path: the instance's Resource Manager path.
        version: the SQL API version.
    """
    scope, _, name = path.rpartition("/managedInstances/")
    long_term_path = (
        f"{scope}/locations/{instance.location}/longTermRetentionManagedInstances/{name}"
    )

    async def list_backups(what: str, url: str, *fields: str) -> list[KeptBackup]:
        return await documents.collect(
            f"listing {what} of the instance {instance.name}", url, version, _backup_parser(*fields)
        )

    backup_lists = await gather(
        list_backups("the databases", f"{path}/databases", "", "earliestRestorePoint"),
        list_backups(
            "the dropped databases",
            f"{path}/restorableDroppedDatabases",
            *("databaseName", "earliestRestoreDate"),
        ),
        list_backups(
            "the long-term backups",
            f"{long_term_path}/longTermRetentionManagedInstanceBackups",
            *("databaseName", "backupTime", "backupExpirationTime"),
        ),
    )
    # A database without a restore point has no backup yet. A long-term backup always counts.
    return [
        backup for backups in backup_lists for backup in backups if backup.since or backup.until
    ]


async def long_term_backups(
    documents: ArmDocuments, subscription: str, location: str, version: str
) -> Mapping[str, Sequence[KeptBackup]]:
    """Return a region's long-term backups by the name of their instance, which may be deleted."""
    read_backup = _backup_parser("databaseName", "backupTime", "backupExpirationTime")
    backup_documents = await documents.collect(
        f"listing the long-term backups in {location}",
        f"/subscriptions/{subscription}/providers/Microsoft.Sql/locations/{location}"
        "/longTermRetentionManagedInstanceBackups",
        version,
        lambda document: document,
    )
    by_instance: dict[str, list[KeptBackup]] = {}
    for document in backup_documents:
        instance = str((document.get("properties") or {}).get("managedInstanceName") or "")
        by_instance.setdefault(instance.lower(), []).append(read_backup(document))
    return by_instance


_NO_RETENTION: Final = re.compile(r"|PT0S|P0[DWMY]")
"""The periods with which a retention policy says that it keeps no backups."""


async def retention_of(documents: ArmDocuments, path: str, version: str) -> RetentionEntry:
    """Return a database's short-term and long-term retention, in the form of `model.retention`.

    Parameters:
        path: the database's Resource Manager path.
    """

    async def read_policy(term: str) -> Mapping[str, Any]:
        name = path.rpartition("/")[2]
        what = f"reading the {term.lower()}-term retention of the database {name}"
        url = f"{path}/backup{term}TermRetentionPolicies/default"
        return (await documents.get(what, url, version)).get("properties") or {}

    short_term, long_term = await gather(read_policy("Short"), read_policy("Long"))
    retention: dict[str, Any] = {}
    for frequency in EVERY:
        period = str(long_term.get(f"{frequency}Retention") or "")
        if not _NO_RETENTION.fullmatch(period):
            retention[frequency] = period
    numbers = {"days": short_term.get("retentionDays")}
    if "yearly" in retention:
        numbers["week_of_year"] = long_term.get("weekOfYear")
    retention |= {
        name: number for name, number in numbers.items() if type(number) is int and number
    }
    if long_term.get("backupStorageAccessTier") == "Archive":
        retention["tier"] = "Archive"
    return cast("RetentionEntry", retention)


def _backup_parser(
    name: str, since: str, until: str = ""
) -> Callable[[Mapping[str, Any]], KeptBackup]:
    """Return a function that converts a document to a backup.

    The arguments are the names of the properties to read. If `name` is empty, the document's own
    name is the database's.
    """

    def parse_backup(doc: Mapping[str, Any]) -> KeptBackup:
        properties = doc.get("properties") or {}
        return KeptBackup(
            database=str((properties.get(name) if name else doc.get("name")) or ""),
            since=str(properties.get(since) or ""),
            until=str(properties.get(until) or ""),
            database_created=str(properties.get("creationDate") or ""),
        )

    return parse_backup


async def protector_set(documents: ArmDocuments, path: str, subscription: str, since: str) -> str:
    """Return when an instance's protector was last set; empty if the activity log has no entry.

    Parameters:
        since: UTC text; Azure keeps the activity log for 90 days.
    """
    resource = f"{path}/encryptionProtector/current"
    times = await documents.collect(
        f"reading in the activity log when {resource} was set",
        f"/subscriptions/{subscription}/{ACTIVITY}",
        ACTIVITY_API,
        _protector_write_time,
        odata_filter=f"eventTimestamp ge '{since}' and resourceUri eq '{resource}'",
    )
    return max(times, default="")


def _protector_write_time(entry: Mapping[str, Any]) -> str:
    """Return the time of an activity log entry if it sets a protector; otherwise ""."""
    operation = str((entry.get("operationName") or {}).get("value") or "").lower()
    return str(entry.get("eventTimestamp") or "") if operation.endswith(_PROTECTOR_WRITE) else ""
