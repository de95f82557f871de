"""Record the backup retention of managed databases, which a late heal resets."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from drengine.azure.ports import Cloud
from drengine.errors import AzureError, NotAuthorized
from drengine.model.cloud import Database, Instance
from drengine.model.findings import named
from drengine.model.gather import each
from drengine.model.inventory import RetentionEntry
from drengine.model.keep_known import path_of
from drengine.model.key_users import Notes, note_failure

_RETENTION_READS_AT_ONCE: Final = 4
"""The limit per instance. The pipeline keeps the total within Resource Manager's rate."""


async def read_retention(
    cloud: Cloud, instance: Instance, databases: Sequence[Database], notes: Notes
) -> list[RetentionEntry | None]:
    """Return each database's backup retention; None if it is inaccessible or can't be read.

    The retention is recorded because a late heal resets it. After throttling, an outage or a
    refusal, the instance's other databases aren't requested: each would be retried in vain.
    """
    errors: list[AzureError] = []
    unread: list[str] = []

    async def read(database: Database) -> RetentionEntry | None:
        if database.status == "Inaccessible":
            return None  # it may have lost its policies already
        if not any(error.transient or isinstance(error, NotAuthorized) for error in errors):
            try:
                return {**await cloud.sql.retention(instance.id, database.name)}
            except AzureError as error:
                errors.append(error)
        unread.append(database.name)
        return None

    policies = await each(read, databases, at_once=_RETENTION_READS_AT_ONCE)
    if errors:
        text = f"the backup retention of {named(sorted(unread))} on {instance.name} is not recorded"
        note_failure(notes, text, path_of(instance.id, "retention", *sorted(unread)), errors[0])
    return policies
