"""A result names revoked access that the recovered HSM has again."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.revoked_access import REVOCATION, role

from drengine.actions.access.returned_access import find_returned_access
from drengine.common.errors import AzureError

RESTORE = {"standby": {"name": "spare"}}


@pytest.mark.parametrize(
    ("read", "plan", "claim"),
    [
        ([[SimpleNamespace(**role("P-SRV"))]], {}, "srv has ACCESS AGAIN"),
        ([[SimpleNamespace(**role("p-mi"))]], RESTORE, None),
        (AzureError("refused"), RESTORE, "srv may have ACCESS AGAIN"),
        (AzureError("refused"), {}, None),
    ],
)
def test_a_role_that_is_back_gets_a_task_to_revoke_it_again(read, plan, claim):
    hsm = SimpleNamespace(role_assignments=AsyncMock(side_effect=read))
    ctx = SimpleNamespace(
        cloud=SimpleNamespace(hsm=lambda _: hsm),
        target=SimpleNamespace(name="contoso", uri=""),
        plan=plan,
    )
    task = asyncio.run(find_returned_access(ctx, REVOCATION))
    assert (task and task.text.partition(" in ")[0]) == claim
    assert task is None or "p-srv" in task.command
