"""Databases losing and regaining access, and the activity log that records it.

Both transitions are made only here, so that every change of a database's state has a row in the
activity log and in the lab's call log.
"""

import re
from typing import Any, Final
from urllib.parse import urlencode

from drengine.lab import activity_log
from drengine.lab.http_messages import Response, json_response
from drengine.lab.service import LabCall, type_of
from drengine.lab.sql.faults import SqlRefusal
from drengine.lab.sql.names import scope_of, time_text
from drengine.lab.store import Tx

PAGE: Final = 1000
"""The number of events in one response; Azure's page size is not documented."""
_LOST: Final = "MakeManagedDbInaccessible"
_REGAINED: Final = "MakeManagedDatabaseAccessible"
_PROVIDER: Final = "Microsoft.Sql"
_OPERATION: Final = f"{_PROVIDER}/managedServers/databases/write"
_TIME_FILTER: Final = re.compile(r"eventTimestamp\s+(ge|le)\s+'([^']+)'", re.IGNORECASE)
_RESOURCE_FILTER: Final = re.compile(r"resource(Uri|Id|GroupName)\s+eq\s+'([^']+)'", re.IGNORECASE)

Doc = dict[str, Any]


def make_inaccessible(
    tx: Tx, instance_key: str, database: Doc, refusal: SqlRefusal, uri: str, role: str
) -> None:
    """Mark a database as inaccessible and record why; the caller saves it.

    `uri` is the key that was refused, and `role` the instance's role in its failover group.
    """
    database["status"] = "Inaccessible"
    database["inaccessible"] = {
        "since_ms": tx.now_ms,
        "code": refusal.code,
        "message": refusal.message,
        "uri": uri,
        "role": role,
        "for_good": False,
    }
    detail = {"code": refusal.code, "uri": uri}
    tx.log_effect(
        "sql.database.inaccessible", f"{instance_key}/databases/{database['name']}", detail
    )
    _record_event(tx, database, _LOST, "Started", refusal.message)


def record_autoheal_expired(tx: Tx, database: Doc, *, for_good: bool) -> None:
    """Log that an inaccessible database's auto-heal window has ended; the caller saves it.

    `for_good` marks a secondary database that can never be made accessible again, and has to be
    dropped and seeded again.
    """
    database["inaccessible"] = {**database["inaccessible"], "for_good": for_good}
    _record_event(tx, database, _LOST, "Succeeded", database["inaccessible"]["message"])


def needs_reseeding(database: Doc) -> bool:
    """Return whether an inaccessible database can only be dropped and seeded again."""
    return bool((database["inaccessible"] or {}).get("for_good"))


def make_accessible(tx: Tx, instance_key: str, database: Doc, cause: str) -> None:
    """Bring a database online again; the caller saves it.

    The cause is `autoheal`, `reevaluate` or `protector`.
    """
    outage = database["inaccessible"]
    database["status"] = "Online"
    database["inaccessible"] = None
    detail = {"cause": cause, "after_ms": tx.now_ms - outage["since_ms"] if outage else 0}
    tx.log_effect("sql.database.online", f"{instance_key}/databases/{database['name']}", detail)
    _record_event(tx, database, _REGAINED, "Started", "")
    _record_event(tx, database, _REGAINED, "Succeeded", "")


def record_failure(tx: Tx, database: Doc, refusal: SqlRefusal) -> None:
    """Record that a database could not be made accessible."""
    _record_event(tx, database, _REGAINED, "Started", "")
    _record_event(tx, database, _REGAINED, "Failed", refusal.message)


def _record_event(tx: Tx, database: Doc, event: str, status: str, text: str) -> None:
    """Write a database's event to the activity log; on a SQL server its name lacks `Managed`."""
    operation = _OPERATION
    if "/servers/" in database["id"]:
        event = event.replace("ManagedDb", "Database").replace("Managed", "")
        operation = f"{_PROVIDER}/servers/databases/write"
    details = {"event": event, "text": text, "caller": _PROVIDER}
    activity_log.record(tx, database["id"], operation, status, **details)


