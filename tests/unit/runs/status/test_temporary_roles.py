"""An open repair's temporary roles are named until the run has removed them."""

from types import SimpleNamespace

import pytest

from drengine.engine.state.run import RunStatus, StepStatus
from drengine.estate.hsm.roles import CRYPTO_OFFICER, CRYPTO_USER
from drengine.runbook.types.catalogue import READ_ACCESS
from drengine.runs.status.temporary_roles import find_temporary_roles

REMOVALS = {"remove-officer": "grant", "remove-all": "grant"}


def repair(*, is_granted=True, done=(), status=RunStatus.STOPPED):
    roles = [
        {"principal": "olga", "role": role, "scope": "/keys/tde"}
        for role in (CRYPTO_USER, CRYPTO_OFFICER)
    ]
    steps = {
        step: SimpleNamespace(status=StepStatus.SUCCEEDED if step in done else StepStatus.PENDING)
        for step in REMOVALS
    }
    root = SimpleNamespace(
        status=status,
        first_record={
            "inputs": {"target_hsm": "contoso"},
            "steps": ["read", *REMOVALS],
            "actions": {"read": READ_ACCESS},
            "removals": REMOVALS,
        },
        steps={"read": SimpleNamespace(outputs={"repairs": {"operator_roles": roles}}), **steps},
        due_removals=REMOVALS.keys() - set(done) if is_granted else (),
    )
    return SimpleNamespace(root=root, root_run="r-1", states={"r-1": root})


@pytest.mark.parametrize(
    ("view", "roles"),
    [
        (repair(is_granted=False), []),
        (repair(), [CRYPTO_USER, CRYPTO_OFFICER]),
        (repair(done=["remove-officer"]), [CRYPTO_USER]),
        (repair(done=REMOVALS), []),
        (repair(status=RunStatus.FINISHED), []),
    ],
)
def test_a_role_is_named_from_its_grant_until_its_removal(view, roles):
    named = [finding.about for finding in find_temporary_roles(view)]
    assert named == [f"olga {role} /keys/tde" for role in roles]
