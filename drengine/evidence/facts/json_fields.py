"""Read the times, people, findings and requests in the bodies of records.

A field of another type is read as empty. An edited record must lead to a finding, not to an
exception.
"""

from collections.abc import Mapping
from typing import Any, Final

from drengine.common.canonical_json import JsonObject
from drengine.common.json_values import count, mapping, objects, text
from drengine.engine.state.read_traits import traits_of_finding, unchecked_output
from drengine.engine.state.records import Record
from drengine.evidence.facts.types import FindingFacts, Moment, RequestFacts

_FIRST_ERROR_STATUS: Final = 400
_NOT_FOUND: Final = 404


def moment(record: Record) -> Moment:
    """Return when the record was made, by the engine's clock and by the host's wall clock.

    The two differ in a lab, whose time is virtual. Without a wall time, both are the engine's.
    """
    return Moment(record.at_ms, record.at_ms if record.wall_ms is None else record.wall_ms)


def is_simulated(actor: str) -> bool:
    """Whether a drill simulated the person."""
    return actor.startswith("simulated:")


def person(actor: str) -> str:
    """Return the name in an actor, such as `alice` in `simulated:approver:alice`."""
    return actor.rsplit(":", 1)[-1]


def findings(body: JsonObject, stage: str) -> tuple[FindingFacts, ...]:
    """Return the findings in a record's body, each labelled with `stage`, such as `gate`."""
    return tuple(
        FindingFacts(
            stage=stage,
            rule=text(doc.get("rule")),
            severity=text(doc.get("severity")),
            message=text(doc.get("message")),
            advice=text(doc.get("advice")),
            traits=traits_of_finding(doc),
            unchecked_output=unchecked_output(doc),
            is_cause="access_cause" in mapping(doc.get("facts")),
        )
        for doc in objects(body.get("findings"))
    )


def requests(record: Record) -> tuple[list[RequestFacts], int]:
    """Return a record's HTTP requests that were to change something or that failed.

    The second value is the number of the other requests, which are successful reads.
    """
    exchanges = objects(record.body.get("exchanges"))
    notable = [
        _request(record.seq, exchange) for exchange in exchanges if _is_worth_naming(exchange)
    ]
    return notable, len(exchanges) - len(notable)


def clock_offsets_ms(record: Record) -> list[int]:
    """Return by how many ms the host's clock was ahead of each dated response in a record."""
    offsets = (exchange.get("ahead_ms") for exchange in objects(record.body.get("exchanges")))
    return [ahead_ms for ahead_ms in offsets if type(ahead_ms) is int]


def _is_worth_naming(exchange: Mapping[str, Any]) -> bool:
    """Whether a request was sent to change something, got no response, or got an error status."""
    # A 404 is no failure: the check before a request expects it.
    status = count(exchange.get("status"))
    has_failed = status == 0 or (status >= _FIRST_ERROR_STATUS and status != _NOT_FOUND)
    return has_failed or exchange.get("sent") is True


def _request(seq: int, exchange: Mapping[str, Any]) -> RequestFacts:
    """Parse one HTTP request and its response, as the record number `seq` lists them."""
    return RequestFacts(
        seq=seq,
        method=text(exchange.get("method")),
        host=text(exchange.get("host")),
        path=text(exchange.get("path")),
        status=count(exchange.get("status")),
        request_id=text(exchange.get("request_id")),
        client_request_id=text(exchange.get("client_request_id")),
        ms=count(exchange.get("ms")),
        sent=exchange.get("sent") is True,
    )


def error_text(value: object) -> str:
    """Return code and message of an error in a record's body."""
    doc = mapping(value)
    return f"{text(doc.get('code'))} {text(doc.get('message'))}".strip()
