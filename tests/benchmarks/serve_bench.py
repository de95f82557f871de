"""Figures of the pages: how soon a change is shown, and what their readers cost a run.

A process writes a run of 2,000 steps in 200 child runs as an engine does: it folds each record and
commits it durably. It does so alone, and while 50 plain clients read the event stream of the
run's page; both in turn, five times. The median of the pairs counts.

    python tests/benchmarks/serve_bench.py
"""

import asyncio
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cli.conftest import Story
from reporting import Figure, show
from support import launcher

from drengine.common.ids import RunId
from drengine.engine.core.fold import fold, fold_one
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.notes import NOTED
from drengine.engine.state.records import Draft
from drengine.engine.state.records import RecordType as R
from drengine.web.sign_in import SignIns

RUN = RunId("r-0123456789ab")
INSTANCES, STEPS, READERS, PAIRS, MARKS = 200, 10, 50, 5, 10
MEASURED = 4
"""So many steps of each child are written while readers may look on."""
SENT = (R.STEP_BEGUN, R.PROBE_ABSENT, R.GUARDS_HELD, R.INTENT, R.ANSWER_DONE, R.STEP_SUCCEEDED)


def drafts(step: str) -> list[Draft]:
    """Return the records of a step that goes well."""
    now_ms = time.time_ns() // 1_000_000
    body = {"step": step, "attempt": 1}
    return [Draft(kind, "engine", body, now_ms, 0) for kind in SENT]


def write(home: Path) -> None:
    """Write most of the run, wait for a line, and write the rest, measured."""
    names = [f"sqlmi-{number:03}" for number in range(INSTANCES)]
    steps = [f"step-{number}" for number in range(STEPS)]
    common = {"lab": True, "run_class": "drill", "now_ms": time.time_ns() // 1_000_000}
    parent = Story(home, RUN, steps=("groups",), **common)
    begun = [(R.STEP_BEGUN, {"attempt": 1}), (R.GUARDS_HELD, {}), (R.FANOUT_BEGUN, {})]
    begun += [
        (R.CHILD_STARTED, {"name": name, "run": f"{RUN}/{name}", "item": {"name": name}})
        for name in names
    ]
    parent.tell(*((kind, {"step": "groups", **body}) for kind, body in begun))
    store, leases, states = parent.store, {}, {}
    for name in names:
        run = RunId(f"{RUN}/{name}")
        Story(home, run, steps=steps, path=["groups"], **common).store.close()
        leases[run] = store.acquire(run, "bench")
        done = [draft for step in steps[:-MEASURED] for draft in drafts(step)]
        store.append(leases[run], store.head(run), done)
        states[run] = fold(store.read(run))
    print("ready", flush=True)
    sys.stdin.readline()
    used = time.process_time()
    for run, lease in leases.items():
        for draft in (each for step in steps[-MEASURED:] for each in drafts(step)):
            for record in store.append(lease, states[run].head, [draft]):
                states[run] = fold_one(states[run], record)
    print(time.process_time() - used, flush=True)
    store.close()


class Readers:
    """Plain clients of the event stream of one page."""

    def __init__(self, home: Path) -> None:
        self.people = SignIns(home)
        self.seen: dict[str, dict[int, float]] = {}

    async def read(self, port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 24)
        cookie = f"drengine-{port}={self.people.accept(self.people.invite('bench', RUN))}"
        asked = f"GET /runs/{RUN}/changes HTTP/1.1\r\nHost: localhost:{port}\r\nCookie: {cookie}"
        writer.write(f"{asked}\r\n\r\n".encode())
        while line := await reader.readline():
            if b"mark " in line:
                text = line.decode()
                for mark in (f"mark {number}." for number in range(MARKS)):
                    if mark in text and id(writer) not in self.seen.setdefault(mark, {}):
                        self.seen[mark][id(writer)] = time.monotonic()


@contextmanager
def served(home: Path) -> Iterator[int]:
    """Serve a home; give the port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = launcher.real_command("serve", "--port", str(port))
    environment = {**os.environ, "DRENGINE_HOME": str(home)}
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as server:
        assert server.stdout is not None
        server.stdout.readline()
        try:
            yield port
        finally:
            server.terminate()


async def measured(home: Path, *, readers: int) -> tuple[float, float]:
    """Return the writer's processor time, and the longest time until a change was with a reader."""
    command = [sys.executable, __file__, "write", str(home)]
    writer = await asyncio.create_subprocess_exec(*command, stdin=-1, stdout=-1)
    assert writer.stdout is not None
    await writer.stdout.readline()
    if not readers:
        output, _ = await writer.communicate(b"\n")
        return float(output), 0.0
    with served(home) as port:
        clients = Readers(home)
        tasks = [asyncio.create_task(clients.read(port)) for _ in range(readers)]
        await asyncio.sleep(3)  # they have the page
        output, _ = await writer.communicate(b"\n")
        longest = await slowest(home, clients)
        for task in tasks:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
    return float(output), longest


async def slowest(home: Path, clients: Readers) -> float:
    """Note something now and then; return the longest time until every reader had it."""
    longest = 0.0
    for number in range(MARKS):
        await asyncio.sleep(1)
        text, now_ms = f"mark {number}.", time.time_ns() // 1_000_000
        with SqliteStore(home) as store:
            lease, head = store.acquire(RUN, "bench"), store.head(RUN)
            note = Draft(R.NOTE, "operator:bench", {"why": text, NOTED: now_ms}, now_ms, 0)
            sent = time.monotonic()
            store.append(lease, head, [note])
            store.release(lease)
        while len(clients.seen.get(text, ())) < READERS:
            await asyncio.sleep(0.01)
            if time.monotonic() - sent > 60:
                return 60.0
        longest = max(longest, max(clients.seen[text].values()) - sent)
    return longest


def measure() -> list[Figure]:
    shares, longest = [], 0.0
    for _ in range(PAIRS):
        with tempfile.TemporaryDirectory() as place:
            alone, _ = asyncio.run(measured(Path(place) / "alone", readers=0))
            read, seconds = asyncio.run(measured(Path(place) / "read", readers=READERS))
            shares.append(100 * (read / alone - 1))
            longest = max(longest, seconds)
    return [
        Figure("a change is with 50 readers, at the latest", longest, "s", at_most=1.0),
        Figure("50 readers cost the run's process", statistics.median(shares), "%", at_most=5.0),
    ]


if __name__ == "__main__":
    if sys.argv[1:2] == ["write"]:
        write(Path(sys.argv[2]))
    else:
        show("Pages", measure())
