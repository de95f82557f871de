"""A bug that doesn't end a command leaves a trace, and a check of trust fails closed."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from drengine.common.errors import JournalDamaged
from drengine.common.unexpected import RAISE_VARIABLE, report_if_unexpected, tolerate_unreadable
from drengine.runs.history.task_closures import read_changes, unsigned_ticks


@pytest.fixture
def as_shipped(monkeypatch, command):
    monkeypatch.delenv(RAISE_VARIABLE)
    command("--version")


@pytest.mark.usefixtures("as_shipped")
def test_status_carries_on_after_a_bug_and_names_a_crash_file_without_secrets(
    story, command, home, monkeypatch
):
    run = story().plans().run
    usual = command("status", run, "-o", "json")
    bug = Mock(side_effect=TypeError("backups?sig=hunter2"))
    monkeypatch.setattr("drengine.runs.status.view.RunView.take_summary", bug)
    ended = command("status", run, "-o", "json")
    assert (ended.code, ended.document["run"]) == (usual.code, run)
    (file,) = (home / "crashes").iterdir()
    (line,) = ended.err.splitlines()
    assert str(file) in line
    assert "TypeError: backups?sig=" in file.read_text()
    assert "hunter2" not in file.read_text() + line


@pytest.mark.usefixtures("as_shipped")
def test_a_process_that_keeps_running_reports_each_bug_at_once_and_only_once(home, capsys):
    for bug in (TypeError, KeyError, TypeError):
        with tolerate_unreadable():
            raise bug
    last_lines = [file.read_text().split()[-1] for file in (home / "crashes").iterdir()]
    assert sorted(last_lines) == ["KeyError", "TypeError"]
    assert len(capsys.readouterr().err.splitlines()) == 2


@pytest.mark.usefixtures("as_shipped")
def test_damage_and_outages_are_not_reported_as_bugs(story, command, home):
    with tolerate_unreadable():
        raise JournalDamaged("a document is missing", hint="")
    report_if_unexpected(ConnectionError())
    command("status", story().plans(schema="drengine/plan/v9").run)
    assert not (home / "crashes").exists()


def test_in_tests_a_bug_is_raised():
    with pytest.raises(TypeError), tolerate_unreadable():
        raise TypeError


@pytest.mark.parametrize(
    ("plan", "counts"),
    [({"summary": {}}, True), (None, False), ({}, False), ({"summary": {"kit": 1}}, False)],
)
def test_an_unsigned_closure_counts_only_if_the_run_is_known_to_have_no_kit(
    story, home, plan, counts
):
    told = story()
    if plan is not None:
        told.store.put_document(told.run, "plan", plan)
    history = [{"at": "2026-12-01T10:00:00.000Z", "status": "closed", "note": "done"}]
    task = {"id": "MT-3f9a1c", "title": "A task", "run": told.run, "history": history}
    (home / "corrective.json").write_text(json.dumps({"actions": [], "tasks": [task]}))
    (change,) = read_changes(told.store)
    assert (not change.flaw) == counts
    refused = unsigned_ticks(told.store, told.run, [SimpleNamespace(sha256="tick")])
    assert (not refused) == counts
