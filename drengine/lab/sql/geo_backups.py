"""The geo-backups of a managed instance's databases: list them, and find one for a restore.

A database's newest geo-backup is an hour older than its outage, or than now. It keeps the key that
protected the database then. Its rows are the database's own, because the lab's rows never change.
"""

from typing import Final

from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import LabCall, resource
from drengine.lab.sql import operations, state
from drengine.lab.sql.faults import fault
from drengine.lab.sql.names import scope_of, time_text
from drengine.lab.store import Tx

_DELAY_MS: Final = 3_600_000
_SEGMENT: Final = "/recoverabledatabases/"


def list_all(call: LabCall) -> Response:
    """List the geo-backups of an instance. A secondary has none.

    As in Azure's recordings, the listed time is always an hour ago, whatever a backup's age.
    """
    key, instance = state.requested_instance(call)
    bodies = [
        resource(
            f"{instance['id']}/recoverableDatabases/{database['name']}",
            properties={"lastAvailableBackupDate": time_text(call.tx.now_ms - _DELAY_MS)},
        )
        for database in _list_backed_up(call.tx, key, instance)
    ]
    return json_response(200, {"value": bodies})


def find(tx: Tx, backup_id: str, target: state.Doc) -> state.Doc:
    """Return the database of a geo-backup, with the key that protected it at that time.

    Raise a 400 if its instance keeps its backups in one region, and a 404 if there is no such
    backup in the subscription of `target`. The source's region may be down.
    """
    key, _, name = backup_id.lower().partition(_SEGMENT)
    missing = LabFault(404, "SourceDatabaseNotFound", "The source database does not exist.")
    source = tx.get(state.INSTANCES, key)
    if source is None or scope_of(source["id"]).subscription != scope_of(target["id"]).subscription:
        raise missing
    if not _has_geo_backups(source):
        raise fault("MiGeoRestoreWithWrongBackupStorageRedundancy")
    for database in _list_backed_up(tx, key, source):
        if database["name"].lower() == name:
            return as_of(database, _newest_ms(tx, database))
    raise missing


def list_restoring(tx: Tx, instance_key: str) -> list[state.Doc]:
    """Return the databases that geo-restores are still creating on an instance."""
    entries = tx.find(operations.BY_INSTANCE, f"{instance_key}/")
    started = (tx.get(operations.OPERATIONS, entry["guid"]) or {} for _, entry in entries)
    return [
        {
            **row["creates"],
            "status": "Creating",
            "created_ms": row["start_ms"],
            "inaccessible": None,
        }
        for row in started
        if row.get("creates") and row["status"] == "InProgress"
    ]


def as_of(database: state.Doc, point_ms: int) -> state.Doc:
    """Return a database as a backup of that time has it."""
    keys_since = (key for key in database.get("earlier_keys", ()) if key["until_ms"] > point_ms)
    return {**database, **next(keys_since, {}), "inaccessible": None}


def _has_geo_backups(instance: state.Doc) -> bool:
    return state.redundancy_of(instance).startswith("Geo")


def _list_backed_up(tx: Tx, key: str, instance: state.Doc) -> list[state.Doc]:
    if not _has_geo_backups(instance) or state.role_of(tx, key, instance) == "Secondary":
        return []
    return [database for _, database in state.databases(tx, key)]


def _newest_ms(tx: Tx, database: state.Doc) -> int:
    outage = database["inaccessible"]
    return int(outage["since_ms"] if outage else tx.now_ms) - _DELAY_MS
