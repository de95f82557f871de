"""`status` gives one remedy for an estate that isn't protected."""

from dataclasses import replace

import pytest
from support.recovery_journals import LOCK, RecoveryJournals

from drengine.cli.main import run
from drengine.engine.journal.sqlite import SqliteStore
from drengine.runs.status.view import read_run
from drengine.runs.status.wait_lines import operator_commands


@pytest.fixture
def estate(tmp_path):
    with SqliteStore(tmp_path / "home") as store:
        yield RecoveryJournals(store, "incident")


def test_with_a_kit_the_next_command_is_recover(estate):
    view = read_run(estate.store, estate.follow_up(estate.recover(), LOCK).run)
    assert operator_commands(view)[0].text.startswith("drengine plan mhsm-protect-again")
    view.states[view.root_run] = replace(view.root, copies_to="kit:/mnt/kit")
    assert operator_commands(view)[0].text == "drengine recover"


def test_the_status_of_a_recovery_has_one_remedy(estate, monkeypatch, capsys):
    monkeypatch.delenv("DRENGINE_LAB", raising=False)
    monkeypatch.setenv("DRENGINE_HOME", str(estate.store.home))
    estate.recover()
    run(["status"])
    (remedy,) = [line for line in capsys.readouterr().out.splitlines() if "Next:" in line]
    assert "plan mhsm-protect-again" in remedy
    run(["status", "--all"])
    assert capsys.readouterr().out.count("drengine recover") == 1