def list_events(call: LabCall) -> Response:
    """Return a page of a subscription's activity log, the newest event first."""
    subscription = call.match["sub"].lower()
    query = call.request.query
    filter_text = query.get("$filter", "")
    skip_token = query.get("$skiptoken", "")
    lag = call.lab.settings.activity_log_lag
    events = [
        (key, event)
        for key, event in call.tx.find(activity_log.EVENTS)
        if (not skip_token or key < skip_token)
        and _matches_filter(event, subscription, filter_text)
        and activity_log.submitted_ms(event, lag) <= call.tx.now_ms
    ]
    page = events[: -PAGE - 1 : -1]
    if any(event.get("event") for _, event in page):
        call.lab.reached.add("lost_key_told_in")
    event_name_field = call.lab.settings.lost_key_told_in
    body: Doc = {"value": [_event_body(event, event_name_field, lag) for _, event in page]}
    if len(events) > PAGE:
        next_query = urlencode({**query, "$skiptoken": page[-1][0]})
        body["nextLink"] = f"https://{call.request.host}{call.request.path}?{next_query}"
    return json_response(200, body)


def _matches_filter(event: Doc, subscription: str, filter_text: str) -> bool:
    """Return whether an event is in the subscription and passes an activity log `$filter`.

    Only conditions on the time, the resource id (as a prefix) and the resource group are evaluated.
    """
    resource = str(event["resource"]).lower()
    if not resource.startswith(f"/subscriptions/{subscription}/"):
        return False
    for operator, bound in _TIME_FILTER.findall(filter_text):
        timestamp = time_text(event["at_ms"])[:19]  # whole seconds
        is_lower_bound = operator.lower() == "ge"
        if is_lower_bound and timestamp < bound[:19]:
            return False
        if not is_lower_bound and timestamp > bound[:19]:
            return False
    for kind, expected in _RESOURCE_FILTER.findall(filter_text):
        group = scope_of(resource).resource_group
        if kind.lower() == "groupname":
            is_match = group == expected.lower()
        else:
            is_match = resource.startswith(expected.lower())
        if not is_match:
            return False
    return True


def _localizable_string(text: str) -> Doc:
    return {"value": text, "localizedValue": text}


def _event_body(record: Doc, event_name_field: str, lag_seconds: float) -> Doc:
    """Return an activity log event as the API shows it.

    `event_name_field` says where the event's name appears: `eventName`, `description` or
    `properties`. `lag_seconds` is the longest delay before an event is visible.
    """
    timestamp = time_text(record["at_ms"])
    scope = scope_of(record["resource"])
    event_name, text = record.get("event", ""), record.get("text", "")
    name = event_name if event_name_field == "eventName" else ""
    properties = {"statusMessage": text} if text else {}
    if event_name and event_name_field == "properties":
        properties["eventName"] = event_name
    kind = type_of(record["resource"])
    return {
        "eventTimestamp": timestamp,
        "submissionTimestamp": time_text(activity_log.submitted_ms(record, lag_seconds)),
        "eventDataId": record["id"],
        "correlationId": record["id"],
        "operationId": record["id"],
        "id": f"{record['resource']}/events/{record['id']}/ticks/{record['at_ms']}",
        "level": "Error" if record["status"] == "Failed" else "Informational",
        "eventName": _localizable_string(name),
        "description": event_name if event_name_field == "description" else "",
        "category": _localizable_string("Administrative"),
        "operationName": _localizable_string(record.get("operation", _OPERATION)),
        "status": _localizable_string(record["status"]),
        "resourceGroupName": scope.resource_group,
        "resourceProviderName": _localizable_string(kind.partition("/")[0]),
        "resourceId": record["resource"],
        "resourceType": _localizable_string(kind),
        "subscriptionId": scope.subscription,
        "caller": record.get("caller", _PROVIDER),
        "properties": properties,
    }
