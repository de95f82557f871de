"""A lab, a database, a broker and workers in processes of their own, which tests kill and freeze."""

import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import psycopg
from support import launcher
from support.brokers import Broker

from drengine.common.canonical_json import canonical
from drengine.common.ids import RunId
from drengine.drills.people import PlayedPeople
from drengine.engine.journal.postgres import PostgresStore
from drengine.engine.state.records import Head
from drengine.engine.state.run import RunStatus
from drengine.host.home import Home
from drengine.lab import commands
from drengine.runbook.planning.plan_file import read_plan
from drengine.runbook.types.plan import Plan
from drengine.runs.status.view import RunFollower

ROOT: Final = Path(__file__).resolve().parents[3]
RUNBOOK: Final = Path(__file__).with_name("new-hsm.yaml")
_OVER: Final = [str(each) for each in RunStatus if each.is_over]


class Worker:
    """A `drengine fleet worker` with all its processes."""

    def __init__(
        self, program: list[str], name: str, env: Mapping[str, str], folder: Path, *options: str
    ) -> None:
        self.name = name
        self.log = folder / f"{name}.log"
        with self.log.open("ab") as stream:
            self.process = launcher.Command(
                [
                    *("setpriv", "--pdeathsig", "KILL", *program),
                    *("fleet", "worker", "--name", name, "--runs", "2", *options),
                ],
                env={**env, "PYTHONPATH": os.environ.get("PYTHONPATH", "") + f":{ROOT}"},
                stdin=subprocess.DEVNULL,
                stdout=stream,
                stderr=stream,
                start_new_session=True,
            )

    def send(self, number: signal.Signals) -> None:
        """Send a signal to all its processes at once, as the loss of a host does."""
        with suppress(ProcessLookupError, FileNotFoundError):
            os.killpg(self.process.own_pid, number)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.process.wait()

    def end(self) -> int:
        """Ask it to end, and return its exit code."""
        self.process.terminate()
        return self.process.wait(60)


class Stage:
    """A lab whose journals are in a database, with workers."""

    def __init__(self, home: Path, folder: Path, url: str, broker: Broker) -> None:
        self.home = home
        self.folder = folder
        self.broker = broker
        self.schema = broker.queue = Home(home / "drengine", home).schema()
        self.env = {
            **commands.env(home),
            "DRENGINE_AUTH": "environment",
            "DRENGINE_DATABASE": url,
            "DRENGINE_BROKER": broker.url,
            "DRENGINE_BROKER_PASSWORD": "env:BROKER_PASSWORD",
            "BROKER_PASSWORD": "guest",
        }
        if not broker.url.startswith("amqp"):
            del self.env["DRENGINE_BROKER_PASSWORD"]
        self.store = PostgresStore(url, folder / "home", self.schema)
        self.lab = commands.status(home)
        self.worker_program = launcher.command()
        self.workers: list[Worker] = []
        self._followers: dict[RunId, RunFollower] = {}
        self._answered: dict[RunId, Head] = {}
        self.people = PlayedPeople(self.store, self.lab, self.env, folder)

    def do(self, *words: object, code: int | None = 0) -> str:
        """Run a command to its end."""
        done = subprocess.run(
            launcher.command(*words),
            env={**self.env, "PYTHONPATH": os.environ.get("PYTHONPATH", "") + f":{ROOT}"},
            capture_output=True,
            text=True,
            check=False,
            timeout=900,
        )
        assert code in (None, done.returncode), done.stdout + done.stderr
        return done.stdout if code == 0 or "json" in words else done.stdout + done.stderr

    def begin(self, *words: object) -> subprocess.Popen[bytes]:
        """Start a command."""
        return launcher.Command(
            launcher.command(*words),
            env={**self.env, "PYTHONPATH": os.environ.get("PYTHONPATH", "") + f":{ROOT}"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def plans(self, count: int, runbook: Path = RUNBOOK, **inputs: Any) -> list[Path]:
        """Return plans that differ in the HSM that they create."""
        first = self.folder / "plan.json"
        given = {"target_hsm": "new-hsm-0", "resource_group": self.lab["resource_group"]}
        given |= {"location": "northeurope", **inputs}
        pairs = [word for name, value in given.items() for word in ("--input", f"{name}={value}")]
        self.do("plan", runbook, "--class", "drill", *pairs, "--out", first)
        plan = read_plan(first.read_bytes())
        return [self._with_target(plan, f"new-hsm-{number}") for number in range(count)]

    def _with_target(self, plan: Plan, name: str) -> Path:
        root = replace(plan.root, inputs={**plan.root.inputs, "target_hsm": name})
        file = self.folder / f"{name}.json"
        file.write_bytes(canonical(replace(plan, root=root).to_json()))
        return file

    def start(self, name: str, *options: str) -> Worker:
        worker = Worker(self.worker_program, name, self.env, self.folder, *options)
        self.workers.append(worker)
        return worker

    def answer_all(self) -> None:
        """Approve and deliver what the runs ask for that wait."""
        for row in self.store.runs():
            if row.status == "waiting" and "/" not in row.run and row.wake_at_ms is None:
                follower = self._followers.setdefault(row.run, RunFollower(self.store, row.run))
                if self._answered.get(row.run) != row.head:
                    follower.advance()
                    self._answered[row.run] = row.head
                self.people.answer(follower.view)

    def status(self, run: str) -> str:
        return next(row.status for row in self.store.runs() if row.run == run)

    def end_sessions(self) -> None:
        """Let the sessions of all processes run out now, instead of in half a minute."""
        with psycopg.connect(self.env["DRENGINE_DATABASE"]) as db:
            db.execute(f"UPDATE {self.schema}.sessions SET ends = now()".encode())  # noqa: S608

    def open_runs(self) -> list[RunId]:
        return [row.run for row in self.store.runs() if row.status not in _OVER]

    def until(self, comes: Callable[[], object], seconds: float = 100) -> None:
        """Wait until something is true."""
        ends = time.monotonic() + seconds
        while not comes():
            assert time.monotonic() < ends, self.last_words()
            time.sleep(0.1)

    def until_over(self, seconds: float) -> float:
        """Play the people until every run has ended; return how long it took."""
        began = time.monotonic()
        while left := self.open_runs():
            assert time.monotonic() < began + seconds, f"not ended: {left}\n{self.last_words()}"
            self.answer_all()
            time.sleep(0.3)
        return time.monotonic() - began

    def effects(self, kind: str) -> Counter[str]:
        """Count how often each HSM had an effect, by the lab's log of calls."""
        found: Counter[str] = Counter()
        for call in self.calls():
            name, _, service = str(call["host"]).partition(".")
            if call["effect"] == kind:
                is_hsm = service.startswith("managedhsm.")
                way = str(call["target"]).split("/")
                found[name if is_hsm else way[0 if kind.startswith("sql.") else -1]] += 1
        return found

    def calls(self) -> Iterator[Mapping[str, Any]]:
        """Yield the lab's log of calls, however long it is."""
        last = 0
        while rows := commands.log(self.home, after=last):
            last = rows[-1]["seq"]
            yield from rows

    def last_words(self) -> str:
        return "\n".join(
            f"== {each.name}\n" + "\n".join(each.log.read_text().splitlines()[-12:])
            for each in self.workers
        )

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
        self.people.close()
        self.store.close()


@contextmanager
def stage(home: Path, folder: Path, url: str, broker: Broker) -> Iterator[Stage]:
    """Give a stage, and end all that it started."""
    made = Stage(home, folder, url, broker)
    try:
        yield made
    finally:
        made.close()
