"""A runbook is shown in words, and the step tables of the shipped pages come from that."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from drengine.host.runbooks.library import Library, catalogue, shipped_runbook_names
from drengine.host.runbooks.show import description_of, outline
from drengine.runbook.expressions.in_words import condition_in_words

ROOT = Path(__file__).resolve().parents[2]
GATE = {"id": "agree", "gate": {"roles": ["cto", "dns-lead"], "approvals": 2, "ask": "Go?"}}
DNS = {"id": "dns", "action": "command", "with": {"run": ["dns", "${run.class}", "a b"]}}


@pytest.fixture
def write(tmp_path):
    def written(name, *steps, **more):
        head = {"apiVersion": "drengine/v1", "kind": "Runbook", "name": name, "title": name}
        (file := tmp_path / f"{name}.yaml").write_text(json.dumps({**head, **more, "steps": steps}))
        return str(file)

    return written


@pytest.fixture(scope="module")
def recovery():
    return Library(catalogue()).by_name("mhsm-full-recovery")


def test_a_recovery_names_its_gates_points_of_no_return_and_checks(command, recovery):
    found = command("runbooks", recovery.name, "-o", "json").document
    steps = {step["id"]: step for phase in found["phases"] for step in phase["steps"]}
    assert [phase["id"] for phase in found["phases"]] == [*recovery.phases]
    assert steps.keys() == {step.id for step in recovery.steps}
    assert {name: step["gates"] for name, step in steps.items() if step["irreversible"]} == {
        "create-hsm": ["declare"],
        "protect-hsm": ["declare"],
        "upload-domain": ["approve-upload"],
        "restore": ["approve-restore"],
        "protect-candidate": ["declare"],
    }
    text = command("runbooks", recovery.name).out
    assert steps["restore"]["checks"]["before"]["H03"] in text
    assert ("H03" in text, "[repoint/approve-repoint]" in text) == (False, True)
    assert max(map(len, text.splitlines())) <= 100


@pytest.mark.parametrize(
    ("condition", "words"),
    [
        ("not (inputs.a and inputs.b > 2)", "input a is false or input b is at most 2"),
        ("not (inputs.a != null)", "input a isn't given"),
        ("inputs.a and (run.x or run.y)", "input a is true and (the run's x is true or the"),
        ("len(plan.groups) == 0", "no SQL Managed Instances use the keys"),
        ("len(plan.groups) != 0", "SQL Managed Instances use the keys"),
        ("len(plan.groups) > 1", "the length of the plan's groups is more than 1"),
        ("coalesce(inputs.a, true)", "input a (by default true) is true"),
        ("not contains(inputs.a, '{x|y}')", "input a doesn't contain '{x|y}'"),
    ],
)
def test_a_condition_keeps_its_meaning_in_words(recovery, condition, words):
    assert condition_in_words(f"${{{condition}}}", recovery).startswith(words)


def test_an_own_runbook_shows_its_people_and_the_commands_of_its_children(command, write):
    write("child", {**DNS, "owner": "Ada", "description": "Moves the zone"})
    text = command("runbooks", write("own", GATE, {"id": "move", "runbook": "child"})).out
    facts = ("cto or dns lead (2 approvals)", "[move/dns]", "Ada", "Moves the zone")
    assert [fact for fact in facts if fact not in text] == []
    assert "dns <the run's class> 'a b'" in text


def test_an_extension_shows_its_added_steps_and_its_approvers_in_children(command, write):
    gates = {"roles": {"database-owner": "dba"}, "approvals": {"approve-repoint": 2}}
    file = write("ours", {**DNS, "after": "switch"}, extends="mhsm-full-recovery", **gates)
    found = description_of(file)
    assert found.extends == "mhsm-full-recovery"
    assert [step.id for *_, step in found.paths() if step.added] == ["dns"]
    text = command("runbooks", file).out
    assert ("[dns] (added)" in text, "dba (2 approvals)" in text) == (True, True)


def test_a_conditional_mark_does_not_hide_what_a_child_always_does(command, write):
    write("child", GATE, {**DNS, "irreversible": True})
    move = {"id": "move", "runbook": "child", "irreversible": "${run.class == 'drill'}"}
    assert "Approval: move/agree" in command("runbooks", write("own", GATE, move), "-omarkdown").out


def test_a_false_mark_does_not_hide_an_irreversible_action(recovery, tmp_path):
    file = tmp_path / "copy.yaml"
    file.write_text(recovery.text.replace("irreversible: true", 'irreversible: "${false}"'))
    assert "restore" in {s.id for *_, s in description_of(str(file)).paths() if s.irreversible}


def test_a_title_cannot_become_markup(command, write):
    file = write("odd", {**GATE, "id": "end", "title": '"] <img>\n``` [a](b) direction LR'})
    page = command("runbooks", file, "-o", "markdown").out
    chart = command("runbooks", file, "-o", "mermaid").out
    assert (page.count("```"), "<img>" in page, "](" in page) == (2, False, False)
    assert (chart in page, '"] ' in chart, "direction LR" in chart) == (True, False, False)


@pytest.mark.parametrize("child", ["own", "missing"])
def test_a_runbook_with_a_circular_or_missing_child_is_refused(command, write, child):
    assert command("runbooks", write("own", {"id": "below", "runbook": child})).code == 3


def test_the_list_is_not_a_diagram(command):
    assert command("runbooks", "-o", "mermaid").code == 2


@pytest.mark.slow
def test_every_shipped_runbook_is_shown_without_expressions():
    for found in map(description_of, shipped_runbook_names()):
        assert [text for _, text in outline(found) if "${" in text] == []
        assert [step.when for *_, step in found.paths() if "the plan's" in step.when] == []
