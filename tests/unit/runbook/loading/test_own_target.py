"""An action that needs an HSM which the run has created must wait for a step that creates one."""

import json

import pytest

from drengine.host.runbooks.library import catalogue
from drengine.runbook.loading.check_whole import steps_without_own_target
from drengine.runbook.loading.loader import load_runbook

GUARDS = {"after": ["hsm-active"]}
NEW_HSM = {"name": "new", "resource_group": "rg", "location": "x", "purge_protection": False}
CREATE = {"id": "create", "action": "hsm.create", "with": NEW_HSM, "guards": GUARDS}
BACKUP = {"id": "backup", "action": "hsm.backup", "guards": GUARDS}
CHILDREN = {"creates": [CREATE], "backs-up": [BACKUP]}


def runbook_of(steps, **inputs):
    head = {"apiVersion": "drengine/v1", "kind": "Runbook", "name": "small", "title": "Small"}
    return load_runbook(json.dumps({**head, "inputs": inputs, "steps": steps}), "", catalogue())


def refused_in(runbook):
    steps = steps_without_own_target(runbook, lambda name: runbook_of(CHILDREN[name]), catalogue())
    return [step.id for step in steps]


@pytest.mark.parametrize(
    ("steps", "refused"),
    [
        ([BACKUP], ["backup"]),
        ([BACKUP, CREATE], ["backup"]),
        ([CREATE, BACKUP], []),
        ([CREATE, {**BACKUP, "needs": []}], ["backup"]),
        ([{"id": "child", "runbook": "creates"}, BACKUP], []),
        ([{"id": "child", "runbook": "backs-up"}], ["backup"]),
        ([CREATE, {"id": "child", "runbook": "backs-up"}], []),
        ([{**BACKUP, "action": "readiness.backup"}], []),
        ([{**BACKUP, "action": "living.backup"}], []),
    ],
)
def test_a_step_is_refused_unless_it_waits_for_one_that_creates_the_hsm(steps, refused):
    assert refused_in(runbook_of(steps)) == refused


def test_a_runbook_whose_parent_creates_the_hsm_is_accepted():
    assert refused_in(runbook_of([BACKUP], own_target={"type": "bool"})) == []
