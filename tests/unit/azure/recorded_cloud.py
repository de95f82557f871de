"""drengine's real clients, pipeline and transport, with Azure's recordings in place of sockets."""

import json
import re
import time
from functools import cache
from typing import Any

from azure.core.credentials import AccessTokenInfo
from azure.core.rest._http_response_impl_async import AsyncHttpResponseImpl
from azure.core.utils import case_insensitive_dict
from support.recordings import RESPONSES

from drengine.azure.auth import AzureSession, CachedCredential
from drengine.azure.cloud import AzureCloud
from drengine.azure.endpoints import Endpoints
from drengine.azure.pipeline import ReadRetryPolicy
from drengine.azure.transport import SharedTransport

SUBSCRIPTION = "00000000-0000-0000-0000-000000000000"
_EMPTY_PAGE = (200, {}, b'{"value": [], "data": []}')


@cache
def index() -> dict[str, dict[str, Any]]:
    entries = json.loads((RESPONSES / "index.json").read_text())["responses"]
    return {entry["name"]: entry for entry in entries}


def body_of(recording: str) -> Any:
    return json.loads((RESPONSES / index()[recording]["body"]).read_text())


def _response_of(recording: str) -> tuple[int, dict[str, str], bytes]:
    entry, body = index()[recording], body_of(recording)
    text = json.dumps(body) if entry["body_is_json"] else body["text"]
    return entry["status"], entry["headers"], text.encode()


class _RecordedTransport(SharedTransport):
    def __init__(self, routes: dict[str, str]) -> None:
        super().__init__(Endpoints(), lab=False, environ={})
        self._routes = routes

    async def open(self) -> None:
        """No socket is needed."""

    async def _check_host(self, host: str) -> None:
        """No name is resolved."""

    def _choose(self, host: str, request: Any) -> tuple[int, dict[str, str], bytes]:
        if "managedhsm" in host and "Authorization" not in request.headers:
            return _response_of("data-challenge.401")
        if "skiptoken" in f"{request.url} {request.body}".lower():
            return _EMPTY_PAGE
        for pattern, recording in self._routes.items():
            if re.search(pattern, request.url):
                return _response_of(recording)
        return _EMPTY_PAGE

    async def _send_paced(self, host: str, request: Any, flight: Any, *_: Any) -> Any:
        flight.status, flight.headers, flight.body = self._choose(host, request)
        flight.may_have_been_sent = True
        response = AsyncHttpResponseImpl(
            request=request,
            internal_response=None,
            status_code=flight.status,
            reason="",
            content_type=flight.headers.get("content-type", "application/json"),
            headers=case_insensitive_dict(flight.headers),
            stream_download_generator=None,
        )
        response._content = flight.body
        response._is_closed = response._is_stream_consumed = True
        return response


def recorded_cloud(routes: dict[str, str]) -> AzureCloud:
    """Return a cloud in which a URL gets the recording of the first pattern that it matches.

    Any other request gets an empty list.
    """

    async def token(*_: Any) -> AccessTokenInfo:
        return AccessTokenInfo("not-a-token", int(time.time()) + 3600)

    credential, transport = CachedCredential(token), _RecordedTransport(routes)
    once = ReadRetryPolicy(tries=1)
    return AzureCloud(
        AzureSession(Endpoints(), SUBSCRIPTION, SUBSCRIPTION, False, credential, transport, once)
    )
