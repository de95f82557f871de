"""Requests, answers and refusals, as they pass between the lab's server and its services.

This module does no input or output.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

from drengine.lab.body_types import misfit

DeliveryKind: TypeAlias = Literal["normal", "reset", "withhold", "drip", "break-off"]
Auth: TypeAlias = Literal["none", "arm", "hsm", "vault", "storage"]


@dataclass(frozen=True, slots=True)
class Principal:
    """The caller that a valid bearer token identifies."""

    object_id: str
    app_id: str
    tenant: str
    audience: str
    kind: str
    """`operator` for the lab's service principals, `identity` for a managed identity."""


@dataclass(frozen=True, slots=True)
class Request:
    """One HTTP request, read completely."""

    method: str
    host: str
    path: str
    """Decoded, without the query."""
    query: Mapping[str, str]
    """Keys in lower case; the last of several values wins."""
    raw_target: str
    headers: Mapping[str, str]
    """Names in lower case."""
    body: bytes
    principal: Principal | None
    """From a valid bearer token; None if there is none or it is not valid."""

    def json(self) -> Any:
        """Return the parsed body; raise a 400 if it is not JSON."""
        try:
            return json.loads(self.body)
        except (ValueError, RecursionError):
            raise LabFault(400, "BadParameter", "The request body is not valid JSON.") from None

    def json_object(self) -> dict[str, Any]:
        """Return the parsed body; raise a 400 unless it is an object with well-typed members."""
        document = self.json()
        if not isinstance(document, dict):
            raise LabFault(400, "BadParameter", "The request body must be a JSON object.")
        problem = misfit(document)
        if problem:
            raise LabFault(400, "BadParameter", problem)
        return document


@dataclass(frozen=True, slots=True)
class Delivery:
    """How a response reaches the client; fault rules can change this.

    `reset` sends nothing and resets the connection, `withhold` lets the client wait and then closes
    it, `drip` sends the body in small pieces, `break-off` closes in the middle of the body.
    `seconds` is how long `withhold` and `drip` take.
    """

    kind: DeliveryKind = "normal"
    seconds: float = 0.0


NORMAL: Final = Delivery()
_MAX_DIGITS: Final = 15


@dataclass(frozen=True, slots=True)
class Response:
    """What the server sends back."""

    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    delivery: Delivery = NORMAL


class LabFault(Exception):
    """A refusal by a service, rendered in that service's error envelope."""

    def __init__(
        self, status: int, code: str, message: str, headers: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(f"{status} {code}: {message}")
        self.status = status
        self.code = code
        self.message = message
        self.headers: Mapping[str, str] = dict(headers or {})


class Unreachable(Exception):
    """Raised by a handler whose host cannot be reached; the connection is then reset."""


class NotReadyYet(Exception):
    """Raised by a handler that needs slow work done outside its transaction.

    The dispatcher rolls the transaction back, runs `work`, and calls the handler again.
    This lets a 4096-bit key be generated without blocking every other request.
    """

    def __init__(self, work: Callable[[], object]) -> None:
        super().__init__("work is to be done outside the transaction")
        self.work = work


def whole_number(text: str) -> int | None:
    """Parse a non-negative integer from a query or a header; None if the text isn't one."""
    is_number = text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS
    return int(text) if is_number else None


def json_response(status: int, body: object, headers: Mapping[str, str] | None = None) -> Response:
    """Return a response with `body` as compact JSON."""
    return Response(
        status=status,
        headers={"content-type": "application/json; charset=utf-8", **(headers or {})},
        body=json.dumps(body, separators=(",", ":")).encode(),
    )


def arm_fault(fault: LabFault, _request: Request) -> Response:
    """Render a fault the way Azure Resource Manager does."""
    body = {"error": {"code": fault.code, "message": fault.message}}
    return json_response(fault.status, body, fault.headers)


def hsm_fault(fault: LabFault, _request: Request) -> Response:
    """Render a fault the way the Managed HSM data plane does."""
    error = {"code": fault.code, "message": fault.message, "innererror": None}
    return json_response(fault.status, {"error": error}, fault.headers)
