"""Read the settings that an inventory records besides keys, consumers and endpoints.

These are the HSM's diagnostic settings, Azure role assignments, locks and own settings, its backup
account, and the backup retention of managed databases.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, cast

from drengine.azure.ports import Cloud, HsmData
from drengine.common.canonical_json import encode
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.gather import each
from drengine.common.text import format_names
from drengine.estate.azure_resources import Database, Instance
from drengine.estate.backup_folders import account_of
from drengine.estate.complete_inventory import path_of
from drengine.estate.consumers.database_status import is_inaccessible
from drengine.estate.consumers.key_users import Notes, note_failure
from drengine.estate.hsm.settings import AzureRole, DiagnosticSetting, Lock
from drengine.estate.inventory import BackupAccountEntry, ExtensionEntry, Inventory, RetentionEntry

_Kind = type[DiagnosticSetting] | type[AzureRole] | type[Lock]

_KINDS: Final[tuple[_Kind, ...]] = (DiagnosticSetting, AzureRole, Lock)
_SCHEDULES: Final = "Microsoft.Authorization/roleAssignmentScheduleInstances"

_RETENTION_READS_AT_ONCE: Final = 4
"""The limit per instance. The pipeline keeps the total within Resource Manager's rate."""


async def own_documents(cloud: Cloud, hsm_id: str, kind: str) -> list[Mapping[str, Any]]:
    """Return the resources of a type at the HSM's own scope; Azure also lists inherited ones."""
    path = f"{hsm_id}/providers/{kind}"
    return _without_inherited(path, await cloud.resources.children(path))


def _without_inherited(path: str, docs: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the resources whose id is below `path`, and so not inherited from a higher scope."""
    return [
        doc
        for doc in docs
        # az writes two slashes before the type in the id of a lock
        if str(doc.get("id")).lower().replace("//", "/").startswith(f"{path.lower()}/")
    ]


async def read_extensions(cloud: Cloud, hsm_id: str, notes: Notes) -> Inventory:
    """Read the HSM's diagnostic settings, Azure role assignments and locks for an inventory.

    A member of the result is None if its resources can't be read, and `notes` gets the reason.
    Inherited resources and temporary role assignments are left out. `is_locked_above` is set if the
    HSM inherits a lock.
    """
    inherited: Inventory = {}

    async def read_kind(kind: _Kind) -> list[ExtensionEntry] | None:
        path = f"{hsm_id}/providers/{kind.TYPE}"
        try:
            listed = await cloud.resources.children(path)
        except AzureError as error:
            note_failure(notes, f"the HSM's {kind.NOUN}s are not recorded", path, error)
            return None
        docs = _without_inherited(path, listed)
        if kind is Lock and len(listed) > len(docs):
            inherited["is_locked_above"] = True
        if docs and kind is AzureRole:
            temporary = await _temporary_assignments(cloud, hsm_id)
            docs = [doc for doc in docs if str(doc["id"]).lower() not in temporary]
        entries: list[ExtensionEntry] = []
        for doc in docs:
            try:
                properties = kind.parse(doc).body()
                # The name of a role assignment is a GUID that can't be used at another scope.
                if kind is AzureRole:
                    entries.append({"properties": properties})
                else:
                    entries.append({"name": doc["name"], "properties": properties})
            except ValueError as error:
                notes[f"the {kind.NOUN} {doc['id']} is not recorded: {error}"] = str(doc["id"])
        return sorted(entries, key=encode)

    members = await each(read_kind, _KINDS)
    by_member = {kind.MEMBER: entries for kind, entries in zip(_KINDS, members, strict=True)}
    return cast("Inventory", by_member) | inherited


async def _temporary_assignments(cloud: Cloud, hsm_id: str) -> set[str]:
    """Return the lower-case ids of the HSM's Azure role assignments that expire.

    Restoring one would make it permanent. They come from Privileged Identity Management. A tenant
    without it refuses the request, so the result is empty after any Azure error.
    """
    with suppress(AzureError):
        schedules = await cloud.resources.children(f"{hsm_id}/providers/{_SCHEDULES}")
        all_properties = (schedule.get("properties") or {} for schedule in schedules)
        return {
            str(properties.get("originRoleAssignmentId")).lower()
            for properties in all_properties
            if properties.get("endDateTime")
        }
    return set()


async def read_settings(data: HsmData, notes: Notes) -> dict[str, str] | None:
    """Return the HSM's own settings for an inventory; None if they can't be read."""
    try:
        return dict(await data.settings())
    except NotAuthorized:
        # Only an administrator may read them. A daily warning would push owners to give that role
        # to the scheduled check; mhsm-protect-again reports that they were not recorded.
        return None
    except AzureError as error:
        note_failure(notes, "the HSM's settings are not recorded", "hsm_settings", error)
        return None


async def read_backup_account(cloud: Cloud, container_url: str, notes: Notes) -> Inventory:
    """Return `{"backup_account": entry}` for an inventory; empty if there is no container.

    The entry is None if the storage account can't be read (`notes` gets the reason), or is in no
    subscription that can be listed.
    """
    if not container_url:
        return {}
    try:
        account = await cloud.subscription.storage_account(account_of(container_url))
    except AzureError as error:
        consequence = "the storage account of the backups is not recorded"
        note_failure(notes, consequence, account_of(container_url), error)
        account = None
    if account is None:
        return {"backup_account": None}
    entry: BackupAccountEntry = {
        "id": account.id,
        "location": account.location,
        "sku": account.sku,
        "key_vault": account.key_vault,
        "key": account.key_name,
    }
    return {"backup_account": entry}


async def read_retention(
    cloud: Cloud, instance: Instance, databases: Sequence[Database], notes: Notes
) -> list[RetentionEntry | None]:
    """Return each database's backup retention; None if it is inaccessible or can't be read.

    The retention is recorded because Azure resets it if key access is restored after the auto-heal
    deadline. After throttling, an outage or a refusal, the instance's other databases aren't
    requested: each would be retried in vain. `notes` gets the databases that were not read.
    """
    errors: list[AzureError] = []
    unread: list[str] = []

    async def read(database: Database) -> RetentionEntry | None:
        if is_inaccessible(database.status):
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
        text = (
            f"the backup retention of {format_names(sorted(unread))} on {instance.name} is not"
            " recorded"
        )
        note_failure(notes, text, path_of(instance.id, "retention", *sorted(unread)), errors[0])
    return policies
