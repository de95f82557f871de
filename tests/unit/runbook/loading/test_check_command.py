"""What a step with a command may say, and what is told of it before it runs."""

import json
from typing import Any

import pytest

from drengine.actions.registry import CATALOGUE
from drengine.runbook.loading.lint import lint
from drengine.runbook.loading.loader import check, load_runbook

INPUTS = {
    "script": {"type": "file"},
    "zones": {"type": "string_list"},
    "token": {"type": "secret"},
    "count": {"type": "int"},
    "reason": {"type": "string", "optional": True},
}
GOOD = {
    "run": ["bash", "${inputs.script.path}", "${inputs.count}", 3],
    "check": ["/opt/dns", "show", "${coalesce(inputs.reason, '')}"],
    "outputs": ["record"],
    "environment": {"ZONES": "${join(inputs.zones, ',')}"},
}


def text_of(use: str = "record", **changed: Any) -> str:
    given = {name: value for name, value in {**GOOD, **changed}.items() if value is not None}
    steps = [
        {"id": "switch", "action": "command", "with": given},
        {"id": "ask", "gate": {"ask": f"${{steps.switch.outputs.{use}}}?"}},
    ]
    head = {"apiVersion": "drengine/v1", "kind": "Runbook", "name": "own", "title": "Own"}
    return json.dumps({**head, "inputs": INPUTS, "steps": steps})


def test_a_command_needs_no_rule_and_has_the_outputs_that_it_declares():
    assert check(text_of(), "own", CATALOGUE) == []
    assert check(text_of("exit_code"), "own", CATALOGUE) == []
    (found,) = check(text_of("recrod"), "own", CATALOGUE)
    assert "did you mean 'record'" in found.message


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"run": None}, "command.checked needs 'run'"),
        ({"run": "dns switch"}, "expected a list such as"),
        ({"run": []}, "expected a list such as"),
        ({"run": ["./dns"]}, "looked for in an empty folder"),
        ({"run": ["dns", ["a"]]}, "expected text"),
        ({"run": ["dns", "${inputs.token}"]}, "input 'token' is a secret"),
        ({"run": ["dns", "x=${inputs.token}"]}, "input 'token' is a secret"),
        ({"run": ["dns", "${inputs.script}"]}, "input 'script' is no text but file"),
        ({"check": ["dns", "${inputs.zones}"]}, "input 'zones' is no text but string_list"),
        ({"run": ["dns", "${inputs.recrod}"]}, "there is no input 'recrod'"),
        ({"run": ["dns", "${inputs.reason}"]}, "input 'reason' may have no value"),
        ({"outputs": ["The Record"]}, "expected a name of lower-case letters"),
        ({"outputs": ["record", "output"]}, "has the output 'output' already"),
        ({"outputs": "record"}, "expected a list of names"),
        ({"environment": {"A B": "x"}}, "'A B' cannot be the name of a variable"),
        ({"environment": {"TOKEN": "Bearer ${inputs.token}"}}, "input 'token' is a secret"),
        ({"read_only": True}, "has no `check`"),
        ({"read_only": "${true}"}, "expected true or false"),
        ({"environment": ["A=B"]}, "expected a mapping"),
        ({"comand": ["x"]}, "has no parameter 'comand'"),
    ],
)
def test_what_would_fail_in_the_run_is_told_before(changed, message):
    found = [error.message for error in check(text_of(**changed), "own", CATALOGUE)]
    assert any(message in each for each in found), found


@pytest.mark.parametrize("has_check", [True, False])
def test_a_command_without_a_check_gets_advice(has_check):
    text = text_of() if has_check else text_of(check=None)
    advice = [each.code for each in lint(load_runbook(text, "own", CATALOGUE), CATALOGUE)]
    assert ("no-check" in advice) is not has_check
    assert "no-guard-before" not in advice
