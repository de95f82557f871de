"""Stand between a command and the lab: note its reads, and fail one kind of them.

The lab's own fault rules can't tell two queries of Resource Graph apart, and can't make a list and
the caller's permissions agree. So the faults are applied here, below drengine's transport.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any
from unittest import mock

import aiohttp
from multidict import CIMultiDict

from campaigns.failed_reads.odd_entries import Entry, make_odd_entries
from campaigns.failed_reads.reads import MANAGER, Request, subscription_of
from drengine.lab.arm.rights import action_of

_PERMISSIONS = "Microsoft.Authorization/permissions"


class Fault(StrEnum):
    """How a read fails, each time that it is sent."""

    REFUSED = "403"
    SERVER_ERROR = "500"
    THROTTLED = "429"
    BROKEN = "broken"
    FILTERED = "filtered"
    ODD_ENTRY = "odd"

    @property
    def is_outage(self) -> bool:
        """Whether it says nothing at all about the resource, or about the caller's roles."""
        return self in (Fault.SERVER_ERROR, Fault.THROTTLED, Fault.BROKEN)


class Side(StrEnum):
    """Whose subscriptions are affected. Reads of the whole tenant count as the estate's own."""

    OWN = "own"
    BYSTANDER = "bystander"


@dataclass(frozen=True, order=True)
class Failure:
    """One kind of read that fails in one way, on one side."""

    kind: str
    side: Side
    fault: Fault


@dataclass(frozen=True)
class Response:
    """The part of aiohttp's response that drengine and the SDKs use."""

    status: int
    headers: CIMultiDict[str]
    body: bytes
    reason: str = ""

    async def read(self) -> bytes:
        return self.body

    def close(self) -> None:
        """Do nothing: there is no connection."""

    @property
    def document(self) -> dict[str, Any]:
        return json.loads(self.body) if self.body.startswith(b"{") else {}

    @property
    def is_in_progress(self) -> bool:
        return self.document.get("status") == "InProgress"

    @property
    def list_member(self) -> str:
        """The member of the body that holds a list of resources; empty if there is none."""
        document = self.document
        return next(
            (name for name in ("value", "data") if isinstance(document.get(name), list)), ""
        )

    @property
    def entries(self) -> list[Entry]:
        return self.document.get(self.list_member, [])

    def with_entries(self, entries: list[Entry]) -> Response:
        if not self.list_member:
            return self
        body = json.dumps({**self.document, self.list_member: entries}).encode()
        return replace(self, body=body)


@dataclass
class Recording:
    """What a command reads while nothing fails.

    Attributes:
        odd_entries_in: the subscription of the odd rows that a query returns, for each side.
        responses: every play starts from the same state, so Resource Manager's are used again.
        is_replayed: false for a command that changes what it reads.
    """

    own_subscriptions: frozenset[str] = frozenset()
    odd_entries_in: dict[Side, str] = field(default_factory=dict)
    responses: dict[Request, Response] = field(default_factory=dict)
    is_replayed: bool = True

    def side_of(self, subscription: str) -> Side:
        is_own = not subscription or subscription in self.own_subscriptions
        return Side.OWN if is_own else Side.BYSTANDER

    def list_failures(self) -> list[Failure]:
        """Return each way in which each recorded kind of read can fail."""
        failures = set()
        for request, response in self.responses.items():
            side = self.side_of(request.subscription)
            for fault in (Fault.REFUSED, Fault.SERVER_ERROR, Fault.THROTTLED, Fault.BROKEN):
                failures.add(Failure(request.kind, side, fault))
            if request.host != MANAGER or not response.list_member:
                continue
            # One query covers both sides.
            for affected in Side if request.is_query else [side]:
                failures.add(Failure(request.kind, affected, Fault.ODD_ENTRY))
                if request.listed_types:
                    failures.add(Failure(request.kind, affected, Fault.FILTERED))
        return sorted(failures)

    def find_example(self, kind: str) -> Entry:
        """Return an entry of a kind of list; empty if each of them was empty."""
        lists = (response for request, response in self.responses.items() if request.kind == kind)
        return next((entry for response in lists for entry in response.entries), {})

    def find_listed_types(self, kind: str) -> tuple[str, ...]:
        """Return the resource types that a kind of read lists."""
        requests = (request for request in self.responses if request.kind == kind)
        return next(requests).listed_types


