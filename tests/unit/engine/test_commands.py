"""Commands that a runbook names: run once, looked at by their check, and never with our secrets."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from support.two_step_run import RUN, Small, told

from drengine.actions.action import CommandCall, CommandResult
from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.app.local_commands import MAX_OUTPUT, LocalCommands
from drengine.cli.runs.foreground import lab_variables
from drengine.errors import StepFailed, StoreFailed
from drengine.lab import commands
from drengine.model.plan import PlanPart
from drengine.model.records import RecordType as R
from drengine.model.run import StepStatus as S
from drengine.model.run import UndoStatus
from drengine.runbook.loader import load_runbook

PYTHON = [sys.executable, "-c"]
SWITCH = "import sys; open(sys.argv[1], 'a').write('x'); print('record=a-1')"
LOOK = "import os, sys; sys.exit(0 if os.path.exists(sys.argv[1]) else 3)"


@dataclass(frozen=True, slots=True)
class Dying(LocalCommands):
    """The process of the run is lost as soon as a command has ended."""

    async def run(self, call: CommandCall) -> CommandResult:
        ended = await LocalCommands.run(self, call)
        if call.name:
            raise StoreFailed("the process dies here")
        return ended


@dataclass
class Commanding(Small):
    """A run of one command, on this host."""

    commands: Any = None

    def world(self):
        return replace(super().world(), registry=REGISTRY, commands=self.commands)

    def load(self, text: str):
        return load_runbook(text, "small", CATALOGUE)

    @property
    def step(self):
        return self.drive().state.steps["change"]


@pytest.fixture
def commanding(tmp_path):
    """Make a run whose only step has this `with`."""

    def make(commands=LocalCommands, **given: Any) -> Commanding:
        step = {"id": "change", "action": "command", "with": given, "retry": {"attempts": 1}}
        head = {"apiVersion": "drengine/v1", "kind": "Runbook", "name": "small", "title": "Small"}
        text = json.dumps({**head, "steps": [step]})
        runner = commands(tmp_path / "locks", None)
        return Commanding(part=PlanPart("small", text, "0", {}), commands=runner)

    return make


@pytest.fixture
def file(tmp_path) -> Path:
    """Return the file that the command makes."""
    return tmp_path / "made"


def test_a_command_runs_once_and_what_it_prints_is_an_output(commanding, file):
    small = commanding(run=[*PYTHON, SWITCH, str(file)], outputs=["record"])
    step = small.step
    assert (step.status, step.outputs["record"], step.sends) == (S.SUCCEEDED, "a-1", 1)
    assert file.read_text() == "x"
    kinds = small.kinds()
    assert kinds.index(R.INTENT) < kinds.index(R.ANSWER_DONE)


def test_a_command_whose_check_holds_is_not_run(commanding, file):
    file.write_text("there")
    look = [*PYTHON, LOOK, str(file)]
    step = commanding(run=[*PYTHON, SWITCH, str(file)], check=look).step
    assert (step.status, step.sends, file.read_text()) == (S.SUCCEEDED, 0, "there")


def test_after_a_crash_the_check_decides_and_nothing_is_run_twice(commanding, file):
    look = [*PYTHON, LOOK, str(file)]
    small = commanding(Dying, run=[*PYTHON, SWITCH, str(file)], check=look)
    with pytest.raises(StoreFailed):
        small.drive()
    small.commands = LocalCommands(small.commands.folder, None)
    assert (small.step.status, file.read_text()) == (S.SUCCEEDED, "x")


def test_after_a_crash_without_a_check_a_person_decides(commanding, file):
    small = commanding(Dying, run=[*PYTHON, SWITCH, str(file)])
    with pytest.raises(StoreFailed):
        small.drive()
    small.commands = LocalCommands(small.commands.folder, None)
    assert (small.step.status, file.read_text()) == (S.UNKNOWN, "x")
    seq = small.drive().state.steps["change"].unknown_seq
    absent = told(small, "resolve", outcome="absent", found=False, reason="looked", seq=seq)
    assert absent.state.steps["change"].status is S.SUCCEEDED
    assert file.read_text() == "xx"


def test_a_command_that_failed_before_it_did_anything_fails_the_step(commanding, file):
    failing = [*PYTHON, "import sys; sys.exit('no such record')"]
    step = commanding(run=failing, check=[*PYTHON, LOOK, str(file)]).step
    assert (step.status, step.refused) == (S.FAILED, 1)
    assert "exit code 1: no such record" in step.error["message"]


def test_a_command_that_failed_without_a_check_leaves_an_unknown_outcome(commanding):
    step = commanding(run=[*PYTHON, "import sys; sys.exit(1)"]).step
    assert (step.status, step.sends) == (S.UNKNOWN, 1)


def test_a_check_that_cannot_tell_starts_nothing(commanding, file):
    broken = [*PYTHON, "import no_such_module"]
    step = commanding(run=[*PYTHON, SWITCH, str(file)], check=broken).step
    assert (step.status.is_stuck, step.sends, file.exists()) == (True, 0, False)
    assert "its check could not tell: exit code 1" in step.error["message"]


def test_an_argument_without_a_value_starts_nothing_and_is_recorded(commanding):
    step = commanding(run=["echo", "${null}"]).step
    assert (step.status, step.sends) == (S.FAILED, 0)
    assert "has no value" in step.error["message"]


def test_a_program_that_is_not_there_fails_the_step_and_is_tried_again(commanding):
    small = commanding(run=["no-such-program"])
    step = small.step
    assert (step.status, step.refused) == (S.FAILED, 1)
    assert "could not be started" in step.error["message"]


def call(*arguments: str, name: str = "", seconds: float = 20, **environment: str) -> CommandCall:
    return CommandCall(name, (*PYTHON, *arguments), environment, seconds)


@pytest.fixture
def local(tmp_path) -> LocalCommands:
    return LocalCommands(tmp_path / "locks", None)


def test_a_command_gets_no_variable_of_drengine_or_of_a_secret(local, monkeypatch):
    for name in ("DRENGINE_HOME", "AZURE_CLIENT_SECRET", "PASSPHRASE"):
        monkeypatch.setenv(name, "hidden")
    show = "import json, os; print(json.dumps([dict(os.environ), os.listdir()]))"
    variables, files = json.loads(asyncio.run(local.run(call(show, RECORD="www"))).output)
    assert "hidden" not in variables.values()
    assert (variables["RECORD"], variables["PATH"], files) == ("www", os.environ["PATH"], [])


def test_without_room_for_its_folder_nothing_is_started(local, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "gone"))
    with pytest.raises(StepFailed, match="could not be started: No such file or directory"):
        asyncio.run(local.run(call("print()", name=RUN)))
    assert not local.is_running(RUN)


def test_in_a_lab_a_command_gets_the_labs_addresses_and_an_empty_home(tmp_path, monkeypatch):
    given = {"https_proxy": "http://127.0.0.1:9", "HOME": "/home/ines", "PATH": os.environ["PATH"]}
    monkeypatch.setattr(commands, "env", lambda _: given)
    monkeypatch.setenv("AZURE_CONFIG_DIR", "/home/ines/.azure")
    show = "import json, os; print(json.dumps([dict(os.environ), os.getcwd()]))"
    out = {"https_proxy": "", "NO_PROXY": "*", "AZURE_CLOUD": "x", "HOME": "/", "ZONE": "contoso"}
    ended = asyncio.run(LocalCommands(tmp_path, tmp_path, lab_variables).run(call(show, **out)))
    variables, folder = json.loads(ended.output)
    assert (variables["HOME"], variables["https_proxy"]) == (folder, given["https_proxy"])
    assert variables["ZONE"] == "contoso"
    assert not {"AZURE_CONFIG_DIR", "AZURE_CLOUD", "NO_PROXY"} & variables.keys()


def test_in_a_lab_whose_variables_are_not_known_no_command_is_started(tmp_path):
    ran = tmp_path / "ran"
    with pytest.raises(StepFailed, match="the lab's environment variables are not known"):
        asyncio.run(LocalCommands(tmp_path, tmp_path).run(call(f"open({str(ran)!r}, 'w')")))
    assert not ran.exists()


def test_what_a_command_writes_is_cut_and_its_control_characters_are_shown(local):
    ended = asyncio.run(local.run(call(f"print('a' * {2 * MAX_OUTPUT} + chr(27) + '[2J')")))
    assert len(ended.output) < MAX_OUTPUT + 20
    assert ended.output.endswith("a⟦U+001B⟧[2J\n")


def test_a_command_that_takes_too_long_is_ended_with_everything_it_started(local):
    async def time_out_once_started() -> CommandResult:
        running = asyncio.create_task(local.run(call(text, seconds=3600)))
        while not started.exists():
            await asyncio.sleep(0.01)
        loop = asyncio.get_running_loop()
        real_time = loop.time
        loop.time = lambda: real_time() + 3600
        return await running

    started = local.folder.with_name("started")
    text = "import subprocess; p = subprocess.Popen(['sleep', '600']); print(p.pid, flush=True);"
    text += f"open({str(started)!r}, 'w').close(); p.wait()"
    ended = asyncio.run(time_out_once_started())
    assert ended.exit_code is None
    with pytest.raises(ProcessLookupError):
        _await_gone(int(ended.output))


def _await_gone(pid: int) -> None:
    for _ in range(6_000):
        os.kill(pid, 0)
        if Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z":
            raise ProcessLookupError
        time.sleep(0.01)


LOST = """
import asyncio, sys
from pathlib import Path
from drengine.actions.action import CommandCall
from drengine.app.local_commands import LocalCommands

