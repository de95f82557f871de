"""A lab whose clock is stopped says how to continue."""

import shlex

import pytest

from drengine.cli.main import run
from drengine.lab import commands

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DRENGINE_HOME", str(tmp_path / "state"))
    commands.up(tmp_path / "lab", skips_waits=True)
    yield tmp_path / "lab"
    commands.down(tmp_path / "lab")


def test_after_a_disabled_key_the_printed_command_passes_the_time_until_it_shows(folder, capsys):
    before_ms = commands.status(folder)["clock"]["now_ms"]
    assert run(["lab", "disaster", "key-disabled", "--home", str(folder)]) == 0
    words = shlex.split(capsys.readouterr().out.splitlines()[-1])
    assert run(words[words.index("lab") :]) == 0
    assert commands.status(folder)["clock"]["now_ms"] - before_ms == 900_000


def test_a_fresh_lab_warns_of_the_configuration_of_the_old_one(folder, capsys):
    (folder.parent / "drengine.yaml").touch()
    assert run(["lab", "up", "--fresh", "--skip-waits", "--home", str(folder)]) == 0
    assert "drengine.yaml" in capsys.readouterr().err
