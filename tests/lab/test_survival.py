"""The lab is killed, stopped, started twice: what was answered for is there."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest
from support import launcher

import drengine
from drengine.common.errors import InputError, InputFileError, StepFailed
from drengine.lab import commands, spec
from drengine.lab.home import LabHome

pytestmark = pytest.mark.slow

URL = "https://contoso--hsm.managedhsm.azure.net"


def kill(lab: Any) -> None:
    pid = lab.status["pid"]
    os.kill(pid, signal.SIGKILL)
    until = time.monotonic() + 10
    while LabHome(lab.home).is_running():
        assert time.monotonic() < until
        time.sleep(0.01)


def create_key(lab: Any, name: str) -> int:
    url = f"{URL}/keys/{name}/create?api-version=7.5"
    return int(lab.call("POST", url, {"kty": "EC", "crv": "P-256"})[0])


def names(lab: Any) -> set[str]:
    found: set[str] = set()
    url = f"{URL}/keys?api-version=7.5"
    while url:
        page = lab.call("GET", url)[2]
        found |= {one["kid"].rsplit("/", 1)[1] for one in page["value"]}
        url = page.get("nextLink", "")
    return found


@pytest.mark.faults
def test_a_killed_lab_comes_back_with_its_state_port_and_profile(own_lab: Any) -> None:
    assert create_key(own_lab, "before") == 200
    before, profile = own_lab.status, own_lab.home / "azure" / "azureProfile.json"
    written = profile.stat().st_mtime_ns
    kill(own_lab)
    after_kill = commands.status(own_lab.home)
    assert (after_kill["running"], after_kill["pid"]) == (False, None)
    commands.up(own_lab.home)
    again = own_lab.status
    for same in ("proxy", "tenant", "client_id", "source_hsm", "storage", "backup", "instances"):
        assert again[same] == before[same]
    assert (again["running"], again["pid"] != before["pid"]) == (True, True)
    assert profile.stat().st_mtime_ns == written
    assert "before" in names(own_lab)


@pytest.mark.faults
def test_every_effect_in_the_log_is_there_and_every_answered_one_is_in_the_log(
    own_lab: Any,
) -> None:
    """Kill in the middle of a stream of requests; compare answers, effects and log."""
    answered: list[str] = []
    failed = threading.Event()

    def stream() -> None:
        for number in range(2000):
            try:
                if create_key(own_lab, f"k{number}") == 200:
                    answered.append(f"k{number}")
            except OSError:
                failed.set()
                return

    worker = threading.Thread(target=stream)
    worker.start()
    until = time.monotonic() + 20
    while len(answered) < 40:
        assert time.monotonic() < until
        time.sleep(0.005)
    kill(own_lab)
    worker.join(20)
    assert failed.is_set()
    commands.up(own_lab.home)
    logged = {
        row["target"].split("/")[1]
        for row in commands.log(own_lab.home)
        if row["effect"] == "hsm.key.create" and row["status"] == 200
    }
    present = {name for name in names(own_lab) if name.startswith("k")}
    assert present == logged
    assert set(answered) <= present
    # one request may have been under way: its effect without its answer is no contradiction
    assert len(present) <= len(answered) + 1


@pytest.mark.faults
def test_a_job_that_was_due_while_the_lab_was_dead_runs_afterwards(own_lab: Any) -> None:
    found = own_lab.status
    commands.set_clock(own_lab.home, speed=1.0)
    container = f"https://{found['storage']['account']}.blob.core.windows.net/hsm-backups"
    body = {"storageResourceUri": container, "useManagedIdentity": True}
    status, headers, job = own_lab.call("POST", f"{URL}/backup?api-version=7.5", body)
    assert (status, job["status"]) == (202, "InProgress")
    kill(own_lab)
    commands.set_clock(own_lab.home, advance_seconds=60)
    commands.up(own_lab.home)
    until = time.monotonic() + 20
    while job["status"] == "InProgress":
        assert time.monotonic() < until
        job = own_lab.call("GET", headers["azure-asyncoperation"])[2]
    assert job["status"] == "Succeeded"
    assert own_lab.effects().count("hsm.backup.done") == 2  # the estate's own and this one


def test_up_on_a_running_lab_changes_nothing(lab: Any) -> None:
    pid = lab.status["pid"]
    assert commands.up(lab.home)["pid"] == pid


def test_a_stopped_lab_says_so_and_keeps_its_state(own_lab: Any) -> None:
    assert create_key(own_lab, "kept") == 200
    assert commands.down(own_lab.home) is True
    assert commands.down(own_lab.home) is False
    assert commands.status(own_lab.home)["running"] is False
    with pytest.raises(StepFailed, match="does not answer"):
        commands.disaster(own_lab.home)
    commands.up(own_lab.home)
    assert "kept" in names(own_lab)


def test_a_disaster_happens_once(own_lab: Any) -> None:
    with pytest.raises(InputError, match="kind must be one of"):
        commands.disaster(own_lab.home, "flood")
    assert commands.disaster(own_lab.home, "soft-delete") == {
        "kind": "soft-delete",
        "hsm": "contoso--hsm",
    }
    assert own_lab.call("GET", f"{URL}/keys?api-version=7.5")[0] == 404
    assert commands.disaster(own_lab.home, "purge")["kind"] == "purge"
    with pytest.raises(InputError, match="gone already"):
        commands.disaster(own_lab.home, "purge")


def test_a_folder_without_a_lab_is_named(tmp_path: Path) -> None:
    for command in (commands.status, commands.env, commands.down, commands.log):
        with pytest.raises(InputFileError, match="there is none"):
            command(tmp_path)


def test_an_unknown_setting_stops_the_start(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="unknown lab settings: no_such"):
        commands.up(tmp_path / "home", settings={"no_such": 1})
    assert not LabHome(tmp_path / "home").is_running()


def test_a_server_that_cannot_start_is_reported_with_its_reason(tmp_path: Path) -> None:
    home = LabHome(tmp_path / "home")
    home.make()
    home.estate.write_text('{"no_such_part": 1}')
    with pytest.raises(StepFailed, match="no_such_part"):
        commands.up(home.root)
    assert not home.is_running()


def test_an_estate_is_built_as_specified(tmp_path: Path) -> None:
    wanted = spec.EstateSpec(
        source_hsm="small--hsm",
        keys=(spec.KeySpec("only"),),
        groups=(),
        standalone=(spec.InstanceSpec("sqlmi-x", "westeurope", ("one",), "only"),),
    )
    home = tmp_path / "home"
    try:
        found = commands.up(home, estate=wanted, fast=True, settings={"backup": 3})
        assert found["source_hsm"]["name"] == "small--hsm"
        assert [one["name"] for one in found["instances"]] == ["sqlmi-x"]
        assert found["failover_groups"] == []
    finally:
        commands.down(home)


def test_commands_run_inside_the_lab_and_a_missing_one_is_named(lab: Any) -> None:
    assert _exec(lab.home, 'test -n "$DRENGINE_LAB"').returncode == 0
    assert _exec(lab.home, "exit 3").returncode == 3
    with pytest.raises(InputError, match="no such command"):
        commands.exec_(lab.home, ["no-such-command-here"])


def test_a_command_in_the_lab_gets_the_secret_that_it_names_and_no_other(
    lab: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("PASS", "OTHER", "NO_PROXY"):
        monkeypatch.setenv(name, "contoso")
    words = ["--passphrase", "env:PASS", "--key=env:NO_PROXY"]
    test = 'test "$PASS$OTHER$NO_PROXY" = contoso'
    assert _exec(lab.home, test, *words).returncode == 0


def test_a_command_in_the_lab_is_the_process_that_signals_reach(lab: Any) -> None:
    assert _exec(lab.home, "kill -TERM $$").returncode == -signal.SIGTERM


def test_a_command_is_told_that_its_lab_is_stopped(tmp_path: Path) -> None:
    home = tmp_path / "home"
    commands.up(home, fast=True)
    running = _exec(home, "true")
    commands.down(home)
    stopped = _exec(home, "true")
    assert (running.returncode, running.stderr) == (0, "")
    assert stopped.returncode == 0
    assert "The lab is stopped" in stopped.stderr
    assert f"drengine lab up --home {home}" in stopped.stderr


def test_exec_without_a_lab_says_how_to_make_one(tmp_path: Path) -> None:
    refused = _exec(tmp_path / "none", "true")
    assert "there is none" in refused.stderr
    assert "drengine lab up" in refused.stderr


def _exec(home: Path, script: str, *more: str) -> subprocess.CompletedProcess[str]:
    words = ["lab", "exec", "--home", str(home), "--", "sh", "-c", script, *more]
    return subprocess.run(
        launcher.command(*words),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


def test_a_lab_goes_on_while_its_program_is_replaced(tmp_path: Path) -> None:
    code, home = tmp_path / "code" / "drengine", tmp_path / "lab"
    leave = shutil.ignore_patterns("__pycache__")
    shutil.copytree(Path(drengine.__file__).parent, code, ignore=leave)
    subprocess.run(
        [sys.executable, "-m", "drengine.cli.main", "lab", "up", "--fast", "--home", home],
        env={**os.environ, "PYTHONPATH": str(code.parent)},
        cwd=tmp_path,
        check=True,
        capture_output=True,
    )
    shutil.rmtree(code)
    try:
        assert commands.disaster(home)["hsm"] == "contoso--hsm"
    finally:
        commands.down(home)
