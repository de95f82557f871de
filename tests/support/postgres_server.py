"""Start a real PostgreSQL for tests: in a folder of its own, on a Unix socket, gone with them.

Use the fixture `postgres` (see tests/conftest.py), or `running` in a benchmark.
"""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_INSTALLED: Final = Path("/usr/lib/postgresql")
_SETTINGS: Final = {
    "listen_addresses": "",
    "max_connections": "200",
    "shared_buffers": "64MB",
    "log_min_messages": "fatal",
}
_SECONDS: Final = 60
_MEMORY: Final = "/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp"


class NoPostgres(Exception):
    """PostgreSQL cannot be started here; the message says why."""


def _programs() -> Path:
    if found := sorted(_INSTALLED.glob("*/bin/postgres"), key=lambda path: int(path.parts[-3])):
        return found[-1].parent
    if found_in_path := shutil.which("postgres"):
        return Path(found_in_path).parent
    raise NoPostgres("PostgreSQL is not installed (Debian: postgresql)")


class PostgresServer:
    """A running server, or one that a test has stopped.

    Attributes:
        url: of its database, without a password: only this machine reaches the socket.
    """

    def __init__(self, folder: Path) -> None:
        self._programs = _programs()
        self._folder = folder
        self._data = folder / "data"
        # The server refuses to run as root. It ends with this process, however that ends.
        self._as_user = ["setpriv", "--pdeathsig", "TERM"]
        if os.geteuid() == 0:
            self._as_user += ["--reuid", "postgres", "--regid", "postgres", "--clear-groups"]
            shutil.chown(folder, "postgres")
        made = subprocess.run(
            [
                *(*self._as_user, self._programs / "initdb", "-D", self._data, "-U", "postgres"),
                *("--auth=trust", "--no-sync", "--encoding=UTF8", "--locale=C"),
            ],
            cwd=folder,
            capture_output=True,
            text=True,
            check=False,
            timeout=_SECONDS,
        )
        if made.returncode:
            raise NoPostgres(f"initdb ended with {made.returncode}: {made.stderr.strip()[-300:]}")
        self.url = f"postgresql://postgres@/postgres?host={folder}"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it and wait until it answers."""
        options = ["-D", self._data, "-k", self._folder]
        options += [f"--{name}={value}" for name, value in _SETTINGS.items()]
        log = self._folder / "log"
        with log.open("ab") as stream:
            self._process = subprocess.Popen(
                [*self._as_user, self._programs / "postgres", *options],
                cwd=self._folder,
                stdout=stream,
                stderr=stream,
            )
        until = time.monotonic() + _SECONDS
        asks = [self._programs / "pg_isready", "-q", "-h", self._folder]
        while subprocess.run(asks, check=False, timeout=_SECONDS).returncode:
            if self._process.poll() is not None or time.monotonic() > until:
                raise NoPostgres(f"the server did not start: {log.read_text()[-300:]}")
            time.sleep(0.02)

    def stop(self, how: signal.Signals = signal.SIGQUIT) -> None:
        """End it at once, as a crash does; what was committed stays."""
        if self._process is not None:
            self._process.send_signal(how)
            self._process.wait(_SECONDS)
            self._process = None


@contextmanager
def running(folder: str = _MEMORY) -> Iterator[PostgresServer]:
    """Run a server during the block.

    Parameters:
        folder: where its files are; in memory, commits are quick and still outlive a crash of it.

    Raises:
        NoPostgres: it is not installed, or does not start.
    """
    # A socket's path has at most 107 characters, so pytest's folders are too deep.
    with tempfile.TemporaryDirectory(prefix="pg-", dir=folder, ignore_cleanup_errors=True) as name:
        server = PostgresServer(Path(name))
        try:
            server.start()
            yield server
        finally:
            server.stop()
