"""Lose the HSM of an estate file, and act as its operator, with drengine's own commands."""

import json
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from campaigns.estates.play import MINUTE_MS, Approvers, Run, Terminal, input_options
from drengine.common.ids import RunId, run_id_of
from drengine.drills.timekeeper import SteppedClock
from drengine.engine.journal.sqlite import SqliteStore
from drengine.lab import commands, estatefile
from drengine.runs.status.view import RunFollower

FILES = sorted(Path(__file__).with_name("estates").glob("*.yaml"))
STORAGE_ACCOUNT = "contoso-files"
"""The storage account that uses a key, in every file."""
_LONGEST_RUN_MS = 12 * 60 * MINUTE_MS
_SHORTEST_WAIT_MS = 30_000
"""Polls take most of the processor's time. Fewer of them only make a recovery later."""
_COMMAND_SECONDS = 240.0

Result = Mapping[str, Any]
"""The JSON that a run prints at its end."""


class Incident:
    """A lab with an estate and its inventory. Its clock moves only while the run waits."""

    def __init__(self, file: Path, folder: Path, stack: ExitStack) -> None:
        estate = estatefile.read(file)
        self.spec = estate.spec
        self.home = folder / "lab"
        self.lost_ms = 0
        self._folder = folder
        self._stack = stack
        stack.callback(lambda: (self.home / "identity.json").exists() and commands.down(self.home))
        self._lab = commands.up(
            self.home, estate=estate.spec, speed=0, settings=estate.settings, ends_with_caller=True
        )
        self._clock = SteppedClock(self._lab)
        self._store = stack.enter_context(SqliteStore(self.home / "drengine"))
        self._terminal = Terminal(self.home, folder / "terminal.log")
        stack.callback(self._terminal.engine.close)
        self._files = folder / "files"
        self._recovery = RunId("")
        self._take_inventory()

    def lose(self, disaster: str, *, noticed_minutes: int) -> None:
        """Let a disaster strike the HSM, and wait until the operator begins."""
        self.lost_ms = self._clock.now_ms()
        commands.disaster(self.home, disaster)
        self._wait(noticed_minutes)

    def undelete(self) -> Result:
        """Recover the deleted HSM."""
        return self._recover({})

    def rebuild(self, **inputs: str) -> Result:
        """Rebuild the purged HSM as `recover` proposes it for these inputs."""
        return self._recover({"sd_file": self._lab["security_domain"]["file"], **inputs})

    def protect_again(self) -> Result:
        """Run what follows the recovery."""
        inputs = input_options({"recovery": self._recovery})
        return self._run(self._plan("protect.json", "plan", "mhsm-protect-again", *inputs))

    def _take_inventory(self) -> None:
        storage = self._lab["storage"]
        container = f"https://{storage['account']}.blob.core.windows.net/{storage['container']}"
        self._files.mkdir()
        self._terminal.engine.do(
            *("inventory", "--hsm", self.spec.source_hsm, "--container-url", container),
            *("--sd-file", self._lab["security_domain"]["file"]),
            *("--out", str(self._files / "inventory.json")),
            seconds=_COMMAND_SECONDS,
        )
        self._wait(minutes=1)

    def _wait(self, minutes: int) -> None:
        self._clock.move(self._clock.now_ms() + minutes * MINUTE_MS)

    def _recover(self, inputs: Mapping[str, str]) -> Result:
        options = input_options({**inputs, "switch_consumers": "true"})
        where = ("--hsm", self.spec.source_hsm, "--files", self._files)
        plan = self._plan("recover.json", "recover", *where, *options)
        self._recovery = _read_run_id(plan)
        return self._run(plan)

    def _plan(self, name: str, *command: object) -> Path:
        plan = self._folder / name
        code = self._terminal.say(*command, "--class", "incident", "--out", plan)
        assert code == 0, self._terminal.last_words()
        return plan

    def _run(self, plan: Path) -> Result:
        """Run a plan to its end, while people approve every gate and hold the ceremony."""
        follower = RunFollower(self._store, _read_run_id(plan))
        people = Approvers(
            *(self._store, self._lab, commands.env(self.home), self._folder),
            simulated=False,
            now_ms=self._clock.now_ms,
            view=follower.view,
        )
        self._stack.callback(people.close)
        run = Run(self._terminal, follower, people)
        give_up_ms = self._clock.now_ms() + _LONGEST_RUN_MS
        self._terminal.say("run", plan, "--wait", "--no-copy", "-o", "json")
        answers = 0
        while (wake_ms := run.answer()) is not None:
            is_answer_unread = people.answers > answers or bool(follower.view.inbox)
            answers = people.answers
            if not is_answer_unread:
                wake_ms = max(wake_ms, self._clock.now_ms() + _SHORTEST_WAIT_MS)
            assert wake_ms < give_up_ms, f"the run did not end: {self._terminal.last_words()}"
            self._clock.move(wake_ms)
            self._terminal.proceed()
        result = self._terminal.last_document()
        plan.with_suffix(".result.json").write_text(json.dumps(result, indent=2))
        return result


def _read_run_id(plan: Path) -> RunId:
    return run_id_of(json.loads(plan.read_bytes())["digest"])
