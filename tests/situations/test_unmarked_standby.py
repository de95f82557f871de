"""A standby whose tags can't be written takes over all the same."""

from pathlib import Path

import pytest

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_every_instance_gets_its_key_and_the_mark_is_a_manual_task(hold):
    def refuse_updates(lab: Path) -> None:
        hsm = {"path": ".*/managedHSMs/[^/]+", "kind": "status", "count": 0}
        commands.add_fault(lab, **hsm, method="PATCH", status=500, code="InternalError")
        commands.add_fault(lab, **hsm, method="PUT", status=403, code="LinkedAuthorizationFailed")

    settings = {"autoheal_window": 21_600, "heal_within": 60}
    result, sent = hold("mhsm-standby-takeover", refuse_updates, **settings)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert sent.count("sql.protector.set") == 3
    assert sum("drengine-standby-state=taken-over" in task for task in result.work_left) == 1
