"""The DNS server of the operator's network. It knows the private zones that are linked to it."""

from __future__ import annotations

import re
from typing import Final

from drengine.lab.hsm import network
from drengine.lab.http_messages import Response, arm_fault, json_response
from drengine.lab.service import ARM_HOST, Call, Route


def _resolve_name(call: Call) -> Response:
    """Respond as the DNS server of the operator's network, from the zones linked to it.

    The response lists the addresses of a name such as `hsm.privatelink.managedhsm.azure.net`.
    """
    name, _, zone_name = call.match["host"].lower().partition(".")
    layout = call.tx.get(*network.LAYOUT) or {}
    hub = layout.get("network")
    zone = network.linked_zone(call.tx, hub, zone_name) if hub else None
    record_set = call.tx.get(network.RESOURCE, f"{zone}/a/{name}") if zone else None
    a_records = record_set["properties"].get("aRecords") if record_set else None
    return json_response(
        200, {"addresses": [a_record["ipv4Address"] for a_record in a_records or ()]}
    )


# A session talks only to the hosts of its cloud, so the path is on one of them.
ROUTES: Final = (
    Route(re.escape(ARM_HOST), "GET", "/lab/dns/(?P<host>[^/]+)", _resolve_name, "none", arm_fault),
)
