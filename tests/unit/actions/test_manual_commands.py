"""The az commands that do a step by hand: they name what the plan knows."""

from dataclasses import replace

import pytest
from support.fake_reads import context

from drengine.actions.registry import REGISTRY
from drengine.runbook.types.runbook import Step, StepKind

ID = "/subscriptions/s/resourceGroups/sql/providers/Microsoft.Sql/managedInstances/"
ON_TARGET = "https://new.managedhsm.azure.net/keys/tde/v1"


def member(name, role):
    uri = "https://old.managedhsm.azure.net/keys/tde/v1"
    known = {"id": ID + name, "name": name, "resource_group": "sql", "location": "westus3"}
    return {**known, "role": role, "protector": {"uri": uri}}


def told(action, *, members, outputs=None, **values):
    group = {"members": members, "failover_group": None}
    steps = (Step("who-is-who", StepKind.ACTION, action="sql.roles"),)
    ctx = context(None, values={"group": group, **values}, outputs=outputs or {}, steps=steps)
    return REGISTRY.actions[action].manual(replace(ctx, inputs={"target_hsm": "new"}))


PAIR = [member("first", "Primary"), member("second", "Secondary")]


@pytest.mark.parametrize(
    ("action", "command"),
    [
        ("sql.link_keys", f"az sql mi key create -g sql --mi second -k {ON_TARGET}"),
        ("sql.set_protector", f"tde-key set -g sql --mi second -t AzureKeyVault -k {ON_TARGET}"),
        ("sql.validate", f"{ID}second/validateAzureKeyVaultEncryptionKey"),
        ("sql.reevaluate", f'"{ID}second/reevaluateInaccessibleDatabaseState'),
        ("proof.databases", "az sql midb list -g sql --mi second "),
        ("sql.roles", "az sql mi show -g sql -n second"),
    ],
)
def test_a_command_by_hand_names_instance_and_key(action, command):
    assert command in told(action, members=PAIR, role="Secondary")


def test_after_a_failover_it_names_the_instance_that_has_the_role_now():
    now = {"who-is-who": {"primary": f"{ID}second", "secondary": f"{ID}first"}}
    said = told("sql.set_protector", members=PAIR, role="Secondary", outputs=now)
    assert "--mi first" in said


def test_what_a_plan_does_not_know_is_left_to_fill_in():
    assert "-g RG --mi INSTANCE" in told("sql.link_keys", members=[], role="Primary")


@pytest.mark.parametrize("action", ["sql.link_keys", "sql.set_protector"])
def test_a_command_for_another_team_names_the_subscription(action):
    assert told(action, members=PAIR, role="Primary").endswith(" --subscription s")
