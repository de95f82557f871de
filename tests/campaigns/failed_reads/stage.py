"""Run commands in this process against one lab, which is put back before each of them.

Nothing waits in real time: the lab's clock stands still, and jumps when a run only waits.
"""

import io
import json
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, chdir, closing, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

from campaigns.failed_reads.wire import Recording, Wire
from drengine.azure import pipeline, rate_limits
from drengine.cli.main import run
from drengine.common.clock import ACTIVITY, LabClock
from drengine.drills import turns
from drengine.drills.timekeeper import SteppedClock
from drengine.lab import clock, commands, estatefile
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, RoleSpec, SubscriptionSpec
from drengine.recover.planner import estimate_duration
from drengine.runbook.loading import loader

NEIGHBOURS = "neighbours"
"""A subscription of another team: it has a failover group, and nothing that uses the HSM."""

MINUTE_MS = 60_000


@dataclass(frozen=True)
class Outcome:
    """What a command left behind.

    Attributes:
        document: its JSON; empty if it printed none.
        messages: its standard error.
        inventory: the one that it stored; None if it stored none.
        crashes: the tracebacks that it wrote.
    """

    exit_code: int
    document: dict[str, Any]
    messages: str = ""
    inventory: dict[str, Any] | None = None
    crashes: Sequence[str] = ()

    @property
    def has_stopped(self) -> bool:
        """Whether it ended with an error instead of a result."""
        return self.document.get("schema") in (None, "drengine/error/v1")


@dataclass(frozen=True)
class Snapshot:
    """The lab and the operator's files at one moment."""

    folder: Path
    now_ms: int


class Stage:
    """A lab, and the machine of an operator."""

    def __init__(self, folder: Path, status: dict[str, Any]) -> None:
        self.status = status
        self.lab = folder / "lab"
        self._folder = folder
        self._machine = folder / "machine"
        self._clock = SteppedClock(status)
        (self._machine / "work").mkdir(parents=True)

    @property
    def now_ms(self) -> int:
        return self._clock.now_ms()

    def scratch_folder(self) -> Path:
        """Return a new folder that the next `restore` removes."""
        return Path(tempfile.mkdtemp(dir=self._machine))

    def wait(self, minutes: int) -> None:
        self._clock.move(self._clock.now_ms() + minutes * MINUTE_MS)

    def save(self, name: str) -> Snapshot:
        snapshot = Snapshot(self._folder / "snapshots" / name, self._clock.now_ms())
        shutil.copytree(self._machine, snapshot.folder / "machine")
        _copy_database(self.lab / "lab.db", snapshot.folder / "lab.db")
        return snapshot

    def restore(self, snapshot: Snapshot) -> None:
        shutil.rmtree(self._machine)
        shutil.copytree(snapshot.folder / "machine", self._machine)
        clock.LabHomeClock(self.lab / "clock.json").set(now_ms=snapshot.now_ms)
        _copy_database(snapshot.folder / "lab.db", self.lab / "lab.db")

    def run(self, words: Sequence[str], wire: Wire | None = None) -> Outcome:
        """Run a command with `-o json`."""
        earlier = set(self._list_inventories())
        stdout, stderr = io.StringIO(), io.StringIO()
        with ExitStack() as stack:
            stack.enter_context(mock.patch.dict(os.environ, self.environment, clear=True))
            stack.enter_context(chdir(self._machine / "work"))
            stack.enter_context(self._without_waits())
            stack.enter_context(_without_repeated_work())
            stack.enter_context((wire or Wire(Recording())).connected())
            stack.enter_context(mock.patch("sys.stdin", io.StringIO()))
            with redirect_stdout(stdout), redirect_stderr(stderr):
                # The Azure CLI's library would keep the sign-in of this process's first lab.
                exit_code = run([*words, "--auth", "environment", "-o", "json"])
        stored = sorted(set(self._list_inventories()) - earlier)
        return Outcome(
            exit_code,
            json.loads(stdout.getvalue() or "{}"),
            stderr.getvalue(),
            json.loads(stored[0].read_bytes()) if stored else None,
            [file.read_text() for file in self._machine.rglob("crash-*.txt")],
        )

    @property
    def environment(self) -> dict[str, str]:
        home = str(self._machine / "home")
        own = {"HOME": home, "DRENGINE_HOME": home, "DRENGINE_CRASHES": home}
        return {**commands.env(self.lab), **own, "PASSPHRASE": "a long enough passphrase"}

    def _list_inventories(self) -> Iterator[Path]:
        """Yield the inventories in this machine's copy of the kit."""
        for file in self._machine.glob("home/kits/*/files/objects/*"):
            if b'"drengine/inventory/v1"' in file.read_bytes():
                yield file

    @contextmanager
    def _without_waits(self) -> Iterator[None]:
        create_pipeline = pipeline.Pipeline.__init__

        def create_without_sleep(self: Any, *arguments: Any) -> None:
            create_pipeline(self, *arguments)
            self._patience = replace(self._patience, sleep=_skip_sleep)

        before = ACTIVITY.set(turns.Turns(LabClock(self.lab / "clock.json"), self._move_clock))
        with ExitStack() as stack:
            stack.callback(ACTIVITY.reset, before)
            patch = lambda *what: stack.enter_context(mock.patch.object(*what))  # noqa: E731
            patch(pipeline.Pipeline, "__init__", create_without_sleep)
            patch(rate_limits.Pace, "slow_down", lambda *_: None)
            patch(rate_limits, "BUCKET", 10**6)
            patch(turns, "REQUEST_MS", 0)
            yield

    def _move_clock(self, wait: turns.IdleReport) -> bool:
        self._clock.move(wait.until_ms or self._clock.now_ms() + MINUTE_MS)
        return True


