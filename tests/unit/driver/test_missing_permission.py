"""A request that Resource Manager refuses for a missing permission."""

from dataclasses import replace

import pytest
from support.two_step_run import RUN, SPEC, Change, TwoStepRun

from drengine.actions.registry import REGISTRY
from drengine.common.errors import NotAuthorized
from drengine.runbook.types.catalogue import Repeat
from drengine.runs.status.next_commands import next_commands
from drengine.runs.status.view import read_run

WRITE = "Microsoft.Sql/managedInstances/encryptionProtector/write"
PERMISSION = f"{WRITE} (role SQL Managed Instance Contributor)"
SWITCH = "az sql mi tde-key set -g sql --mi first"


def refuse(monkeypatch, permission: str, *, may_be_delegated: bool) -> tuple[list[str], str]:
    """Return the next az commands and the step's hint after its request was refused."""
    small = TwoStepRun(Change(replace(SPEC, may_be_delegated=may_be_delegated)))
    monkeypatch.setattr(Change, "manual", lambda *_: SWITCH)
    message = f"The client does not have authorization to perform action '{permission}' over scope"
    refusal = NotAuthorized(message, status=403, service_code="AuthorizationFailed")
    small.change.answers.append(refusal)
    small.approve()
    small.drive()
    view = read_run(small.store, RUN)
    (hint,) = (step.error["hint"] for step in view.root.steps.values() if step.error)
    return [str(line) for line in next_commands(view) if line.text.startswith("az ")], hint


def test_the_next_lines_have_the_command_for_someone_who_has_the_permission(monkeypatch):
    commands, _ = refuse(monkeypatch, WRITE, may_be_delegated=True)
    assert commands == [f"{SWITCH}   # for someone who has the permission {PERMISSION}"]


def test_any_other_step_names_the_permission_and_offers_no_command(monkeypatch):
    commands, hint = refuse(monkeypatch, WRITE, may_be_delegated=False)
    assert (commands, hint) == ([], f"The operator lacks the permission {PERMISSION}.")


def test_a_refused_read_offers_no_command(monkeypatch):
    commands, _ = refuse(monkeypatch, "Microsoft.Sql/managedInstances/read", may_be_delegated=True)
    assert commands == []


@pytest.mark.parametrize(
    "name", [name for name, action in REGISTRY.actions.items() if action.spec.may_be_delegated]
)
def test_no_destructive_or_irreversible_action_is_delegated(name):
    spec = REGISTRY.actions[name].spec
    assert spec.irreversible is None
    assert spec.repeat in (Repeat.BY_NAME, Repeat.HARMLESS)
    assert "DELETE" not in spec.rest
