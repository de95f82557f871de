"""Runs a lab: `python -m drengine.lab.serve --home HOME [--port PORT]`.

It writes `server.json` when it listens (so that people can sign in) and again when the
estate is complete. It ends at SIGTERM; killed in any other way it loses nothing that it
answered for.

All of its code is loaded at the start: a lab continues while drengine is installed again.
"""

import argparse
import json
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from drengine.lab import console, estate, spec
from drengine.lab.arm import policies
from drengine.lab.client import LoopbackClient
from drengine.lab.clock import LabHomeClock
from drengine.lab.dispatch import Dispatcher
from drengine.lab.faults import FaultBook
from drengine.lab.home import LabHome
from drengine.lab.hsm.domain import EXCHANGE_BITS
from drengine.lab.jobs import JobRunner
from drengine.lab.keypool import KeyPool
from drengine.lab.rough import with_delays
from drengine.lab.routes import JOBS, ROUTES
from drengine.lab.server import LabServer
from drengine.lab.service import Lab
from drengine.lab.settings import load_settings
from drengine.lab.store import Store
from drengine.lab.tls import TrustAnchor


def open_lab(home: LabHome) -> Lab:
    """Return the lab of a home, without serving it."""
    clock = LabHomeClock(home.clock)
    store = Store(home.database, clock.now_ms)
    return Lab(
        home=home.root,
        store=store,
        clock=clock,
        settings=with_delays(load_settings(home.settings)),
        https=LoopbackClient(0, home.ca),
        tls=TrustAnchor(home.root),
        keys=KeyPool(),
        faults=FaultBook(store),
        tenant=home.identity().tenant,
    )


def listen(lab: Lab, home: LabHome, port: int) -> LabServer:
    """Return a server on `port`; if that is 0, on the previous port or else on any free one."""
    dispatcher = Dispatcher(lab, ROUTES)
    lab.https.resolves = dispatcher.resolves
    if port:
        return LabServer(dispatcher, lab.tls, port)
    for candidate in (int(home.server_document().get("port", 0)), 0):
        with suppress(OSError):
            return LabServer(dispatcher, lab.tls, candidate)
    raise OSError("no port is free")


def serve(
    home: LabHome,
    port: int,
    notify: Callable[[str], None],
    *,
    with_console: bool = False,
    until_closed: int | None = None,
) -> int:
    """Serve the lab until a signal stops it; return the exit code.

    `notify` is called with `listening`, then with `ready`. `until_closed` is the read end of a
    pipe: the server also stops when the other end is closed.

    The estate is built first if it isn't complete. The exit code is 7 if another server already
    runs this lab, else 0.
    """
    lock = home.lock()
    if lock is None:
        sys.stderr.write(f"another server runs the lab in {home.root}\n")
        return 7
    lab = open_lab(home)
    estate_spec = _read_estate_spec(home)
    server = listen(lab, home, port)
    lab.https.port = server.port
    estate.register(lab, estate_spec)
    threading.Thread(target=server.serve_forever, name="accept", daemon=True).start()
    server_document: dict[str, object] = {"pid": os.getpid(), "port": server.port, "ready": False}
    if with_console:
        server_document["console"] = f"http://127.0.0.1:{console.start(lab)}/"
    home.write_server(server_document)
    notify("listening")
    if not estate.is_built(lab):
        estate.build(lab, estate_spec)
    policies.tag_estate(lab)
    # not earlier: Resource Graph shows the estate from the start
    lab.store.history_ms = int(lab.settings.graph_lag * 1000)
    runner = JobRunner(lab, JOBS)
    runner.start()
    home.write_server({**server_document, "ready": True})
    notify("ready")
    lab.keys.fill_in_background(EXCHANGE_BITS)
    _wait_for_signal(until_closed)
    server.close()
    runner.stop()
    lab.https.close()
    lab.keys.close()
    return 0


def _read_estate_spec(home: LabHome) -> spec.EstateSpec:
    if not home.estate.exists():
        return spec.EstateSpec()
    return spec.from_document(json.loads(home.estate.read_bytes()))


def _wait_for_signal(until_closed: int | None) -> None:
    """Block until SIGTERM or SIGINT, or until the pipe `until_closed` loses its writer."""
    done = threading.Event()

    def read(pipe: int) -> None:
        os.read(pipe, 1)
        done.set()

    if until_closed is not None:
        threading.Thread(target=read, args=(until_closed,), daemon=True).start()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: done.set())
    done.wait()


def main() -> int:
    """Read the command line and serve."""
    parser = argparse.ArgumentParser(prog="python -m drengine.lab.serve", description=__doc__)
    parser.add_argument("--home", type=Path, required=True)
    parser.add_argument("--port", type=int, default=0)
    parser.add_argument("--console", action="store_true", help="serve a page about the lab")
    parser.add_argument("--detach", type=int, metavar="FD", help="report the start to FD")
    parser.add_argument("--until-closed", type=int, metavar="FD", help="end when FD is closed")
    options = parser.parse_args()
    os.umask(0o077)
    notify = _detach(options.detach) if options.detach is not None else _print_state
    home = LabHome(options.home.resolve())
    return serve(
        home, options.port, notify, with_console=options.console, until_closed=options.until_closed
    )


def _print_state(state: str) -> None:
    sys.stderr.write(f"{state}\n")


def _detach(descriptor: int) -> Callable[[str], None]:
    """Fork and let the parent exit; return a function that reports states to a pipe.

    The pipe is closed after `ready`, or when this process exits.
    """
    if os.fork():
        os._exit(0)

    def notify(state: str) -> None:
        os.write(descriptor, f"{state}\n".encode())
        if state == "ready":
            os.close(descriptor)

    return notify


if __name__ == "__main__":
    code = main()
    sys.stderr.flush()
    # Threads that still generate keys or handle requests must not keep a stopped lab alive.
    os._exit(code)
