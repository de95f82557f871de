"""Work for people is a step of its own, and what is wrong with it is told with its place."""

import pytest

from drengine.actions.registry import CATALOGUE
from drengine.runbook.loading.loader import check, load_runbook

HEAD = """apiVersion: drengine/v1
kind: Runbook
name: r
title: R
inputs:
  hsm: {type: hsm_name, means: target_hsm}
steps:
  - id: left
"""
WORK = "    work: [{who: Ann, do: 'lock ${inputs.hsm}', command: az lock create, check: lock}]\n"


def test_work_becomes_a_step_that_only_reads():
    (step,) = load_runbook(HEAD + WORK, "r.yaml", CATALOGUE).steps
    assert not CATALOGUE.actions[step.action].changes
    assert step.with_["work"] == [
        {"who": "Ann", "do": "lock ${inputs.hsm}", "command": "az lock create", "check": "lock"}
    ]


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (WORK.replace("check: lock", "check: locks"), "unknown check 'locks'"),
        (WORK.replace("check: lock", "wait: true"), "needs a `check`"),
        (WORK.replace("inputs.hsm", "inputs.hms"), "there is no input 'hms'"),
        (WORK.replace("who: Ann", "by: Ann"), "unknown key 'by'"),
        (WORK + "    with: {a: b}\n", "`with` is not for a step with work"),
        (WORK + "    gate: {ask: really?}\n", "it has gate and work"),
        ("    work: []\n", "at least one entry is needed"),
        ("    action: people.work\n    with: {work: []}\n", "written under the key `work`"),
    ],
)
def test_what_is_wrong_with_work_is_named(wrong, message):
    found = check(HEAD + wrong, "r.yaml", CATALOGUE)
    assert any(message in str(one) for one in found), found
    assert all(one.line in (8, 9, 10) for one in found)
