"""Where the paths of an inputs file and of a campaign point."""

import json
from pathlib import Path

import pytest

from drengine.common.errors import InputError
from drengine.fleet.check_campaign import with_absolute_paths
from drengine.fleet.schedule import read_campaign
from drengine.runs.plans.inputs_file import read_inputs
from drengine.runs.plans.make_plan import load_runbook


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The folder of the inputs file; the current folder is its parent."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ada")
    (tmp_path / "dr" / "people").mkdir(parents=True)
    (tmp_path / "dr" / "a").write_text("one")
    return tmp_path / "dr"


def read(inputs, runbook=None, **typed):
    Path("dr/inputs.yaml").write_text(json.dumps(inputs))
    return read_inputs(Path("dr/inputs.yaml"), typed, runbook)


@pytest.mark.parametrize(
    ("name", "written", "meant"),
    [
        ("inventory", "a", "{}/a"),
        ("inventory", "absent", "{}/absent"),
        ("inventory", "dr/a", "{}/a"),
        ("inventory", "~/a", "/home/ada/a"),
        ("sd_file", "a#hsm", "{}/a#hsm"),
        ("register", "people", "{}/people"),
        ("register", "", ""),
        ("storage_sas", "file:a", "file:{}/a"),
        ("storage_sas", "file:dr/a", "file:dr/a"),
        ("storage_sas", "file:later", "file:later"),
        ("storage_sas", "env:a", "env:a"),
        ("resource_group", "a", "a"),
    ],
)
def test_a_path_counts_from_the_file_or_else_from_the_current_folder(folder, name, written, meant):
    assert read({name: written}) == {name: meant.format(folder)}


def test_the_runbook_says_which_other_inputs_are_files(folder):
    runbook, _ = load_runbook("sqlserver-ekm-repoint")
    assert read({"instances": "a"}, runbook) == {"instances": f"{folder}/a"}


def test_two_different_files_are_refused_unless_the_input_is_overridden(folder):
    Path("a").write_text("one")
    assert read({"sd_file": "a"}) == {"sd_file": f"{folder}/a"}
    Path("a").write_text("two")
    with pytest.raises(InputError, match=f"{folder}/a or {folder.parent}/a"):
        read({"sd_file": "a#hsm"})
    assert read({"sd_file": "a"}, sd_file="~/x") == {"sd_file": "/home/ada/x"}


def test_two_folders_are_compared_by_their_content(folder):
    Path("people").mkdir()
    assert read({"register": "people"}) == {"register": f"{folder}/people"}
    Path("people/ada").write_text("")
    with pytest.raises(InputError):
        read({"register": "people"})


def test_workers_get_the_absolute_paths_of_a_campaign(folder):
    file = folder / "daily.yaml"
    file.write_text(
        "apiVersion: drengine/v1\nkind: Campaign\nname: daily\nrunbook: mhsm-backup-readiness\n"
        "class: routine\nfrom: 2027-01-01T00:00:00Z\nuntil: 2028-01-01T00:00:00Z\n"
        "approvers: people\nhsms: [{name: one, inputs: {sd_file: a}}]\n"
    )
    campaign = read_campaign(with_absolute_paths(file.read_text(), file), "daily")
    assert campaign.approvers == f"{folder}/people"
    assert campaign.members[0].inputs == {"sd_file": f"{folder}/a"}


@pytest.mark.parametrize(
    "line",
    ["reason: für ticket #4711", "admins:\n- see #INC-7", r'inventory: "C:\temp"', "soak: 3000"],
)
def test_a_value_that_was_probably_meant_differently_is_refused_unless_overridden(folder, line):
    (file := folder / "inputs.yaml").write_text(f"# 😀\n{line}", "utf-8-sig", newline="\r\n")
    with pytest.raises(InputError, match=r"inputs\.yaml:[23]:"):
        read_inputs(file, {})
    assert read_inputs(file, {line.partition(":")[0]: "x"})


def test_comments_and_minutes_copied_from_a_plan_are_still_read(folder):
    (file := folder / "inputs.yaml").write_text("a: x # 1\nb: 'x #1'\nc: x #old\nsoak: 600000 #10m")
    assert read_inputs(file, {}) == {"a": "x", "b": "x #1", "c": "x", "soak": 600_000}
