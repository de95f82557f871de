"""The metric Availability of an HSM, minute by minute.

The newest minutes are 0: Azure Monitor has not aggregated them yet.
"""

from __future__ import annotations

from datetime import datetime
from typing import Final

from drengine.lab.arm.resource import timestamp
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, arm_routes
from drengine.lab.store import Tx

LAST_OUTAGE: Final = "arm.hsm.failed"
"""Maps an HSM's name, in lower case, to `since_ms` and `until_ms` of its last outage."""

_MINUTE_MS: Final = 60_000
_OUTAGE_MS: Final = 10 * _MINUTE_MS
_AGGREGATION_DELAY_MS: Final = 2 * _MINUTE_MS
_MAX_METRIC_MINUTES: Final = 1_500


def record_outage(tx: Tx, hsm: str) -> None:
    """Record that an HSM was unavailable for the last ten minutes."""
    tx.put(LAST_OUTAGE, hsm.lower(), {"since_ms": tx.now_ms - _OUTAGE_MS, "until_ms": tx.now_ms})


def _parse_time_ms(text: str) -> int:
    return round(1000 * datetime.fromisoformat(text).timestamp())


def _get_availability(call: Call) -> Response:
    """Respond with an HSM's Availability metric, minute by minute.

    The newest minutes are 0, because Azure Monitor has not aggregated them yet.
    """
    query = call.request.query
    name = call.match["name"]
    since, _, until = query.get("timespan", "").partition("/")
    try:
        start_ms = _parse_time_ms(since) // _MINUTE_MS * _MINUTE_MS
        minutes = range(start_ms, _parse_time_ms(until), _MINUTE_MS)
    except ValueError:
        raise LabFault(400, "BadRequest", "timespan must be two times with a slash.") from None
    if query.get("metricnames") != "Availability" or len(minutes) > _MAX_METRIC_MINUTES:
        raise LabFault(400, "BadRequest", "The lab has the metric Availability of one day.")
    outage = call.tx.get(LAST_OUTAGE, name.lower()) or {"since_ms": 0, "until_ms": 0}
    aggregated_until_ms = call.tx.now_ms - _AGGREGATION_DELAY_MS
    data = []
    for minute_ms in minutes:
        is_in_outage = outage["since_ms"] <= minute_ms < outage["until_ms"]
        average = 0.0 if is_in_outage or minute_ms >= aggregated_until_ms else 100.0
        data.append({"timeStamp": timestamp(minute_ms), "average": average})
    metric = {
        "id": f"{call.request.path}/Availability",
        "type": "Microsoft.Insights/metrics",
        "name": {"value": "Availability", "localizedValue": "Overall Service Availability"},
        "unit": "Percent",
        "timeseries": [{"metadatavalues": [], "data": data}],
        "errorCode": "Success",
    }
    body = {"cost": 59, "timespan": query["timespan"], "interval": "PT1M", "value": [metric]}
    return json_response(200, {**body, "namespace": "Microsoft.KeyVault/managedHSMs"})


_METRICS: Final = (
    "/subscriptions/[^/]+/resourceGroups/[^/]+/providers/(?i:Microsoft\\.KeyVault/managedHSMs)"
    "/(?P<name>[^/]+)/providers/(?i:Microsoft\\.Insights/metrics)"
)
ROUTES: Final = arm_routes(("GET", _METRICS, _get_availability))
