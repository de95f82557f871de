"""The lab's own requests, which have no counterpart in Azure.

The control host `lab.drengine.invalid` serves the clock, the call log, disasters and faults; its
name can't exist in any public zone. One more route stands in for the operator's DNS server.
"""

import re
from typing import Final

from drengine.lab import disasters, estate, faults
from drengine.lab.hsm import network
from drengine.lab.http_messages import LabFault, Response, arm_fault, json_response, whole_number
from drengine.lab.service import ARM_HOST, LabCall, Route
from drengine.lab.store import read_calls

CONTROL_HOST: Final = "lab\\.drengine\\.invalid"


def _get_effects(call: LabCall) -> Response:
    """Respond with how often each change was made to each target, according to the call log."""
    return json_response(200, {"effects": call.tx.count_effects(_parse_after(call))})


def _list_reached(call: LabCall) -> Response:
    return json_response(200, {"settings": sorted(call.lab.reached.copy())})


def _list_faults(call: LabCall) -> Response:
    return json_response(200, {"faults": call.lab.faults.rules()})


def _get_clock(call: LabCall) -> Response:
    clock = call.lab.clock
    return json_response(200, {"now_ms": clock.now_ms(), "speed": clock.speed})


def _set_clock(call: LabCall) -> Response:
    """Apply the request's `speed` and `advance_seconds` to the clock; a 400 if one is invalid."""
    requested = call.request.json_object()
    advance = requested.get("advance_seconds")
    try:
        call.lab.clock.set(
            speed=requested.get("speed"),
            advance_ms=None if advance is None else int(float(advance) * 1000),
        )
    except (TypeError, ValueError) as error:
        raise LabFault(400, "BadParameter", f"The clock cannot be set: {error}.") from None
    call.tx.scheduled = True  # jobs that are due now begin at once
    call.effect, call.target = "lab.clock", "clock"
    return _get_clock(call)


def _get_log(call: LabCall) -> Response:
    rows = read_calls(call.lab.home / "lab.db", _parse_after(call))
    return json_response(200, {"calls": rows})


def _parse_after(call: LabCall) -> int:
    """Return the query's `after`, the last row of the call log to skip; a 400 if not a number."""
    text = call.request.query.get("after", "0")
    number = whole_number(text)
    if number is None:
        raise LabFault(400, "BadParameter", f"after must be a number, found {text!r}.")
    return number


def _cause_disaster(call: LabCall) -> Response:
    """Cause the requested disaster, by default a purge of the source HSM.

    Respond with what it affected. An unknown kind or an unsuitable target is refused.
    """
    requested = call.request.json_object()
    kind = str(requested.get("kind", "purge"))
    affected = disasters.strike(call.tx, kind, str(requested.get("target") or ""))
    if affected.pop(disasters.NEW_DOMAIN, False):
        domain_file = estate.write_new_domain(call.lab, call.tx, affected["target"])
        affected["security_domain"] = str(domain_file)
    call.effect = f"lab.disaster.{kind}"
    call.target = str(affected.get("hsm") or affected.get("target"))
    return json_response(200, affected)


def _add_fault(call: LabCall) -> Response:
    """Store the fault rule in the request's body; raise a 400 if it is invalid.

    If the body's `name` is a kind of disaster, that disaster is caused instead.
    """
    requested = call.request.json_object()
    name = str(requested.get("name"))
    if name in disasters.KINDS:
        # A disaster happens once and its damage stays, so no rule is stored for it.
        affected = disasters.strike(call.tx, name, str(requested.get("target") or ""))
        call.effect, call.target = f"lab.disaster.{name}", str(affected.get("target"))
        return json_response(200, {"id": name, "kind": "disaster"})
    try:
        rule = faults.rule_from(requested)
    except (TypeError, ValueError) as error:
        raise LabFault(400, "BadParameter", f"The fault cannot be added: {error}.") from None
    call.lab.faults.add(call.tx, rule)
    call.effect, call.target = "lab.fault.add", rule.id
    return json_response(200, {"id": rule.id, "kind": rule.kind})


def _clear_faults(call: LabCall) -> Response:
    call.effect, call.target = "lab.fault.clear", "*"
    return json_response(200, {"cleared": call.lab.faults.clear(call.tx)})


def _resolve_name(call: LabCall) -> Response:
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


ROUTES: Final[tuple[Route, ...]] = tuple(
    Route(CONTROL_HOST, method, path, handler, "none", arm_fault)
    for method, path, handler in (
        ("GET", "/clock", _get_clock),
        ("POST", "/clock", _set_clock),
        ("GET", "/log", _get_log),
        ("GET", "/effects", _get_effects),
        ("GET", "/reached", _list_reached),
        ("POST", "/disaster", _cause_disaster),
        ("GET", "/faults", _list_faults),
        ("POST", "/faults", _add_fault),
        ("DELETE", "/faults", _clear_faults),
    )
)


# A session talks only to the hosts of its cloud, so the path is on one of them.
DNS_ROUTES: Final = (
    Route(re.escape(ARM_HOST), "GET", "/lab/dns/(?P<host>[^/]+)", _resolve_name, "none", arm_fault),
)
