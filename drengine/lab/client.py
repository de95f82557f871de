"""The HTTPS client with which the lab's services call each other, through the lab's port.

The client connects only to 127.0.0.1 on the lab's port, requests a tunnel to the public host
name there, and trusts only the lab's CA. It cannot reach anything else.
"""

import http.client
import ssl
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from drengine.lab.http_messages import Response

CURVE: Final = "prime256v1"
"""The curve for key exchange. A handshake takes a quarter of the time of the default curve."""

_MAX_IDLE_SECONDS: Final = 60.0
"""How long an idle connection may be reused; much shorter than the server's own idle timeout."""
SERVICE_HEADER: Final = "x-drengine-lab-service"
"""Marks the tunnels of the lab's own services, which don't come from the operator's network."""


class LoopbackClient:
    """An HTTPS client that only reaches its own lab.

    `resolves` returns whether a host can be reached now. If it is set, connections are kept open
    and reused for as long as the host resolves. Otherwise each request opens its own connection.
    """

    def __init__(self, port: int, ca_file: Path) -> None:
        self.port = port
        self.resolves: Callable[[str], bool] | None = None
        self._ca_file = ca_file
        self._context: ssl.SSLContext | None = None
        self._idle_connections: dict[str, list[tuple[float, http.client.HTTPConnection]]] = {}

    def request(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        timeout_seconds: float = 10,
    ) -> Response:
        """Send one request and read the complete response.

        Raises:
            ConnectionError: the tunnel was refused or broke.
            OSError: the lab doesn't respond in time.
            ValueError: the URL is not https on port 443.
        """
        parts = urlsplit(url)
        host = parts.hostname or ""
        if parts.scheme != "https" or not host or parts.port not in (None, 443):
            raise ValueError(f"only https URLs on port 443 exist in the lab, found {url!r}")
        target = parts.path or "/"
        if parts.query:
            target += f"?{parts.query}"
        connection = self._reuse_or_open(host, timeout_seconds)
        try:
            request_headers = {} if self.resolves else {"connection": "close"}
            request_headers.update(headers or {})
            connection.request(method, target, body=body or None, headers=request_headers)
            http_response = connection.getresponse()
            response_headers = {name.lower(): value for name, value in http_response.getheaders()}
            response = Response(
                status=http_response.status, headers=response_headers, body=http_response.read()
            )
        except http.client.HTTPException as error:
            connection.close()
            raise ConnectionError(f"the answer from {host} broke off") from error
        except BaseException as error:
            connection.close()
            if type(error) is OSError:  # how the standard library reports a refused tunnel
                raise ConnectionError(f"{host} cannot be reached: {error}") from error
            raise
        if self.resolves and not http_response.will_close:
            self._idle_connections.setdefault(host, []).append((time.monotonic(), connection))
        else:
            connection.close()
        return response

    def close(self) -> None:
        """Close the idle connections."""
        for idle in list(self._idle_connections.values()):
            for _, connection in list(idle):
                connection.close()
        self._idle_connections.clear()

    def _reuse_or_open(self, host: str, timeout_seconds: float) -> http.client.HTTPConnection:
        """Return a recently used idle connection to a host, or else a new one.

        Connections that were idle too long are closed. Raise `ConnectionError` if there are idle
        connections but the host no longer resolves.
        """
        idle = self._idle_connections.setdefault(host, [])
        if idle and self.resolves is not None and not self.resolves(host):
            raise ConnectionError(f"{host} cannot be reached")
        with suppress(IndexError):  # no idle connection is left
            while True:
                idle_since, connection = idle.pop()
                if time.monotonic() - idle_since < _MAX_IDLE_SECONDS:
                    connection.sock.settimeout(timeout_seconds)
                    return connection
                connection.close()
        return self._open(host, timeout_seconds)

    def _open(self, host: str, timeout_seconds: float) -> http.client.HTTPConnection:
        """Return a new connection: a tunnel to the host, through the lab's own port."""
        if self._context is None:
            context = ssl.create_default_context(cafile=str(self._ca_file))
            context.set_ecdh_curve(CURVE)
            self._context = context
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=timeout_seconds, context=self._context
        )
        connection.set_tunnel(host, 443, {SERVICE_HEADER: "1"} if self.resolves else None)
        return connection
