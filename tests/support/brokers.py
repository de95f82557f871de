"""Start a real RabbitMQ or Redis for tests: on loopback, in a folder of its own, gone with them."""

import os
import shutil
import signal
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

_RABBIT: Final = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
_SECONDS: Final = 180  # a busy machine needs time for Erlang
_WITH_US: Final = ("setpriv", "--pdeathsig", "KILL")  # however the tests end


class NoBroker(Exception):
    """A broker cannot be started here; the message says why."""


def free_port() -> int:
    with socket.socket() as one:
        one.bind(("127.0.0.1", 0))
        return int(one.getsockname()[1])


class Broker(ABC):
    """A server of this test, which can be killed and started again with what it had on disk."""

    url: str
    port: int
    queue = ""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        folder.mkdir(exist_ok=True)
        self.port = free_port()
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Any:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start it, and wait until it answers."""
        self._begin()
        until = time.monotonic() + _SECONDS
        while not self._answers():
            if any(one.poll() is not None for one in self._processes) or time.monotonic() > until:
                self.kill()
                raise NoBroker(f"it did not start: {self._log.read_text()[-500:]}")
            time.sleep(0.05)

    def kill(self) -> None:
        """End it as a crash does."""
        for one in reversed(self._processes):
            one.send_signal(signal.SIGKILL)
            one.wait(_SECONDS)
        self._processes.clear()

    @abstractmethod
    def purge(self) -> None:
        """Lose all messages that wait."""

    @property
    def _log(self) -> Path:
        return self._folder / "log"

    def _run(self, words: Sequence[object], env: Mapping[str, str] | None = None) -> None:
        with self._log.open("ab") as log:
            process = subprocess.Popen(
                [*_WITH_US, *map(str, words)],
                cwd=self._folder,
                env={"PATH": os.environ["PATH"], "HOME": str(self._folder), **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._processes.append(process)

    @abstractmethod
    def _begin(self) -> None: ...

    @abstractmethod
    def _answers(self) -> bool: ...


class Redis(Broker):
    def __init__(self, folder: Path, *options: object) -> None:
        if not shutil.which("redis-server"):
            raise NoBroker("Redis is not installed (Debian: redis-server)")
        super().__init__(folder)
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self._options = options

    def purge(self) -> None:
        self._ask(b"FLUSHALL\r\n")

    def _begin(self) -> None:
        options = ("--bind", "127.0.0.1", "--port", self.port, "--dir", self._folder)
        self._run(("redis-server", *options, "--appendonly", "yes", *self._options))

    def _answers(self) -> bool:
        try:
            return self._ask(b"PING\r\n").startswith(b"+PONG")
        except OSError:
            return False

    def _ask(self, command: bytes) -> bytes:
        with socket.create_connection(("127.0.0.1", self.port), 5) as line:
            line.sendall(command)
            return line.recv(100)


class RabbitMQ(Broker):
    def __init__(self, folder: Path) -> None:
        if not _RABBIT.exists() or not shutil.which("epmd"):
            raise NoBroker("RabbitMQ is not installed (Debian: rabbitmq-server)")
        super().__init__(folder)
        self.url = f"amqp://guest@127.0.0.1:{self.port}/"
        self.password = "guest"
        self._names = free_port()
        (folder / "plugins").write_text("[].")
        (folder / "rabbitmq.conf").write_text("loopback_users.guest = true\n")

    def purge(self) -> None:
        import amqp

        with amqp.Connection(f"127.0.0.1:{self.port}", "guest", "guest") as line:
            line.channel().queue_purge(self.queue)

    def _begin(self) -> None:
        folder = self._folder
        on_loopback = "-kernel inet_dist_use_interface {127,0,0,1}"
        env = {
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(self._names),
            "RABBITMQ_NODENAME": f"test{self.port}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_MNESIA_BASE": str(folder / "data"),
            "RABBITMQ_LOG_BASE": str(folder / "logs"),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
            "RABBITMQ_PID_FILE": str(folder / "pid"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": on_loopback,
            "RUNNING_UNDER_SYSTEMD": "true",  # the server itself is our child, not a shell
        }
        self._run(("epmd", "-address", "127.0.0.1", "-port", self._names), env)
        self._run((_RABBIT,), env)

    def _answers(self) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", self.port), 5) as line:
                line.sendall(b"AMQP\0\0\x09\x01")
                return bool(line.recv(8))
        except OSError:
            return False
