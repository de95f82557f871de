"""A fork of the launcher behaves like a new interpreter, in every way that tests rely on."""

import base64
import json
import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import psutil
import pytest
from support import launcher
from support.launcher import LEAK_LOG, shortcuts

pytestmark = pytest.mark.expensive

DESCRIBE = """
import json, os, signal, sys
os.write(int(sys.argv[1]), b"passed")
print(json.dumps({
    "arguments": sys.argv, "input": sys.stdin.read(), "folder": os.getcwd(), "umask": os.umask(0),
    "variables": {name: os.environ.get(name) for name in ("MINE", "HOME")},
    "descriptors": sorted(os.listdir("/proc/self/fd"))[:3],
    "ignores_hangup": signal.getsignal(signal.SIGHUP) == signal.SIG_IGN,
}))
print("to stderr", file=sys.stderr)
"""
WAIT = "import os, time; print(os.getpid(), flush=True); time.sleep(100)"


def python_command(code, *arguments):
    return [sys.executable, "-c", code, *map(str, arguments)]


def test_a_fork_gets_what_a_new_interpreter_gets(tmp_path):
    reader, writer = os.pipe()
    real, forked = (
        subprocess.run(
            ["sh", "-c", 'trap "" HUP; exec "$@"', "sh", *command(DESCRIBE, writer, "zwölf")],
            input="typed",
            env={"MINE": "yes"},
            cwd=tmp_path,
            umask=0o027,
            pass_fds=[writer],
            capture_output=True,
            text=True,
            check=True,
        )
        for command in (python_command, launcher.code_command)
    )
    os.close(writer)
    with os.fdopen(reader) as pipe:
        assert pipe.read() == "passedpassed"
    assert (forked.stdout, forked.stderr) == (real.stdout, real.stderr)
    assert json.loads(forked.stdout)["variables"] == {"MINE": "yes", "HOME": None}


@pytest.mark.parametrize(
    ("code", "exit_code"),
    [
        ("pass", 0),
        ("raise SystemExit(5)", 5),
        ("raise SystemExit('why')", 1),
        ("raise ConnectionError", 1),
        ("raise KeyboardInterrupt", -signal.SIGINT),
        ("import os; os.kill(os.getpid(), 9)", -signal.SIGKILL),
        ("import atexit, os; atexit.register(os._exit, 7)", 7),
        ("import os, threading; threading.Timer(0.05, os._exit, [8]).start()", 8),
    ],
)
def test_a_fork_ends_as_a_new_interpreter_does(code, exit_code):
    for command in (python_command(code), launcher.code_command(code)):
        assert subprocess.run(command, capture_output=True, check=False).returncode == exit_code


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_signal_to_the_client_ends_the_fork(number):
    with subprocess.Popen(launcher.code_command(WAIT), stdout=subprocess.PIPE) as client:
        fork = psutil.Process(int(client.stdout.readline()))
        client.send_signal(number)
        assert client.wait() == -number
    assert fork.wait(50) is None


def test_a_killed_command_is_gone_when_the_wait_for_it_ends():
    with launcher.Command(launcher.code_command(WAIT), stdout=subprocess.PIPE) as command:
        pid, own_pid = int(command.stdout.readline()), command.own_pid
        command.kill()
        assert command.wait() == -signal.SIGKILL
    assert own_pid == pid
    assert not psutil.pid_exists(pid)


def test_the_network_guard_watches_a_fork_with_an_empty_environment(tmp_path):
    # Only the audit event: nothing would be sent even without the guard.
    announce = "import sys; sys.audit('socket.getaddrinfo', 'example.invalid', 443)"
    command = ["env", "-i", f"{LEAK_LOG}={tmp_path / 'leaks'}", *launcher.code_command(announce)]
    assert subprocess.run(command, capture_output=True, check=False).returncode == 1
    assert (tmp_path / "leaks").read_text().startswith("socket.getaddrinfo example.invalid")


@pytest.mark.parametrize("environment", ["None", "{**os.environ, 'PYTHONPATH': 'other'}"])
def test_the_network_guard_watches_a_new_interpreter_that_a_fork_starts(environment):
    check = "import sitecustomize; sitecustomize.watch"
    start = f"subprocess.run([sys.executable, '-c', {check!r}], env={environment}, check=True)"
    command = ["env", "-i", *launcher.code_command(f"import os, subprocess, sys; {start}")]
    assert subprocess.run(command, check=False).returncode == 0


def test_a_fork_reads_its_own_failpoint():
    code = "from drengine.common import failpoints; print(failpoints._armed.number)"
    environment = {"DRENGINE_FAILPOINT": "*:3:kill"}
    assert subprocess.check_output(launcher.code_command(code), env=environment) == b"3\n"


@pytest.mark.parametrize(
    ("command", "rounds"),
    [(launcher.command, shortcuts.CHEAP_ROUNDS), (launcher.real_command, 600_000)],
    ids=["fork", "new interpreter"],
)
def test_only_a_fork_encrypts_a_key_cheaply(tmp_path, command, rounds):
    key = tmp_path / "ines.key"
    environment = {"HOME": str(tmp_path), "PASS": "only for this test"}
    line = command("key", "init", key, "--passphrase", "env:PASS")
    subprocess.run(line, env=environment, cwd=tmp_path, capture_output=True, check=True)
    der = base64.b64decode("".join(key.read_text().splitlines()[1:-1]))
    integer = rounds.to_bytes(rounds.bit_length() // 8 + 1)
    assert bytes([2, len(integer)]) + integer in der


@pytest.mark.slow
def test_forks_end_with_their_launcher():
    with closing(launcher.Launcher()) as own:
        fork = psutil.Process(own.spawn(signal.pause, Path(os.devnull)))
        assert own.poll(fork.pid) is None
    assert fork.wait(50) is None


def test_no_test_starts_drengine_without_the_launcher():
    other_installations = (
        "replay/promised/",
        "distribution/",
        "unit/evidence/bundle/test_old_evidence",
    )
    starts = ('"-m", "' + 'drengine"', "} -m " + "drengine ")
    files = [
        str(file.relative_to(launcher.TESTS))
        for file in launcher.TESTS.rglob("*.py")
        if any(start in file.read_text("utf-8") for start in starts)
    ]
    own = [file for file in files if not file.startswith(other_installations)]
    assert own == ["support/launcher/__init__.py"]
