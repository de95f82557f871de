"""The short-term and long-term backup retention of a managed database.

Policies that were set have a document of their own, so a replica doesn't inherit them.
"""

from __future__ import annotations

import re
from typing import Any, Final

from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, Lab, resource
from drengine.lab.sql import databases, operations, state
from drengine.lab.store import Tx

_SHORT_TERM: Final = "backupShortTermRetentionPolicies"
_LONG_TERM: Final = "backupLongTermRetentionPolicies"
_RETENTION_FAMILIES: Final = {
    _SHORT_TERM: "managedShortTermRetentionPolicy",
    _LONG_TERM: "managedInstanceLongTermRetentionPolicy",
}
_NO_RETENTION: Final = "PT0S"
_RETENTION_PERIODS: Final = ("weeklyRetention", "monthlyRetention", "yearlyRetention")
_RETENTION_UPDATE_SECONDS: Final = 1
"""Not recorded in Azure; the request only changes a setting."""
_RETENTION_DAYS: Final = range(1, 36)
_WEEKS_OF_YEAR: Final = range(1, 53)


def show(call: Call) -> Response:
    """Handle GET of a database's short-term or long-term backup retention policy."""
    key, instance, database = databases.called_database(call)
    policy = _requested_policy_name(call)
    stored = call.tx.get(state.RETENTION, state.database_key(key, database["name"])) or {}
    properties = stored.get(policy) or _default_retention(call.lab, database, policy)
    path = f"{instance['id']}/databases/{database['name']}/{policy}/default"
    return json_response(200, resource(path, properties=properties))


def _requested_policy_name(call: Call) -> str:
    return _SHORT_TERM if call.match["policy"].lower() == _SHORT_TERM.lower() else _LONG_TERM


def _default_retention(lab: Lab, database: state.Doc, policy: str) -> dict[str, Any]:
    if policy == _SHORT_TERM:
        return {"retentionDays": 7}
    has_long_term_backups = lab.settings.long_term_backup_age and not database.get("restorable_ms")
    return _parse_long_term_retention(
        {"yearlyRetention": "P10Y", "weekOfYear": 1} if has_long_term_backups else {}
    )


def put(call: Call) -> Response:
    """Handle PUT of a backup retention policy, which replaces all of its fields."""
    key, instance, database = databases.writable_database(call)
    policy = _requested_policy_name(call)
    requested = call.request.json_object().get("properties") or {}
    properties = (
        _parse_short_term_retention(requested)
        if policy == _SHORT_TERM
        else _parse_long_term_retention(requested)
    )
    call.effect, call.target = "sql.retention.set", f"{instance['name']}/{database['name']}"
    payload = {"database": state.database_key(key, database["name"]), "set": {policy: properties}}
    operation = "UpdateManagedBackupRetentionPolicy"
    return operations.accept(
        call,
        key,
        _RETENTION_FAMILIES[policy],
        operation,
        "sql.retention.set",
        payload,
        _RETENTION_UPDATE_SECONDS,
    )


def _parse_short_term_retention(requested: dict[str, Any]) -> dict[str, Any]:
    if requested.get("retentionDays") not in _RETENTION_DAYS:
        raise LabFault(400, "InvalidBackupRetentionPeriod", "The retention must be 1 to 35 days.")
    return {"retentionDays": requested["retentionDays"]}


def _parse_long_term_retention(requested: dict[str, Any]) -> dict[str, Any]:
    periods = {name: str(requested.get(name) or _NO_RETENTION) for name in _RETENTION_PERIODS}
    if not all(re.fullmatch(r"PT0S|P\d+[DWMY]", span) for span in periods.values()):
        raise LabFault(400, "LongTermRetentionPolicyInvalid", "A period is not valid.")
    week = requested.get("weekOfYear") or 0
    if periods["yearlyRetention"] != _NO_RETENTION and week not in _WEEKS_OF_YEAR:
        text = "A yearly retention needs a week of the year from 1 to 52."
        raise LabFault(400, "LongTermRetentionMissingWeekOfYear", text)
    return {**periods, "weekOfYear": week}


@operations.in_transaction
def set_job(_lab: Lab, tx: Tx, payload: dict[str, Any]) -> None:
    """Store a retention policy, unless its database was deleted meanwhile.

    Policies have a document of their own, so a replica doesn't inherit them.
    """
    key = payload["database"]
    if tx.get(state.DATABASES, key) is not None:
        tx.put(state.RETENTION, key, (tx.get(state.RETENTION, key) or {}) | payload["set"])
    operations.finish(tx, payload)
