"""Start drengine for tests and campaigns, as a fork of a process that has already imported it.

Importing drengine and Azure's libraries takes seconds; a fork takes milliseconds.

- `command` returns a command line for `subprocess.run`, `lab exec` or a shell. It starts a small
  client, which stands in for the fork. Use `Command` instead of `subprocess.Popen` for it.
- `search_path` returns a PATH in which `drengine` is such a command.
- `Launcher.spawn` calls any function in a fork, and returns the fork's own process id.
- `real_command` starts a new interpreter. Use it to measure time or memory, and for a test that
  depends on one of the differences below.

Both kinds have the network guard. A fork differs from a new interpreter in these ways:

- Everything is imported already, so a missing import or an import cycle doesn't show.
- All forks of a launcher have one hash seed, and so the same order of sets.
- Key files have few rounds, labs share RSA keys, and a daily check's PDF is a placeholder; see
  `shortcuts.py`.
- It doesn't get the client's user, resource limits, tracer, controlling terminal or Python options,
  and always writes UTF-8.
- It has its own process group. Killing the client's group kills the fork, but not its children.
"""

import atexit
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from support.launcher import client

TESTS = Path(__file__).resolve().parents[2]
PRODUCT = TESTS.parent
GUARD = TESTS / "support" / "network_guard"
LEAK_LOG = "DRENGINE_LEAK_LOG"
_END_SECONDS = 30


class Launcher:
    """One fork server. Its forks end with it, and it ends with the process that started it.

    Parameters:
        product: the folder from which it imports drengine, which may be an older version.
    """

    def __init__(self, product: Path = PRODUCT) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="launcher-"))
        self._owner = os.getpid()
        self._running: dict[int, client.Fork] = {}
        self._exit_codes: dict[int, int] = {}
        self._write_program()
        # Almost no variables: what a library reads while it is imported is the same in all forks.
        environment = {
            "HOME": str(self.folder),
            "LANG": "C.UTF-8",
            "PYTHONPATH": os.pathsep.join(map(str, (GUARD, product, TESTS))),
            LEAK_LOG: os.environ.get(LEAK_LOG, str(self.folder / "leaks")),
        }
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(self.folder / client.SOCKET))
            listener.listen(socket.SOMAXCONN)
            self._server = subprocess.Popen(
                [sys.executable, "-P", "-m", "support.launcher.server", str(listener.fileno())],
                env=environment,
                cwd=self.folder,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                start_new_session=True,
            )
        # A test's own time limits must not have to allow for the imports.
        self.wait(self.spawn(os.sched_yield, Path(os.devnull)))

    def _write_program(self) -> None:
        program = self.folder / "bin" / "drengine"
        program.parent.mkdir()
        line = shlex.join(client.command_line(str(self.folder), "drengine"))
        program.write_text(f'#!/bin/sh\nexec {line} "$@"\n')
        program.chmod(0o755)

    def spawn(
        self,
        function: Callable[..., int | None],
        log: Path,
        environment: Mapping[str, str] | None = None,
        /,
        **arguments: Any,
    ) -> int:
        """Call a module's function in a fork, in a new session, and return the process id.

        Its output is appended to `log`, and SIGUSR1 writes its stacks there. The arguments must be
        plain values.
        """
        request = {
            "module": function.__module__,
            "function": function.__name__,
            "arguments": arguments,
            "environment": dict(os.environ if environment is None else environment),
            "ignored_signals": [],
        }
        with Path(os.devnull).open("rb") as nothing, log.open("ab") as output:
            descriptors = {0: nothing.fileno(), 1: output.fileno(), 2: output.fileno()}
            fork = client.Fork(str(self.folder))
            fork.begin(request, descriptors)
        self._running[fork.pid] = fork
        return fork.pid

    def poll(self, pid: int) -> int | None:
        """Return a fork's exit code, which is negative for a signal; None while it runs."""
        fork = self._running.get(pid)
        if fork and not select.select([fork.connection], [], [], 0)[0]:
            return None
        return self.wait(pid)

    def wait(self, pid: int) -> int:
        """Wait until a fork has ended, and return its exit code."""
        if pid in self._running:
            self._exit_codes[pid] = self._running.pop(pid).wait()
        return self._exit_codes[pid]

    def kill(self, pid: int) -> None:
        """Kill a fork if it is still running, and wait for it."""
        if self.poll(pid) is None:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            self.wait(pid)

    def close(self) -> None:
        """End the server and its forks."""
        if os.getpid() != self._owner:
            return
        while self._running:
            self._running.popitem()[1].close()
        self._server.terminate()
        self._server.communicate(timeout=_END_SECONDS)
        shutil.rmtree(self.folder, ignore_errors=True)


class Command(subprocess.Popen):
    """`subprocess.Popen` for a command line of the launcher, or for any other."""

    @property
    def own_pid(self) -> int:
        """The id of the process that does the work: the fork's, as soon as there is one."""
        name = Path(f"/proc/{self.pid}/comm").read_text().strip()
        if name.startswith(client.NAME_PREFIX):
            return int(name.removeprefix(client.NAME_PREFIX))
        return self.pid

    def send_signal(self, sig: int) -> None:
        """Signal the fork itself, so that SIGSTOP works, and `wait` outlasts its file locks."""
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.own_pid, sig)


_shared: list[Launcher] = []
_starting = threading.Lock()


def shared() -> Launcher:
    """Return this process's launcher, which is started at its first use."""
    with _starting:
        if not _shared:
            _shared.append(Launcher())
            atexit.register(close_shared)
        return _shared[0]


def close_shared() -> None:
    """End this process's launcher, if it has one."""
    while _shared:
        _shared.pop().close()


def module_command(module: str, *arguments: object) -> list[str]:
    """Return a command line that works like `python -m MODULE ARGUMENTS`."""
    return client.command_line(str(shared().folder), module, *map(str, arguments))


def command(*words: object) -> list[str]:
    """Return a command line that works like `python -m drengine WORDS`."""
    return module_command("drengine", *words)


def code_command(code: str, *arguments: object) -> list[str]:
    """Return a command line that works like `python -c CODE ARGUMENTS`."""
    return module_command("-c", code, *arguments)


def search_path(rest: str = os.defpath) -> str:
    """Return a PATH with `drengine`, then the programs of this environment, then `rest`."""
    folders = (shared().folder / "bin", Path(sys.executable).parent, rest)
    return os.pathsep.join(map(str, folders))


def real_command(*words: object) -> list[str]:
    """Return the command line that runs `drengine WORDS` in a new interpreter."""
    return [sys.executable, "-P", "-m", "drengine", *map(str, words)]
