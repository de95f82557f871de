"""`make fleet-outages`: a call outlives its webhook's outage, and an incident the broker's."""

import argparse
import base64
import json
import os
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import NamedTuple

from support.postgres_server import running

from campaigns.faults.stage import SMALL
from campaigns.fleet.estate import BROKERS
from campaigns.fleet.stage import RUNBOOK, Stage, stage
from drengine.lab import commands


class Attempt(NamedTuple):
    at: float
    id: str
    type: str
    accepted: bool


class Receiver(HTTPServer):
    """A webhook that responds with 503 until `is_up` is set; it also counts heartbeats."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.is_up, self.beats = False, 0
        self.attempts: list[Attempt] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body, accepted = self.rfile.read(int(self.headers["Content-Length"] or 0)), True
        if self.path == "/beat":
            self.server.beats += 1
        else:
            accepted, message = self.server.is_up, self.headers["webhook-id"]
            attempt = Attempt(time.monotonic(), message, json.loads(body)["type"], accepted)
            self.server.attempts.append(attempt)
        self.send_response(204 if accepted else 503)
        self.end_headers()

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, *_: object) -> None:
        pass


def _submit(fleet: Stage, hook: Receiver) -> str:
    plan, notify = fleet.folder / "plan.json", fleet.folder / "oncall.yaml"
    fleet.env["HOOK_SECRET"] = f"whsec_{base64.b64encode(os.urandom(32)).decode()}"
    notify.write_text(f"- webhook: {hook.url}/hook\n  secret: env:HOOK_SECRET\n")
    group = fleet.lab["resource_group"]
    inputs = "target_hsm=new-hsm", f"resource_group={group}", "location=northeurope"
    fleet.do("plan", RUNBOOK, "--class=incident", "--out", plan, *(f"--input={i}" for i in inputs))
    printed = fleet.do("fleet", "submit", plan, "--no-copy", "--notify", notify, "-o", "json")
    return str(json.loads(printed)["runs"][0])


def _webhook_outage(fleet: Stage, hook: Receiver, run: str, minutes: float) -> bool:
    first = fleet.start("first")
    fleet.until(lambda: hook.attempts and fleet.status(run) == "waiting", 300)
    first.kill()
    print(f"The notifying worker is killed; the webhook is down for {minutes:g} min.", flush=True)
    fleet.start("second", "--heartbeat", f"{hook.url}/beat")
    time.sleep(minutes * 60)
    print(fleet.do("fleet", "status"), flush=True)
    hook.is_up, back = True, time.monotonic()

    def calls() -> list[Attempt]:
        return [each for each in hook.attempts if each.type.endswith(".needed")]

    fleet.until(lambda: any(each.accepted for each in calls()), 600)
    time.sleep(10)  # for a duplicate
    arrived, ids = [each for each in calls() if each.accepted], {each.id for each in calls()}
    seconds = arrived[0].at - back
    print(f"The call arrived {seconds:.0f} s after the webhook's return (limit: 120 s).")
    print(f"Attempts: {len(calls())}; accepted: {len(arrived)}; message ids: {sorted(ids)}")
    print(f"Heartbeats: {hook.beats}", flush=True)
    return seconds <= 120 and len(ids) == 1


def _broker_outage(fleet: Stage, run: str) -> bool:
    fleet.broker.kill()
    fleet.do("approve", run, "agree", "--yes", "--as", "Ada", "--role", "security-officer")
    approved = time.monotonic()
    fleet.until(lambda: fleet.effects("hsm.create"), 300)
    seconds = time.monotonic() - approved
    print(f"Broker stopped: the HSM was requested {seconds:.0f} s after approval (limit: 60 s).")
    code = fleet.workers[-1].end()
    print(f"The worker ended with exit code {code}.\n{fleet.last_words()}")
    return seconds <= 60 and code == 0 and fleet.effects("hsm.create") == {"new-hsm": 1}


def main() -> int:
    """Play both outages; return 0 if both limits were met."""
    parser = argparse.ArgumentParser(prog="python -m campaigns.fleet.outages", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20, help="of the webhook's outage")
    parser.add_argument("--broker", choices=BROKERS, default="rabbitmq")
    options = parser.parse_args()
    with ExitStack() as ends:
        folder = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="fleet-")))
        commands.up(folder / "lab", estate=SMALL, speed=1.0, ends_with_caller=True)
        ends.callback(commands.down, folder / "lab")
        url = ends.enter_context(running(tempfile.gettempdir())).url
        broker = ends.enter_context(BROKERS[options.broker](folder / "broker"))
        fleet = ends.enter_context(stage(folder / "lab", folder, url, broker))
        hook = ends.enter_context(Receiver())
        run = _submit(fleet, hook)
        met = [_webhook_outage(fleet, hook, run, options.minutes), _broker_outage(fleet, run)]
    print("Both limits were met." if all(met) else "FAILED")
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