class Wire:
    """Carries the requests of one command.

    Attributes:
        exchanges: each request with the response that the command got; None for a broken one.
        failed: the requests whose response was changed.
    """

    def __init__(self, recording: Recording, failure: Failure | None = None) -> None:
        self._recording = recording
        self._failure = failure
        self._hidden_types: tuple[str, ...] = ()
        if failure and failure.fault is Fault.FILTERED:
            self._hidden_types = recording.find_listed_types(failure.kind)
        self.exchanges: list[tuple[Request, Response | None]] = []
        self.failed: list[Request] = []

    @contextmanager
    def connected(self) -> Iterator[None]:
        """Carry every request of this process while the block runs."""
        send = aiohttp.ClientSession.request

        async def request(session: Any, method: str, url: str, **options: Any) -> Any:
            sending = lambda: send(session, method, url, **options)  # noqa: E731
            if "Authorization" not in options["headers"]:  # it only asks where to sign in
                return await sending()
            return await self._carry(Request(method, url, _as_text(options["data"])), sending)

        with mock.patch.object(aiohttp.ClientSession, "request", request):
            yield

    async def _carry(self, request: Request, send: Any) -> Response:
        failure = self._failure
        is_hit = failure is not None and request.is_read and request.kind == failure.kind
        if is_hit and not (request.is_query and failure.fault is Fault.ODD_ENTRY):
            is_hit = self._is_affected(request.subscription)
        if is_hit and failure.fault is Fault.BROKEN:
            self.failed.append(request)
            self.exchanges.append((request, None))
            raise aiohttp.ServerDisconnectedError
        if is_hit and failure.fault.isdigit():
            original, response = None, _make_error(request, int(failure.fault))
        else:
            original = response = await self._fetch(request, send)
            if self._hidden_types and request.is_read:
                response = self._without_permission(request, original)
            elif is_hit:
                response = self._with_odd_entries(request, original)
        if response is not original:
            self.failed.append(request)
        self.exchanges.append((request, response))
        return response

    async def _fetch(self, request: Request, send: Any) -> Response:
        recorded = self._recording.responses
        earlier = recorded.get(request) if request.host == MANAGER else None
        # A poll that came before the end of its operation would otherwise never see that end.
        if self._recording.is_replayed and earlier and not earlier.is_in_progress:
            return earlier
        received = await send()
        response = Response(received.status, CIMultiDict(received.headers), await received.read())
        if self._failure is None and request.is_read:
            recorded[request] = response
        return response

    def _is_affected(self, subscription: str) -> bool:
        return self._recording.side_of(subscription) is self._failure.side

    def _with_odd_entries(self, request: Request, response: Response) -> Response:
        subscription = self._recording.odd_entries_in[self._failure.side]
        example = self._recording.find_example(request.kind)
        odd_entries = make_odd_entries(request, example, subscription)
        return response.with_entries([*odd_entries, *response.entries])

    def _without_permission(self, request: Request, response: Response) -> Response:
        """Respond as Azure does to a caller who may not read the hidden types on one side."""
        if request.is_query:
            rows = [row for row in response.entries if not self._is_hidden(row.get("id", ""))]
            return response if rows == response.entries else response.with_entries(rows)
        if not request.subscription or not self._is_affected(request.subscription):
            return response
        if request.kind == _PERMISSIONS:
            return response.with_entries([self._without_reads(role) for role in response.entries])
        if set(request.listed_types) & set(self._hidden_types):
            return response.with_entries([])
        return _make_error(request, 403) if self._is_hidden(request.path) else response

    def _without_reads(self, role: Entry) -> Entry:
        denied = [
            f"{resource_type.replace('/', infix, 1)}/{suffix}"
            for resource_type in self._hidden_types
            for infix in ("/", "/locations/")
            for suffix in ("read", "*/read")
        ]
        return {**role, "notActions": [*role["notActions"], *denied]}

    def _is_hidden(self, resource_id: str) -> bool:
        action = action_of("GET", resource_id).lower().replace("/locations/", "/")
        is_of_type = action.startswith(tuple(f"{name}/" for name in self._hidden_types))
        return is_of_type and self._is_affected(subscription_of(resource_id))


def _as_text(body: object) -> str:
    if isinstance(body, bytes):
        return body.decode(errors="replace")
    return body if isinstance(body, str) else ""


def _make_error(request: Request, status: int) -> Response:
    headers = CIMultiDict({"x-drengine-lab": "1", "server": "lab"})
    code, message = "InternalServerError", "The service failed."
    if status == 429:
        code, message = "TooManyRequests", "Too many requests."
        headers["retry-after"] = "17"
    elif status == 403:
        code, message = _describe_refusal(request)
    if ".blob." in request.host:
        headers.update({"content-type": "application/xml", "x-ms-error-code": code})
        body = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    else:
        headers["content-type"] = "application/json"
        body = json.dumps({"error": {"code": code, "message": message}})
    return Response(status, headers, body.encode())


def _describe_refusal(request: Request) -> tuple[str, str]:
    if ".blob." in request.host:
        return "AuthorizationPermissionMismatch", "This request is not authorized."
    if request.host != MANAGER:
        return "AccessDenied", "Not authorized to access this resource."
    action = action_of(request.method, request.path)
    text = f"The client does not have authorization to perform action '{action}' over scope"
    return "AuthorizationFailed", f"{text} '{request.path}' or the scope is invalid."
