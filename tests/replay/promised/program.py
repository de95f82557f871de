"""The drengine of one commit, called by its command line only."""

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from replay.promised.shapes import Shape, merged, shape_of
from support import launcher
from support.launcher.shortcuts import CHEAP_ROUNDS

ROOT = Path(__file__).resolve().parents[3]
_WORKER = Path(__file__).with_name("worker.py")
_BEGIN_SECONDS = 30


def _worker_command(root: Path) -> list[str]:
    """Return the command line of a worker; only this checkout's code can be a fork."""
    if root == ROOT:
        return launcher.module_command("replay.promised.worker", root, CHEAP_ROUNDS)
    return [sys.executable, "-P", str(_WORKER), str(root), str(CHEAP_ROUNDS)]


class Program:
    """A process that carries out commands of the drengine in `root`, and notes their JSON.

    Parameters:
        root: a checkout, or what `git archive` wrote of one.
        folder: where its log goes.
        environment: the process's own, whole but for the search path.
        beside: another process of the same story, whose notes are continued.
    """

    def __init__(
        self,
        root: Path,
        folder: Path,
        environment: Mapping[str, str],
        beside: Program | None = None,
    ) -> None:
        self.documents: dict[str, Shape] = beside.documents if beside else {}
        self.called: set[str] = beside.called if beside else set()
        self.root, self.environment = root, environment
        self._holds = False
        self._log = Path(tempfile.mkstemp(prefix="said-", suffix=".log", dir=folder)[1])
        self._out = self._log.with_suffix(".out")
        path = os.pathsep.join((str(root), str(launcher.GUARD)))
        more = {name: os.environ[name] for name in ("DRENGINE_LEAK_LOG",) if name in os.environ}
        with self._log.open("wb") as log:
            self._process = launcher.Command(
                _worker_command(root),
                env={**environment, **more, "PYTHONPATH": path, "COLUMNS": "100"},
                cwd=folder,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        file = Path(self.ask("file")).resolve()
        assert file.is_relative_to(root.resolve()), f"{file} runs, and not the one of {root}"

    def ask(self, what: str) -> Any:
        """Return one of the worker's lists."""
        return self._answer({"ask": what})

    def _answer(self, request: Mapping[str, Any]) -> Any:
        self._send(request)
        return self._received()

    def _send(self, request: Mapping[str, Any]) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(request) + "\n")
        self._process.stdin.flush()

    def _received(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        assert line, f"drengine ended: {self._log.read_text()[-3000:]}"
        return json.loads(line)

    def call(self, *words: object, env: Mapping[str, str] | None = None) -> tuple[str, int]:
        """Carry out a command; return its standard output and its exit code."""
        arguments = [str(word) for word in words]
        asked = {"arguments": arguments, "out": str(self._out), "environment": dict(env or {})}
        self.called.add(" ".join(arguments))
        code = int(self._answer(asked))
        return self._out.read_text(encoding="utf-8"), code

    def run(self, *words: object, code: int = 0, env: Mapping[str, str] | None = None) -> str:
        """Carry out a command that must end with `code`; return its standard output."""
        before = self._log.stat().st_size
        said, found = self.call(*words, env=env)
        errors = self._log.read_bytes()[before:].decode(errors="replace")
        assert found == code, f"drengine {words} ended with {found}: {said}{errors}"
        return said

    def json(self, *words: object, code: int = 0, env: Mapping[str, str] | None = None) -> Any:
        """Carry out a command with `-o json`, note the shape of its result and return it."""
        return self._noted(self.run(*words, "-o", "json", code=code, env=env))

    def result(self, *words: object) -> tuple[Any, int]:
        """Return the JSON and the exit code of a command that may end in several ways."""
        said, code = self.call(*words, "-o", "json")
        return self._noted(said), code

    def _noted(self, said: str) -> Any:
        document = json.loads(said)
        schema = document["schema"]
        self.documents[schema] = merged(self.documents.get(schema, {}), shape_of(document))
        return document

    def start(self, *words: object, env: Mapping[str, str] | None = None) -> None:
        """Start a command with `-o json`, and don't wait for it."""
        arguments = [*(str(word) for word in words), "-o", "json"]
        self._out.write_text("")
        self.called.add(" ".join(arguments))
        self._send({"arguments": arguments, "out": str(self._out), "environment": dict(env or {})})
        self._holds = True

    def has_ended(self, within_seconds: float) -> bool:
        """Return whether the started command ends within this time."""
        readable, _, _ = select.select([self._process.stdout], [], [], within_seconds)
        return bool(readable)

    def interrupt(self) -> None:
        """Press Ctrl-C."""
        self._process.send_signal(signal.SIGINT)

    def final_result(self) -> tuple[Any, int]:
        """Wait for the started command, and return its JSON and its exit code."""
        code = self.end()
        return self._noted(self._out.read_text(encoding="utf-8")), code

    def begin(self, *words: object) -> Any:
        """Begin a command that stays, and return the JSON that it prints at once."""
        self.start(*words)
        until = time.monotonic() + _BEGIN_SECONDS
        while time.monotonic() < until:
            with suppress(ValueError):
                return self._noted(self._out.read_text(encoding="utf-8"))
            time.sleep(0.02)
        raise AssertionError(f"drengine {words}: {self._log.read_text()[-3000:]}")

    def end(self) -> int:
        """Wait for the started command, and return its exit code."""
        code = int(self._received())
        self._holds = False
        return code

    def close(self) -> None:
        """End the process."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        if self._holds:
            self._process.terminate()
        try:
            self._process.wait(20)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process.stdout.close()
