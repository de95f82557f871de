"""Run drengine's commands as a user does, each in a process of its own, and measure them."""

import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from support import launcher

ROOT = Path(__file__).resolve().parents[3]
TAIL = 15


@dataclass(slots=True)
class Usage:
    """What all processes of the engine needed.

    Attributes:
        cpu_seconds: of all together.
        peaks_mb: command -> the most memory that a process of it had.
    """

    cpu_seconds: float = 0.0
    peaks_mb: dict[str, int] = field(default_factory=dict)

    @property
    def peak_mb(self) -> int:
        """The most memory that a process had which drove the run."""
        return max(self.peaks_mb.get(name, 0) for name in ("run", "resume"))


class Process:
    """One `drengine …` in the lab's environment."""

    def __init__(self, *arguments: str, env: Mapping[str, str], log: Path, usage: Usage) -> None:
        self.name = arguments[0]
        self._log = log
        self._usage = usage
        with log.open("ab") as stream:
            self._process = subprocess.Popen(
                launcher.real_command(*arguments),
                env={**env, "PYTHONPATH": str(ROOT)},
                stdin=subprocess.DEVNULL,
                stdout=stream,
                stderr=stream,
                start_new_session=True,
            )

    def code(self) -> int | None:
        """Return the exit code, None while it runs."""
        if self._process.returncode is not None:
            return self._process.returncode
        # Not the resource usage: that also counts what the parent had when it started this one.
        self._note_peak()
        pid, status, used = os.wait4(self._process.pid, os.WNOHANG)
        if not pid:
            return None
        self._process.returncode = os.waitstatus_to_exitcode(status)
        self._usage.cpu_seconds += used.ru_utime + used.ru_stime
        return self._process.returncode

    def kill(self) -> None:
        """End it as `kill -9` does."""
        if self.code() is None:
            self._process.kill()
            while self.code() is None:
                pass

    def last_words(self) -> str:
        """Return the end of what it printed."""
        return "\n".join(self._log.read_text(errors="replace").splitlines()[-TAIL:])

    def _note_peak(self) -> None:
        try:
            status = Path(f"/proc/{self._process.pid}/status").read_text()
        except OSError:
            return
        if found := re.search(r"VmHWM:\s+(\d+) kB", status):
            peak = int(found[1]) // 1024
            peaks = self._usage.peaks_mb
            peaks[self.name] = max(peaks.get(self.name, 0), peak)
