"""The command that continues a recorded run records into the same folder."""

from pathlib import Path

import click
import pytest

from drengine.cli.options import record_run
from drengine.cli.runs.foreground import keep_recording
from drengine.host.home import Home
from drengine.host.record_answers import current_listener


@pytest.mark.parametrize(
    ("shown", "folder", "expected"),
    [
        (
            "drengine resume r-1  # then",
            Path("a b"),
            "drengine resume r-1 --record-answers 'a b'  # then",
        ),
        ("drengine resume r-1", None, "drengine resume r-1"),
        ("drengine approve r-1 start", Path("a"), "drengine approve r-1 start"),
    ],
)
def test_only_the_resume_of_a_recorded_run_gets_the_folder(shown, folder, expected):
    assert keep_recording(shown, folder) == expected


def test_a_run_remembers_its_folder_for_a_resume_from_anywhere(tmp_path, monkeypatch):
    monkeypatch.setenv("DRENGINE_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    home = Home.from_environment()
    with click.Context(click.Command("run")) as context:
        context.params["record_answers"] = Path("answers")
        with record_run(home, "r-1"):
            monkeypatch.chdir("/")
    with click.Context(click.Command("resume")):
        with record_run(home, "r-1") as folder:
            assert (folder, bool(current_listener())) == (tmp_path / "answers", True)
        with record_run(home, "r-2") as folder:
            assert (folder, current_listener()) == (None, None)