@contextmanager
def _without_repeated_work() -> Iterator[None]:
    """Leave out what no read affects, and what would take most of the time of a play."""
    with (
        mock.patch.object(loader, "_load", _load_runbook_once),
        mock.patch.object(estimate_duration, "_estimate", _estimate_once),
        mock.patch("drengine.protect.recovery_plan.document.why_no_pdf", return_value="left out"),
    ):
        yield


def _remember(function: Callable[..., Any], key_of: Callable[..., object]) -> Callable[..., Any]:
    results: dict[object, Any] = {}

    def call(*arguments: Any, **options: Any) -> Any:
        key = key_of(*arguments, **options)
        if key not in results:
            results[key] = function(*arguments, **options)
        return results[key]

    return call


# The estate has no runbooks of its own, so the text or the name decides the result.
_load_runbook_once = _remember(
    loader._load, lambda text, file, _, order=None, **__: (text, file, repr(order))
)
_estimate_once = _remember(
    estimate_duration._estimate,
    lambda name, conditions, _, durations: (name, repr((conditions, durations))),
)


async def _skip_sleep(_seconds: float) -> None:
    """Return at once. The pipeline still counts the time, and gives up when it would."""


def _copy_database(source: Path, target: Path) -> None:
    connect = partial(sqlite3.connect, timeout=60)
    with closing(connect(source)) as reading, closing(connect(target)) as writing:
        reading.backup(writing)


def with_neighbours(estate: EstateSpec) -> EstateSpec:
    """Return an estate with one more subscription, in which the operator is a Reader."""
    primary = InstanceSpec("their-a", "westeurope", ("theirs",), "", subscription=NEIGHBOURS)
    group = GroupSpec("their-fog", primary, "their-b", "northeurope", NEIGHBOURS)
    return replace(
        estate,
        subscriptions=(*estate.subscriptions, SubscriptionSpec(NEIGHBOURS)),
        groups=(*estate.groups, group),
        roles=(*estate.roles, RoleSpec("Reader", "hsm-operators", f"/{NEIGHBOURS}")),
    )


@contextmanager
def open_stage(
    folder: Path,
    change_estate: Callable[[EstateSpec], EstateSpec] = with_neighbours,
    settings: dict[str, Any] | None = None,
) -> Iterator[Stage]:
    """Start the lab `landing-zone`, by default with its own settings; stop it after the block."""
    zone, lab = estatefile.read(estatefile.find("landing-zone")), folder / "lab"
    estate = change_estate(zone.spec)
    chosen = zone.settings if settings is None else settings
    status = commands.up(lab, estate=estate, speed=0, settings=chosen, ends_with_caller=True)
    try:
        yield Stage(folder, status)
    finally:
        commands.down(lab)
