"""A value in the command of a manual task reaches the program unchanged, and is never run."""

import subprocess

import pytest

from drengine.runbook.expressions.evaluate import evaluate_command
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.step_values import step_values
from drengine.runbook.types.catalogue import WORK, ActionSpec, Catalogue, Parameter, Repeat

VALUES = [
    "plain",
    "",
    "INC-1; touch ran",
    "hsm(prod)",
    'it\'s "so" $(touch ran) `touch ran` $HOME * ! \\',
    "two\ntouch ran",
]
TEMPLATES = {
    "${x}": "{}",
    "a=${x}-end": "a={}-end",
    "'a ${x} b'": "a {} b",
    '"a ${x} b"': "a {} b",
    "\"where id contains '//${x}.hsm' | project id\"": "where id contains '//{}.hsm' | project id",
    "'say \"${x}\"'": 'say "{}"',
    '"\\"${x}\\""': '"{}"',
    "\\'${x}": "'{}",
    '"C:\\${x}"': "C:\\{}",
    '"$(printf %s ${x})"': "{}",
    '"$(printf %s "a ${x}") ${x}"': "a {0} {0}",
    '"`printf %s ${x}`"': "{}",
    "a # it's ${x}": "a",
}


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("template", TEMPLATES)
def test_the_shell_passes_each_value_on_as_it_is(tmp_path, shell, template):
    for value in VALUES:
        text = evaluate_command(f"printf '<%s>' {template}", {"x": value})
        ran = subprocess.run(
            [shell, "-c", text], cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert ran.stdout == f"<{TEMPLATES[template].format(value)}>", text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("template", "value", "expected"),
    [
        ("az x --ids ${x}", ["a b", "c"], "az x --ids 'a b' c"),
        (
            "az x -g ${x} -n y",
            "/subscriptions/s/resourceGroups/g",
            "az x -g g --subscription s -n y",
        ),
        ("az x -q \"'${x}.hsm'\"", "contoso", "az x -q \"'contoso.hsm'\""),
        ("${x}", "az group list", "az group list"),
    ],
)
def test_lists_group_ids_plain_values_and_whole_commands_stay_readable(template, value, expected):
    assert evaluate_command(template, {"x": value}) == expected


def test_only_the_command_of_a_task_is_quoted_and_no_output_twice():
    look = ActionSpec(
        "look", "", (), ("name", "flags"), repeat=Repeat.READ, quoted_outputs=("flags",)
    )
    work = ActionSpec("people.work", "", (Parameter(WORK, ""),), repeat=Repeat.READ)
    specs = {spec.name: spec for spec in (look, work)}
    text = """{apiVersion: drengine/v1, kind: Runbook, name: r, title: R, steps: [
      {id: a, action: look},
      {id: b, work: [{who: Ann, do: "see ${steps.a.outputs.name}",
        command: "az ${steps.a.outputs.name} ${steps.a.outputs.flags}"}]}]}"""
    runbook = load_runbook(text, "r.yaml", Catalogue(actions=specs))
    scope = {"steps": {"a": {"outputs": {"name": "a b", "flags": "-n 'c d'"}}}}
    (task,) = step_values(runbook, runbook.step("b"), specs, scope, may_refuse=True)[WORK]
    assert (task["who"], task["do"], task["command"]) == ("Ann", "see a b", "az 'a b' -n 'c d'")
