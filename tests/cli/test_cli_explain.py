"""`explain` shows what an action declares, and the lifecycles of runs and steps."""

import pytest

from drengine.engine.state.run import RunStatus, StepStatus

pytestmark = pytest.mark.expensive


def test_an_action_says_when_it_cannot_be_undone_and_what_it_creates(command):
    assert "can't be undone if purge_protection is true: " in command("explain", "hsm.create").out
    assert "undone" not in command("explain", "proof.keys").out
    (spec,) = command("explain", "hsm.create", "-o", "json").document["actions"]
    assert (spec["irreversible"]["when"], spec["creates"]) == ("purge_protection", ["target_hsm"])


def test_an_action_says_which_inputs_it_needs(command):
    (spec,) = command("explain", "hsm.restore", "-o", "json").document["actions"]
    assert "container_url" in spec["needs"]["always"]
    assert "storage_sas" in spec["reads"]
    assert "container_url" in command("explain", "hsm.restore").out


def test_every_permission_of_every_action_is_shown(command):
    actions = command("explain", "actions", "-o", "json").document["actions"]
    asked = {each["name"]: each["permissions"] for each in actions}
    assert "Microsoft.KeyVault/managedHSMs/write" in asked["hsm.create"]["hsm_resource"]
    for name, scopes in asked.items():
        lines = command("explain", name).out.splitlines()
        assert {f"    {each}" for names in scopes.values() for each in names} <= {*lines}


def test_every_state_of_runs_and_steps_is_explained(command):
    shown, text = command("explain", "states", "-o", "json"), command("explain", "states").out
    for name, statuses in (("run", RunStatus), ("step", StepStatus)):
        assert {each["name"] for each in shown.document[name]["statuses"]} == {*statuses}
        assert [status for status in statuses if status not in text] == []
