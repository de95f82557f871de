"""The lab offers the command that fits what was lost, with inputs that fit it, too."""

import pytest

from drengine.common.errors import UsageError
from drengine.drills import suggest_commands
from drengine.engine.state.run import RunStatus
from drengine.host.home import Home
from drengine.runbook.yaml import parse_yaml
from drengine.runs.status import command_prefix

STATUS = {
    "source_hsm": {"name": "a--hsm", "location": "westeurope", "state": "there"},
    "resource_group": "rg",
    "security_domain": {"file": "sd.json"},
    "storage": {"account": "a-backups", "container": "hsm"},
    "identity": {"id": "/identity"},
    "clock": {"now_ms": 1_800_000_000_000, "skips_waits": False},
    "instances": [
        {"name": "lost", "location": "WestEurope"},
        {"name": "left", "location": "uksouth"},
    ],
}


@pytest.fixture
def next_words(monkeypatch, tmp_path):
    monkeypatch.setattr(command_prefix, "program", lambda: ["drengine"])
    monkeypatch.setenv("DRENGINE_LAB", str(tmp_path))
    return lambda status: [
        text.split(" -")[0]
        for text in suggest_commands.next_commands(Home(tmp_path), tmp_path, status)
    ]


def test_a_lab_that_skips_waits_suggests_the_guided_recovery(tmp_path):
    status = STATUS | {
        "clock": {"now_ms": 0, "skips_waits": True},
        "security_domain": {"file": "/keys/sd.json"},
    }
    suggest_commands.write_inputs(tmp_path, status)
    (suggestion,) = suggest_commands.next_commands(Home(tmp_path), tmp_path, status)
    assert suggestion.split()[-3:] == ["recover", "--files", "/keys"]


def test_what_was_in_a_lost_region_is_recovered_in_another_one(next_words, tmp_path):
    assert next_words(STATUS) == ["drengine lab exec", "drengine lab disaster"]
    suggest_commands.write_inputs(tmp_path, STATUS, "westeurope")
    found = parse_yaml((tmp_path / "inputs.yaml").read_bytes(), "inputs").value
    assert (found["region"], found["location"]) == ("westeurope", "uksouth")
    assert "inventory" not in found, "none was taken"
    (plan,) = suggest_commands.next_commands(Home(tmp_path), tmp_path, STATUS)
    assert plan.startswith("drengine lab exec -- drengine plan mhsm-region-failover --class drill")
    suggest_commands.forget_inputs(tmp_path)
    assert next_words(STATUS)[-1] == "drengine lab disaster"


def test_an_hsm_that_is_purged_is_recovered_where_it_was(next_words, tmp_path):
    purged = {**STATUS, "source_hsm": {**STATUS["source_hsm"], "state": "purged"}}
    assert next_words(purged) == ["drengine lab exec"]
    found = parse_yaml((tmp_path / "inputs.yaml").read_bytes(), "inputs").value
    assert (found["location"], "written_off" in found) == ("westeurope", False)


def test_an_hsm_that_is_only_deleted_is_brought_back(monkeypatch, tmp_path):
    deleted = {**STATUS, "source_hsm": {**STATUS["source_hsm"], "state": "deleted"}}
    monkeypatch.setattr(command_prefix, "program", lambda: ["drengine"])
    (tmp_path / "inventory.json").touch()
    (plan,) = suggest_commands.next_commands(Home(tmp_path), tmp_path, deleted)
    assert "drengine plan mhsm-recover-deleted --class drill --input hsm=a--hsm" in plan
    assert plan.endswith(f"--input inventory={tmp_path}/inventory.json")
    for runs, words in (["finished", "rolled back"], "plan"), (["finished", "waiting"], "status"):
        monkeypatch.setattr(
            suggest_commands, "_run_statuses", lambda *_, runs=runs: [*map(RunStatus, runs)]
        )
        (next_,) = suggest_commands.next_commands(Home(tmp_path), tmp_path, deleted)
        assert next_.startswith(f"drengine lab exec --home {tmp_path} -- drengine {words}")


def test_a_program_outside_the_path_is_named_for_the_shell_and_for_the_lab(monkeypatch, tmp_path):
    monkeypatch.setattr(command_prefix, "program", lambda: [".venv/bin/drengine"])
    monkeypatch.setenv("DRENGINE_LAB", str(tmp_path))
    take, _ = suggest_commands.next_commands(Home(tmp_path), tmp_path, STATUS)
    assert take.startswith(".venv/bin/drengine lab exec -- .venv/bin/drengine inventory --hsm")
    suggest_commands.write_inputs(tmp_path, STATUS)
    (plan,) = suggest_commands.next_commands(Home(tmp_path), tmp_path, STATUS)
    assert plan.startswith(".venv/bin/drengine lab exec -- .venv/bin/drengine plan mhsm-full")


def test_the_commands_that_protect_work_from_another_folder(monkeypatch, tmp_path):
    monkeypatch.setattr(command_prefix, "program", lambda: ["bin/drengine"])
    monkeypatch.chdir(tmp_path)
    own = {"storage": {"kit_container": ""}, "security_domain": {"file": "sd", "keys": ["k"]}}
    words = " ".join(suggest_commands.protect_lines(tmp_path, own)).split()
    assert {word for word in words if word.endswith("drengine")} == {f"{tmp_path}/bin/drengine"}


def test_with_a_kit_a_loss_leads_to_recover(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "drengine.yaml").touch()
    deleted = {**STATUS, "source_hsm": {**STATUS["source_hsm"], "state": "deleted"}}
    assert (
        suggest_commands.next_commands(Home(tmp_path), tmp_path, deleted)[0].split()[-1]
        == "recover"
    )


def test_a_person_has_a_home_inside_the_lab_and_commands_that_lead_back_to_it(tmp_path):
    assert suggest_commands.home_of(tmp_path, " Ines") == tmp_path / "people" / "ines"
    assert suggest_commands.exec_prefix(tmp_path, "ines").endswith(" --person ines --")
    with pytest.raises(UsageError):
        suggest_commands.home_of(tmp_path, "../ines")
