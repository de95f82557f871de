"""Runbooks are validated without the command line."""

import pytest

from drengine.host.home import Home
from drengine.host.runbooks.library import find_shipped
from drengine.host.runbooks.validate import validate


def test_a_step_added_between_the_branches_of_a_copy_is_valid(tmp_path):
    step = "  - {id: dns, action: command, with: {run: ['true']}}\n"
    text = find_shipped("mhsm-full-recovery").text.decode()
    copy = tmp_path / "ours.yaml"
    copy.write_text(text.replace("  - id: network\n", f"{step}  - id: network\n"))
    assert "id: dns" in copy.read_text()
    assert validate(Home(tmp_path), str(copy)) == (str(copy), [])


def test_a_drill_must_clean_up_after_an_action_that_creates_an_hsm(tmp_path):
    text = find_shipped("mhsm-rehearsal").text.decode()
    copy = tmp_path / "ours.yaml"
    copy.write_text(text.replace("    clean_up: true\n", ""))
    _, (error,) = validate(Home(tmp_path), str(copy), drill=True)
    assert text.splitlines()[error.line - 1] == "  - id: create-hsm"
    assert validate(Home(tmp_path), str(copy))[1] == []


def errors_of_step(tmp_path, step):
    file = tmp_path / "ours.yaml"
    head = "apiVersion: drengine/v1\nkind: Runbook\nname: ours\ntitle: Ours\n"
    file.write_text(f"{head}steps:\n  - {{id: backup, {step}}}\n")
    return validate(Home(tmp_path), str(file))[1]


@pytest.mark.parametrize("guards", ["", ", guards: {after: [target-backed-up]}"])
def test_a_backup_of_an_existing_hsm_is_told_the_right_action_at_once(tmp_path, guards):
    (error,) = errors_of_step(tmp_path, f"action: hsm.backup{guards}")
    assert "readiness.backup" in error.hint


@pytest.mark.parametrize("need", ["backup", "missing"])
def test_wrong_needs_are_reported_for_a_step_with_a_wrong_action(tmp_path, need):
    errors = errors_of_step(tmp_path, f"action: hsm.backup, needs: [{need}]")
    assert any(f"'{need}'" in error.message and "needs" in error.message for error in errors)
