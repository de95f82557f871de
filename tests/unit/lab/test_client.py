"""The services of a lab keep their connections to one another while the host can be reached."""

from collections.abc import Iterator
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from drengine.lab.client import LoopbackClient


class Answering(BaseHTTPRequestHandler):
    """Answers every request with an empty 200."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """The hosts that connections were opened to."""
    hosts: list[str] = []
    with ThreadingHTTPServer(("127.0.0.1", 0), Answering) as server:
        server.daemon_threads = True
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()

        def connect(_client: LoopbackClient, host: str, timeout: float) -> HTTPConnection:
            hosts.append(host)
            return HTTPConnection("127.0.0.1", server.server_port, timeout)

        monkeypatch.setattr(LoopbackClient, "_open", connect)
        yield hosts
        server.shutdown()


def test_a_connection_is_used_again_until_its_host_cannot_be_reached(opened: list[str]) -> None:
    client, reachable = LoopbackClient(0, Path()), {"one.example"}
    client.resolves = lambda host: host in reachable
    for _ in range(3):
        assert client.request("GET", "https://one.example/").status == 200
    assert opened == ["one.example"]
    reachable.clear()
    with pytest.raises(ConnectionError):
        client.request("GET", "https://one.example/")
    client.close()


def test_where_no_one_tells_that_each_request_opens_its_own(opened: list[str]) -> None:
    client = LoopbackClient(0, Path())
    for _ in range(2):
        client.request("GET", "https://one.example/")
    assert len(opened) == 2
