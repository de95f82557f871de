"""Run one command of drengine in a fork of the launcher.

The command is unchanged, except that it pauses less between polls and retries, records its
warnings, and reports when its run only waits. This module also runs beside older versions of
drengine, so it must not import the rest of the campaign.
"""

import asyncio
import fcntl
import importlib
import inspect
import json
import os
import sys
import termios
from functools import partialmethod
from pathlib import Path
from typing import Any

from drengine.azure.pipeline import ReadRetryPolicy
from drengine.cli.main import main
from drengine.cli.terminal import Terminal
from drengine.common import clock
from drengine.host.home import Home

_PAUSES = {
    "azure.rate_limits": ("LONGEST_PAUSE_SECONDS",),
    "runs.drive.relay": ("_FOLDER_SECONDS", "_KIT_SECONDS", "_OUTAGE_SECONDS"),
    "runs.decisions.waiting": ("_POLL_SECONDS",),
    "cli.custodians.questions": ("_POLL_SECONDS",),
    "ceremony.session.session": ("_POLL_SECONDS",),
}
MOMENT_FILE = "moment.txt"
"""In its folder, it arms each `recover`; see `campaigns.faults.moments.arm`."""
_PAUSE_SECONDS = 0.2
_HASTE = 50
"""A failed read is repeated so many times sooner. In a lost region, hundreds fail."""


class _TurnsOfEachRun:
    """`Turns` belongs to one event loop, and `recover` has one for each of its runs."""

    def __init__(self, reports: str, replies: str) -> None:
        self._reports = Path(reports).open("w", buffering=1)  # noqa: SIM115 - open until the end
        self._replies = Path(replies).open()  # noqa: SIM115 - as above
        self._turns: dict[asyncio.AbstractEventLoop, Any] = {}

    def __getattr__(self, name: str) -> Any:
        from drengine.drills.turns import Turns

        loop = asyncio.get_running_loop()
        if loop not in self._turns:
            self._turns[loop] = Turns(Home.from_environment().clock(), self._hand_over)
        return getattr(self._turns[loop], name)

    def _hand_over(self, wait: Any) -> bool:
        self._reports.write(json.dumps(wait.until_ms) + "\n")
        return bool(self._replies.readline())


def takes_turns() -> bool:
    """Whether this version of drengine can report that its run only waits."""
    return hasattr(clock, "ACTIVITY")


def run_command(
    words: list[str], folder: str, terminal: str, pipes: list[str], warnings: str
) -> int:
    """Be `drengine WORDS`: at a terminal or, without one, with the result alone in the log."""
    _hurry()
    _record_warnings(Path(warnings))
    os.chdir(folder)
    if words[0] == "recover" and Path(MOMENT_FILE).exists():
        importlib.import_module("campaigns.faults.moments").arm(Path(MOMENT_FILE).read_text())
    descriptor = os.open(terminal, os.O_RDWR)
    os.dup2(descriptor, 2)
    if "json" not in words:
        fcntl.ioctl(descriptor, termios.TIOCSCTTY, 0)
        os.dup2(descriptor, 0)
        os.dup2(descriptor, 1)
    sys.stdin, sys.stdout, sys.stderr = (
        open(number, mode, buffering=1, closefd=False)  # noqa: SIM115 - the process's own
        for number, mode in enumerate("rww")
    )
    if takes_turns():
        clock.ACTIVITY.set(_TurnsOfEachRun(*pipes))
    sys.argv = ["drengine", *words]
    try:
        main()
    except SystemExit as ended:
        return int(ended.code or 0)
    return 0


def _record_warnings(file: Path) -> None:
    """Append each warning to a file, with the module that gives it."""
    show = Terminal.warning

    def record(terminal: Terminal, text: str) -> None:
        caller = inspect.currentframe().f_back
        while caller.f_code.co_name == "warning":  # a reporter that passes it on
            caller = caller.f_back
        module = caller.f_globals["__name__"].removeprefix("drengine.")
        with file.open("a") as lines:
            lines.write(json.dumps([module, text]) + "\n")
        show(terminal, text)

    Terminal.warning = record


def _hurry() -> None:
    # A PDF would take seconds, and nobody reads it here.
    sys.modules["weasyprint"] = None
    if takes_turns():
        importlib.import_module("drengine.drills.turns").REQUEST_MS = 0
    for module, names in _PAUSES.items():
        for name in names:
            setattr(sys.modules[f"drengine.{module}"], name, _PAUSE_SECONDS)
    # Each session creates a policy of its own, so the default has to change.
    create = ReadRetryPolicy.__init__
    ReadRetryPolicy.__init__ = partialmethod(create, sleep=_sleep_briefly)


async def _sleep_briefly(seconds: float) -> None:
    await asyncio.sleep(seconds / _HASTE)
