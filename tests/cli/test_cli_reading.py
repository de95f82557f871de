"""What only reads needs no room on the disk and no right to write in the home."""

import os
import resource
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import launcher

from drengine.common.errors import JournalError
from drengine.common.ids import RunId
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import RecordType as R

RUN = RunId("r-0123456789ab")
PACKAGE = str(Path(__file__).resolve().parents[2])
NOBODY = 65534


@pytest.fixture(params=["ended", "killed", "moved"])
def home(home: Path, story, request) -> Path:
    """A home that no process has open, as a process left it."""
    told = story()
    told.tell((R.RUN_OPENED, {"owner": "x", "token": 1}), (R.RUN_WAITING, {"for": ["somebody"]}))
    files = [path for path in home.iterdir() if path.is_file()]
    if request.param == "ended":
        told.store.close()
        return home
    left = {path.name: path.read_bytes() for path in files}
    told.store.close()
    if request.param == "moved":  # by somebody who took only what has content
        del left["drengine.db-shm"]
    for name, content in left.items():
        (home / name).write_bytes(content)
    return home


def no_room() -> None:
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))


@pytest.mark.slow
@pytest.mark.parametrize("words", [("status", RUN), ("watch", RUN), ("journal", "verify", RUN)])
def test_a_full_disk_hides_no_run(home, words):
    ended = subprocess.run(
        launcher.real_command(*words),
        env={
            **os.environ,
            "PYTHONPATH": PACKAGE,
            "DRENGINE_HOME": str(home),
            "PYTHONDONTWRITEBYTECODE": "1",
        },
        preexec_fn=no_room,
        capture_output=True,
        text=True,
        check=False,
    )
    assert RUN in ended.stdout, ended.stderr
    assert ended.returncode == (5 if words[0] == "watch" else 0)


def test_a_bug_is_told_although_there_is_no_room_for_its_traceback(tmp_path):
    told = "from drengine.cli.crash import record_crash; print(record_crash(ValueError()).message)"
    ended = subprocess.run(
        [sys.executable, "-B", "-c", told],
        env={
            **os.environ,
            "PYTHONPATH": PACKAGE,
            "DRENGINE_HOME": str(tmp_path),
            "TMPDIR": str(tmp_path),
        },
        preexec_fn=no_room,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "a bug in drengine: ValueError" in ended.stdout, ended.stderr
    assert "neither the state directory nor a temporary folder can be written" in ended.stdout


@contextmanager
def somebody_else() -> Iterator[None]:
    """Be a user who may not write: root may, whatever the modes say."""
    before = os.geteuid()
    if before == 0:
        os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(before)


@pytest.fixture
def read_only(home) -> Iterator[Path]:
    place = Path(tempfile.mkdtemp(prefix="read-only-"))
    shutil.copytree(home, place / "home")
    for path in (place, *place.rglob("*")):
        path.chmod(0o555 if path.is_dir() else 0o444)
    yield place / "home"
    for path in (place, place / "home", *place.rglob("*")):
        path.chmod(0o700)
    shutil.rmtree(place)


def test_a_read_only_home_is_read_by_whoever_may(read_only):
    with somebody_else(), SqliteStore(read_only, only_reads=True) as store:
        assert [row.run for row in store.runs()] == [RUN]
        assert [record.type for record in store.read(RUN)][-1] is R.RUN_WAITING
        assert store.living_owner(RUN) is None


def test_no_advice_for_a_home_that_cannot_be_written_leads_to_a_second_recovery(read_only):
    with (
        somebody_else(),
        pytest.raises(JournalError, match=r"Permission denied|not writable") as refused,
    ):
        SqliteStore(read_only)
    assert "Do not choose another state directory" in refused.value.hint
    assert "drengine status" in refused.value.hint


@pytest.mark.parametrize("home", ["ended"], indirect=True)
def test_a_home_that_may_not_be_looked_into_is_not_called_empty(home, command):
    home.chmod(0)
    try:
        with somebody_else():
            ended = command("status")
    finally:
        home.chmod(0o700)
    assert ended.code == 14
    assert "cannot be read: Permission denied" in ended.err
    assert "drengine plan" not in ended.out + ended.err
