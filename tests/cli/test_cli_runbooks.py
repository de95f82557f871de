"""Runbooks are listed by their situation, and one of your own begins with a file that is valid."""

import json
import re
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from drengine.engine.trust.keys import make_key, public_pem
from drengine.host.runbooks.library import catalogue, shipped_runbook_names
from drengine.runbook.yaml import parse_yaml

pytestmark = pytest.mark.expensive

ROOT = Path(__file__).resolve().parents[2]
PAGE = re.compile(r"\]\(\.\./\.\./runbooks/([\w-]+)\.md\)")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def listed(command):
    return command("runbooks", "-o", "json").document["runbooks"]


def test_the_manual_has_the_runbooks_that_the_program_lists(command):
    index = (ROOT / "docs/reference/shipped-runbooks.md").read_text("utf-8")
    assert set(PAGE.findall(index)) == {each["runbook"] for each in listed(command)}


def test_runbooks_of_the_folder_are_listed_and_a_broken_one_says_so(command, folder):
    command("new", "move-dns")
    (folder / "inputs.yaml").write_text("group: logs\n")
    broken = (folder / "move-dns.yaml").read_text().replace("action: command", "action: comand")
    (folder / "broken.yml").write_text(broken)
    own, wrong = [each for each in listed(command) if not each["shipped"]]
    assert (own["runbook"], own["situation"]) == ("move-dns.yaml", "a change to an HSM is planned")
    assert (wrong["runbook"], "did you mean 'command'" in wrong["error"]) == ("broken.yml", True)
    assert "\nIn this folder\n" in command("runbooks").out


def test_a_new_runbook_is_valid_and_gets_no_advice(command):
    made = command("new", "move-dns")
    assert (made.code, "Next: drengine validate move-dns.yaml" in made.out) == (0, True)
    assert command("validate", "move-dns.yaml").code == 0
    assert command("lint", "--strict", "move-dns.yaml").code == 0


@pytest.mark.parametrize("source", shipped_runbook_names())
def test_a_copy_of_a_shipped_runbook_is_valid_under_its_new_name(command, folder, source):
    assert command("new", "our-own", "--from", source).code == 0
    assert "\nname: our-own\n" in (folder / "our-own.yaml").read_text()
    assert command("validate", "our-own.yaml").code == 0


def test_the_schema_that_a_new_file_names_accepts_it_and_finds_mistakes(command, folder):
    command("new", "ours", "--extends", "mhsm-full-recovery")
    command("new", "move-dns")
    extension = (folder / "ours.yaml").read_text()
    schema_file = extension.splitlines()[0].partition("$schema=")[2]
    validator = Draft202012Validator(json.loads((folder / schema_file).read_text()))

    def is_valid(text: str) -> bool:
        return validator.is_valid(parse_yaml(text, "test").value)

    assert is_valid(extension)
    assert is_valid(extension.replace("after: verify", "after: databases-online"))
    assert is_valid((folder / "move-dns.yaml").read_text())
    assert is_valid((ROOT / "runbooks/mhsm-full-recovery.yaml").read_text("utf-8"))
    assert not is_valid(extension.replace("after: verify", "after: swich"))
    assert not is_valid(extension.replace("[echo, replace this command]", "echo hello"))


def test_validate_warns_of_double_braces_and_still_accepts_the_file(command, folder):
    command("new", "move-dns")
    file = folder / "move-dns.yaml"
    file.write_text(file.read_text().replace("${inputs.source_hsm}", "{{ source_hsm }}"))
    validated = command("validate", file)
    assert (validated.code, "${inputs.source_hsm}" in validated.err) == (0, True)


def test_a_runbook_without_a_drill_gets_the_commands_that_run_it_in_a_lab(command):
    command("new", "move-dns")
    refused = command("drill", "move-dns.yaml")
    assert refused.code == 2
    assert (
        "drengine lab exec -- drengine plan move-dns.yaml --input source_hsm=VALUE" in refused.err
    )
    assert "--input storage_sas=mint:user-delegation" in refused.err


def test_running_a_runbook_gives_the_command_that_plans_it(command):
    command("new", "move-dns")
    refused = command("run", "move-dns.yaml")
    assert (refused.code, "drengine plan move-dns.yaml --class drill" in refused.err) == (3, True)


def test_a_key_test_gets_the_advice_to_say_that_it_recovers_nothing(command, folder):
    command("new", "move-dns")
    file = folder / "move-dns.yaml"
    file.write_text(file.read_text().replace("recovers: false", ""))
    assert "[recorded-as-recovery]" in command("lint", file).out


@pytest.mark.parametrize(("address", "code"), [("tcp:sql,3342", 3), ('"tcp:sql,3342"', 0)])
def test_an_address_that_its_comma_splits_gets_advice(command, folder, address, code):
    command("new", "move-dns")
    file = folder / "move-dns.yaml"
    file.write_text(file.read_text().replace("[echo, ", f"[sqlcmd, -S, {address}, "))
    linted = command("lint", "--strict", file)
    assert (linted.code, "[split-address]" in linted.out) == (code, bool(code))