text = "import sys; open(sys.argv[1]).read()"
call = CommandCall("lost", (sys.executable, "-c", text, sys.argv[2]), {}, 600)
asyncio.run(LocalCommands(Path(sys.argv[1]), None).run(call))
"""


def test_a_command_that_outlives_its_process_is_known_to_run(local, tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    process = subprocess.Popen([*PYTHON, LOST, str(local.folder), str(pipe)])
    with pipe.open("w"):  # opens when the command has started, which ends when this is closed
        process.kill()
        process.wait()
        assert local.is_running("lost")
    while local.is_running("lost"):
        time.sleep(0.02)


def test_the_same_command_is_not_started_beside_itself(local):
    async def twice() -> None:
        first = asyncio.create_task(
            local.run(call("import time; time.sleep(600)", name=RUN, seconds=600))
        )
        while not local.is_running(RUN):
            await asyncio.sleep(0.01)
        try:
            await local.run(call("print()", name=RUN))
        finally:
            first.cancel()
            await asyncio.wait([first])

    with pytest.raises(StepFailed, match="still runs"):
        asyncio.run(twice())
    assert not local.is_running(RUN)


def test_a_rollback_says_that_what_a_command_did_stays(commanding, file):
    small = commanding(run=[*PYTHON, SWITCH, str(file)], check=[*PYTHON, "import sys; sys.exit(3)"])
    assert small.step.status is S.FAILED  # its check does not hold after it, however long it waits
    step = told(small, "rollback", reason="given up").state.steps["change"]
    assert (step.undo, "what the command did stays" in step.detail) == (UndoStatus.KEPT, True)
    assert file.read_text() == "x"
