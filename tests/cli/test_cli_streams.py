"""Who reads what a command tells: away, asleep, or a full disk."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support import launcher

from drengine.cli.streams import Stream

pytestmark = pytest.mark.expensive

PACKAGE = str(Path(__file__).resolve().parents[2])
TELLS = """
import sys
from pathlib import Path
from drengine.cli import output, streams
streams.prepare()
streams.write_in_background()
for number in range(4_000):
    output.say(f"line {number} " + "." * 100)
Path(sys.argv[1]).write_text("recovered")
streams.finish(soon=sys.argv[2] == "soon")
"""


def tell(tmp_path: Path, out: object, *, soon: bool) -> subprocess.Popen[bytes]:
    words = [sys.executable, "-c", TELLS, str(tmp_path / "done"), "soon" if soon else "late"]
    return subprocess.Popen(words, stdout=out, env={**os.environ, "PYTHONPATH": PACKAGE})


def test_a_reader_that_does_not_read_holds_up_neither_a_run_nor_its_end(tmp_path):
    with tell(tmp_path, subprocess.PIPE, soon=True) as process:
        assert process.wait(timeout=30) == 0
    assert (tmp_path / "done").read_text() == "recovered"


def test_a_slow_reader_gets_every_line(tmp_path):
    with tell(tmp_path, subprocess.PIPE, soon=False) as process:
        while not (tmp_path / "done").exists():
            assert process.poll() is None
        lines = process.stdout.read().splitlines()
        assert process.wait(timeout=30) == 0
    assert [line.split()[1] for line in lines] == [b"%d" % number for number in range(4_000)]


def test_a_reader_that_went_away_does_not_end_a_run(tmp_path):
    reading, writing = os.pipe()
    os.close(reading)
    with tell(tmp_path, writing, soon=False) as process:
        os.close(writing)
        assert process.wait(timeout=30) == 0
    assert (tmp_path / "done").exists()


full = pytest.mark.skipif(not Path("/dev/full").exists(), reason="there is no /dev/full here")


@full
def test_a_full_disk_under_its_log_does_not_end_a_run(tmp_path):
    with Path("/dev/full").open("wb") as log, tell(tmp_path, log, soon=False) as process:
        assert process.wait(timeout=30) == 0
    assert (tmp_path / "done").exists()


def drengine(tmp_path: Path, *words: str, **how: object) -> subprocess.CompletedProcess[str]:
    places = {"PYTHONPATH": PACKAGE, "DRENGINE_HOME": str(tmp_path / "home")}
    return subprocess.run(
        launcher.command(*words),
        env={**os.environ, **places},
        stderr=subprocess.PIPE,
        text=True,
        check=False,
        **how,
    )


def test_a_long_text_of_which_only_the_beginning_is_read_is_no_fault(tmp_path):
    reading, writing = os.pipe()
    os.close(reading)
    ended = drengine(tmp_path, "explain", "guide", stdout=writing)
    os.close(writing)
    assert (ended.returncode, ended.stderr) == (0, "")


@full
def test_a_command_that_only_prints_says_that_its_output_is_cut_off(tmp_path):
    with Path("/dev/full").open("wb") as out:
        ended = drengine(tmp_path, "explain", "exit-codes", stdout=out)
    assert ended.returncode == 3
    assert "writing to standard output: No space left on device" in ended.stderr
    assert "bug" not in ended.stderr


def test_a_command_works_without_standard_output(tmp_path):
    ended = drengine(tmp_path, "status", preexec_fn=lambda: os.close(1))
    assert (ended.returncode, ended.stderr) == (0, "")


def test_a_full_pipe_that_does_not_block_is_waited_for(monkeypatch):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    read = []
    monkeypatch.setattr("select.select", lambda *_: read.append(os.read(reader, 1 << 20)))
    Stream(writer).write_all(bytes(200_000))
    os.close(writer)
    with os.fdopen(reader, "rb") as rest:
        assert sum(map(len, read)) + len(rest.read()) == 200_000
