"""`validate` refuses wrong types and values in scripts, and a stored runbook still loads."""

import asyncio
import json

import pytest
from support.two_step_run import RUN, WHERE

from drengine.host.runbooks.library import catalogue, shipped_runbook_names
from drengine.host.runbooks.validate import validate
from drengine.protect.check.findings import open_run_findings
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.known_outputs import KNOWN_OUTPUTS
from drengine.runbook.types.runbook import RunClass

HEAD = """\
apiVersion: drengine/v1
kind: Runbook
name: ours
title: Ours
inputs:
  note: {type: string, default: "120"}
  size: {type: string, choices: [small, large], default: small}
  count: {type: int, default: 1}
  limit: {type: int, optional: true}
  flag: {type: bool, optional: true}
  window: {type: duration, default: 1h}
  start: {type: time, default: now}
  names: {type: string_list, default: []}
  anything: {type: object, default: {}}
steps:
  - {id: a, action: command, with: {run: [echo], outputs: [x]}}
"""


def gate(condition):
    return f'  - id: b\n    when: "${{{condition}}}"\n    gate: {{ask: Continue}}\n'


def runs(*arguments, **more):
    return f"  - {{id: b, action: command, with: {json.dumps({'run': arguments, **more})}}}\n"


@pytest.fixture
def errors_of(tmp_path):
    def check(steps, head=HEAD):
        (tmp_path / "ours.yaml").write_text(head + steps)
        return validate(None, str(tmp_path / "ours.yaml"))[1]

    return check


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("steps.a.outputs.x > '30'", "number(steps.a.outputs.x) > 30"),
        ("steps.a.outputs.x > 30", "number(steps.a.outputs.x) > 30"),
        ("steps.a.outputs.x == 30", "number(steps.a.outputs.x) == 30"),
        ("steps.a.outputs.x", "boolean(steps.a.outputs.x)"),
        ("steps.a.outputs.exit_code", "steps.a.outputs.exit_code > 0"),
        ("steps.a.outputs.exit_code == '0'", "steps.a.outputs.exit_code == 0"),
        ("steps.a.outputs.x < inputs.start", "time(steps.a.outputs.x) < inputs.start"),
        ("inputs.window > '30m'", "inputs.window > duration('30m')"),
        ("inputs.note", "boolean(inputs.note)"),
        ("inputs.names", "len(inputs.names) > 0"),
        ("inputs.flag", "coalesce(inputs.flag, false)"),
        ("inputs.anything.x > '30'", "inputs.anything.x > 30"),
        ("'a' in inputs.note", "contains(inputs.note, 'a')"),
        (
            "coalesce(steps.a.outputs.x, false) == true",
            "boolean(coalesce(steps.a.outputs.x, false)) == true",
        ),
    ],
)
def test_a_refusal_has_its_place_and_shows_a_form_that_is_accepted(errors_of, wrong, right):
    (error,) = errors_of(gate(wrong))
    assert (error.line, error.column) == (18, 11)
    assert right in error.hint
    assert errors_of(gate(right)) == []


@pytest.mark.parametrize(
    ("condition", "is_accepted"),
    [
        ("inputs.limit > 3", False),
        ("inputs.limit != null and inputs.limit > 3", True),
        ("inputs.limit == null or inputs.limit > 3", True),
        ("inputs.limit != null or inputs.limit > 3", False),
        ("coalesce(inputs.limit, 0) > 0 and inputs.limit < 9", True),
        ("inputs.start > '2026-11-22T03:00:00Z'", True),
        ("inputs.start > 3", False),
        ("inputs.window > duration('soon')", False),
        ("inputs.anything.x", True),
        ("len(inputs.count) > 0", False),
        ("inputs.note.x", False),
    ],
)
def test_a_condition_is_accepted_only_if_it_fits_every_value(errors_of, condition, is_accepted):
    assert (errors_of(gate(condition)) == []) is is_accepted


@pytest.mark.parametrize(
    "step",
    [
        '{id: b, gate: {ask: "Stop ${inputs.names}?"}}',
        '{id: b, gate: {ask: "At most ${inputs.limit}?"}}',
        '{id: b, action: command, with: {run: [echo, "${coalesce(inputs.names)}"]}}',
        '{id: b, action: command, with: {run: [echo], environment: {N: "${inputs.limit}"}}}',
    ],
)
def test_a_value_that_can_be_no_text_is_refused_once(errors_of, step):
    assert [error.line for error in errors_of(f"  - {step}\n")] == [17]


def test_a_step_may_use_an_input_that_its_condition_has_tested(errors_of):
    step = '  - {id: b, when: "${inputs.limit != null}", gate: {ask: "Stop at ${inputs.limit}?"}}\n'
    assert errors_of(step) == []


NOTE = "echo ${inputs.note}"


