"""Request pages without a browser or a network."""

import asyncio
from dataclasses import dataclass
from urllib.parse import urlencode

from drengine.web.app import create_app
from drengine.web.site import Site

ADDRESS = "http://localhost:8340"
RUN = "r-0123456789ab"


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    text: str


class Client:
    """A browser of one person, without a network."""

    def __init__(self, site: Site) -> None:
        self.site, self.app, self.cookie = site, create_app(site), ""

    def ask(
        self, path: str, *, form: dict[str, str] | None = None, body: bytes = b"", **headers: str
    ) -> Answer:
        sent = {"host": "localhost:8340", "cookie": f"{self.site.cookie}={self.cookie}"}
        if form is not None:
            sent |= {"origin": ADDRESS, "content-type": "application/x-www-form-urlencoded"}
        sent |= headers
        path, _, query = path.partition("?")
        scope = {
            "type": "http",
            "method": "GET" if form is None else "POST",
            "path": path,
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "headers": [(name.encode(), value.encode()) for name, value in sent.items()],
        }
        sent: list[dict] = []

        async def receive() -> dict:
            return {"type": "http.request", "body": body or urlencode(form or {}).encode()}

        async def send(message: dict) -> None:
            sent.append(message)

        asyncio.run(self.app(scope, receive, send))
        found = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
        return Answer(sent[0]["status"], found, b"".join(m.get("body", b"") for m in sent).decode())

    def sign_in(self, name: str, run: str = "", **rights: bool) -> Answer:
        answer = self.ask(f"/in/{self.site.people.invite(name, run, **rights)}", form={})
        self.cookie = answer.headers["set-cookie"].partition("=")[2].partition(";")[0]
        return answer
