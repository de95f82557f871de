"""Steps that a file lists at its end are placed above the step that needs them."""

from drengine.host.runbooks.library import Document, Library, catalogue, find_shipped
from drengine.runbook.loading.loader import check, load_runbook

RUNBOOK = """\
apiVersion: drengine/v1
kind: Runbook
name: small
title: Small
phases: {main: Main}
steps:
  - {id: first, gate: {}}
  - {id: usual, gate: {}, needs: [first, rare]}
  - {id: last, gate: {}}
  - {id: unrelated, gate: {}, phase: main, needs: [last]}
  - {id: before-rare, gate: {}, phase: main, needs: []}
  - {id: rare, gate: {}, phase: main, needs: [before-rare]}
"""


def test_side_steps_come_right_above_the_step_that_needs_them_and_keep_their_lines():
    steps = load_runbook(RUNBOOK, "small.yaml", catalogue()).steps
    assert [(step.id, step.position.line) for step in steps] == [
        ("first", 7),
        ("before-rare", 11),
        ("rare", 12),
        ("usual", 8),
        ("last", 9),
        ("unrelated", 10),
    ]


def test_a_side_step_leaves_the_other_steps_in_their_phase():
    text = RUNBOOK.replace("{main: Main}", "{usual: Usual, main: Main}")
    steps = load_runbook(text, "small.yaml", catalogue()).steps
    assert [step.id for step in steps if step.phase == "usual"] == ["first", "usual", "last"]


def test_an_error_in_a_side_step_has_its_line_in_the_file():
    errors = check(RUNBOOK.replace("[before-rare]", "[befor-rare]"), "small.yaml", catalogue())
    assert [error.line for error in errors] == [12]


def test_an_extension_can_add_a_step_after_a_side_step():
    text = b"""{apiVersion: drengine/v1, kind: Runbook, name: ours, extends: mhsm-full-recovery,
      steps: [{id: our-note, after: adopt-hsm, action: command, with: {run: [echo]}}]}"""
    runbook = Library(catalogue()).load(Document("ours.yaml", text))
    assert "our-note" in runbook.step("create-hsm").needs


def test_the_rebuild_has_its_five_steps_and_their_gates_in_its_first_350_lines():
    runbook = Library(catalogue()).load(find_shipped("mhsm-full-recovery"))
    first_steps = {step.id for step in runbook.steps if step.position.line <= 350}
    assert first_steps >= {"create-hsm", "upload-domain", "backup-target", "restore", "repoint"}
    assert first_steps >= {"declare", "approve-upload", "approve-restore"}
    assert "approve-adoption" not in first_steps