@pytest.mark.parametrize(
    "arguments",
    [
        ("sh", "-c", NOTE),
        ("/bin/bash", "-euo", "pipefail", "-c", NOTE),
        ("bash", "-lc", "--", "${steps.a.outputs.x}"),
        ("sh", "-c", "echo ${inputs.anything.x}"),
        ("kubectl", "exec", "pod", "--", "sh", "-c", NOTE),
        ("python3.12", "-I", "-c", NOTE),
        ("python", "-cprint(${inputs.note})"),
        ("pwsh", "-NoProfile", "-ExecutionPolicy", "Bypass", "-Command", "echo", "${inputs.note}"),
        ("powershell.exe", "-NoProfile", NOTE),
        ("cmd", "/C", NOTE),
        ("sudo", "perl", "-e", NOTE),
        ("node", "--eval=${inputs.note}"),
        ("awk", "-v", "a=1", NOTE),
        ("ssh", "-i", "/key", "host", "echo", "${inputs.note}"),
        ("sqlcmd", "-S", "server", "-Q", NOTE),
        ("az", "vm", "run-command", "invoke", "--scripts", NOTE),
        ("az", "vm", "run-command", "invoke", "--scripts", "cd /", NOTE),
        ("az", "aks", "command", "invoke", "--command", NOTE),
        ("kubectl", "exec", "db", "--", "psql", "-Xc", NOTE),
        ("mysql", "-Nse", NOTE),
        ("sqlcmd", "/Q", NOTE),
        ("pwsh", "-co", NOTE),
    ],
)
def test_free_text_in_a_script_is_refused(errors_of, arguments):
    for step in (runs(*arguments), runs("echo", check=arguments)):
        (error,) = errors_of(step)
        assert "environment: {VALUE: " in error.hint


@pytest.mark.parametrize(
    "arguments",
    [
        ("sh", "-c", 'echo "$0"', "${inputs.note}"),
        ("sh", "-c", "echo ${inputs.count} ${inputs.size} ${inputs.start} ${run.id} $${HOME}"),
        ("sh", "-c", "sleep ${number(steps.a.outputs.x)}"),
        ("bash", "/opt/script.sh", "-c", "${inputs.note}"),
        ("python3", "-c", "print(1)", "${inputs.note}"),
        ("python3", "-m", "tool", "-c", "${inputs.note}"),
        ("pwsh", "-File", "/opt/script.ps1", "-c", "${inputs.note}"),
        ("awk", "-v", "a=${inputs.note}", "{print a}", "${inputs.note}"),
        ("ssh", "-l", "${inputs.note}", "${inputs.note}", "uptime"),
        ("az", "ssh", "vm", "-n", "${inputs.note}"),
        ("grep", "-c", "${inputs.note}"),
        ("az", "vm", "run-command", "invoke", "--scripts", "ls", "-n", "${inputs.note}"),
        ("docker", "run", "-e", "A=${inputs.note}", "mysql"),
    ],
)
def test_a_value_that_stays_data_is_accepted(errors_of, arguments):
    assert errors_of(runs(*arguments)) == []


@pytest.mark.parametrize("script", ["cd ${HOME}", "cd ${HOME:-/}"])
def test_a_variable_of_the_shell_is_refused_with_its_escape(errors_of, script):
    (error,) = errors_of(runs("sh", "-c", script))
    assert "$${" in error.hint


def test_a_refusal_in_an_extension_has_the_place_of_its_expression(errors_of):
    head = (
        "apiVersion: drengine/v1\nkind: Runbook\nname: ours\nextends: mhsm-full-recovery\nsteps:\n"
    )
    step = gate("steps.create-hsm.outputs.uri") + "    after: restore\n    required: true\n"
    (error,) = errors_of(step, head)
    assert (error.line, error.column) == (7, 11)


@pytest.mark.expensive
@pytest.mark.parametrize("name", shipped_runbook_names())
def test_a_shipped_runbook_has_no_such_mistake(name):
    assert validate(None, name)[1] == []


def test_every_output_of_a_built_in_action_has_a_type():
    built_in = [
        spec for spec in catalogue().actions.values() if spec.name not in catalogue().others
    ]
    assert {name for spec in built_in for name in spec.outputs} <= KNOWN_OUTPUTS.keys()


@pytest.mark.parametrize(
    "step", [gate("inputs.note > '30'"), gate("inputs.note"), runs("sh", "-c", NOTE)]
)
def test_a_stored_runbook_is_planned_with_that_step_and_the_check_reports_it(step):
    plan = asyncio.run(
        make_plan(
            runbook=load_runbook(HEAD + step, "ours.yaml", catalogue()),
            given={},
            run_class=RunClass.INCIDENT,
            cloud=WHERE,
            created_at="2026-11-22T03:00:00.000Z",
            tool_version="0",
            catalogue=catalogue(),
            discover=None,
            load=None,
            read_file=None,
            allow_lab_names=True,
        )
    )
    planned = [*plan.summary["gates"], *plan.summary["commands"]]
    assert "b" in [entry["step"] for entry in planned]
    assert len([line for line in plan.summary["warnings"] if "inputs.note" in line]) == 1
    assert [found.rule for found in open_run_findings(RUN, plan.root)] == ["runbook-expression"]