def test_the_examples_that_the_list_of_actions_begins_with_are_valid(command, folder):
    examples = command("explain", "actions").out.partition("\nAll actions\n")[0]
    (folder / "examples.yaml").write_text(examples[examples.index("apiVersion") :])
    assert examples.count("- id: ") == 12
    assert command("validate", "examples.yaml").code == 0


def test_an_action_is_explained_with_its_own_example(command):
    explained = command("explain", "readiness.backup").out
    assert re.findall("action: (.*)", explained) == ["readiness.backup"]


def test_explain_lists_every_fact(command):
    assert catalogue().observations <= set(re.split(r"[\s,]+", command("explain", "facts").out))


def test_no_file_is_written_over(command, folder):
    (folder / "move-dns.yaml").write_text("mine")
    refused = command("new", "move-dns")
    assert (refused.code, "exists already" in refused.err) == (3, True)
    assert (folder / "move-dns.yaml").read_text() == "mine"


@pytest.mark.parametrize("arguments", [("../up",), ("Move DNS",), ("own", "--from", "mhsm-ful")])
def test_what_cannot_be_written_leaves_nothing(command, folder, arguments):
    assert command("new", *arguments).code == 3
    assert list(folder.glob("**/*.yaml")) == []


CHILD = """\
apiVersion: drengine/v1
kind: Runbook
name: child
title: A child
inputs:
  zone: {type: string}
  script: {type: file}
  count: {type: int, default: 1}
steps:
  - id: agree
    gate: {roles: [network-lead], ask: Shall it be?, approvals: 2}
"""
PARENT = """\
apiVersion: drengine/v1
kind: Runbook
name: parent
title: A parent
inputs:
  zone: {type: string}
  script: {type: file}
steps:
  - id: below
    runbook: child
    with: {zone: "${inputs.zone}", script: "${inputs.script}", count: 3}
"""


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("", "", ""),
        ('zone: "${inputs.zone}", ', "", "runbook 'child' needs the input 'zone' in `with`"),
        ("{zone:", "{zoone:", "has no input 'zoone'; did you mean 'zone'?"),
        ("{inputs.script}", "{inputs.zone}", "expected a file, but input 'zone' is text"),
        ("count: 3", "count: three", "input 'count' of runbook 'child': expected a whole number"),
        ("runbook: child", "runbook: chidl", "there is no runbook 'chidl'"),
        ("runbook: child", "runbook: parent", "in a circle: parent -> parent"),
    ],
)
def test_what_a_child_runbook_would_not_take_is_told_before_the_plan(
    command, folder, old, new, message
):
    (folder / "child.yaml").write_text(CHILD)
    (folder / "parent.yaml").write_text(PARENT.replace(old, new))
    ended = command("validate", "parent.yaml")
    assert (ended.code, message in ended.out) == (3 if message else 0, True), ended.out


def test_a_role_that_too_few_people_hold_is_told(command, folder):
    (folder / "child.yaml").write_text(CHILD)
    (folder / "parent.yaml").write_text(PARENT)
    for name in ("ada", "bruno"):
        (folder / f"{name}.pem").write_text(public_pem(make_key()))
        enter = ("key", "trust", "trust", name, "--public", f"{name}.pem")
        assert command(*enter, "--role", "network-lead").code == 0
        ended = command("validate", "parent.yaml", "--approvers", "trust")
        told = "'agree' needs 2 approvers with the role network-lead, but has only ada" in ended.out
        assert (ended.code, told) == ((3, True) if name == "ada" else (0, False)), ended.out


def test_a_drill_that_leaves_what_it_makes_is_told_where_it_is_asked_for(command):
    command("new", "move-dns")
    ended = command("validate", "--drill", "move-dns.yaml")
    assert (ended.code, "would leave what step 'smoke-test' makes" in ended.out) == (3, True)
    assert command("validate", "--drill", *shipped_runbook_names()).code == 0


@pytest.mark.parametrize(
    ("delivery", "message"),
    [
        ("kind: restore_blob", "needs `exchange` in `expects`"),
        ("kind: file, expects: {size: '3'}", "nothing of a file is compared with 'size'"),
        ("kind: note, expects: {sha256: x}", "nothing of a note is compared with 'sha256'"),
    ],
)
def test_a_delivery_that_could_not_be_checked_is_told(command, folder, delivery, message):
    gate = "gate: {roles: [network-lead], ask: Shall it be?, approvals: 2}"
    (folder / "own.yaml").write_text(CHILD.replace(gate, f"delivery: {{{delivery}}}"))
    ended = command("validate", "own.yaml")
    assert (ended.code, message in ended.out) == (3, True), ended.out
