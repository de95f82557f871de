"""A proxy on loopback that leads to a lab, and is also the endpoint of a managed identity."""

import json
import select
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

from drengine.lab.tokens import mint_token


@contextmanager
def managed_identity(env: Mapping[str, str], principal: str) -> Iterator[dict[str, str]]:
    """Yield the lab's environment for a host that has a managed identity and no secret."""
    lab = env["HTTPS_PROXY"]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            token = mint_token(
                tenant=env["AZURE_TENANT_ID"],
                object_id=principal,
                app_id=env["AZURE_CLIENT_ID"],
                audience=parse_qs(urlsplit(self.path).query)["resource"][0],
                kind="operator",
                lifetime_seconds=3600,
            )
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"access_token": token, "expires_on": 2**32}).encode())

        def do_CONNECT(self):
            address = ("127.0.0.1", urlsplit(lab).port)
            with suppress(OSError), socket.create_connection(address) as far:
                lines = (self.requestline, *map(": ".join, self.headers.items()), "", "")
                far.sendall("\r\n".join(lines).encode())
                other = {far: self.connection, self.connection: far}
                while data := (ready := select.select([*other], [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield {
                **{name: url if value == lab else value for name, value in env.items()},
                "AZURE_CLIENT_SECRET": "",
                "DRENGINE_AUTH": "managed-identity",
                "IDENTITY_ENDPOINT": f"{url}/token",
                "IDENTITY_HEADER": "header",
                "AZURE_POD_IDENTITY_AUTHORITY_HOST": url,
            }
        finally:
            server.shutdown()
