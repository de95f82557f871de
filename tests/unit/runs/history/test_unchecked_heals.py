"""A run that ends during a revalidation leaves a task about the restore history."""

from types import SimpleNamespace

import pytest

from drengine.common.times import MINUTE_MS, instant_ms
from drengine.engine.state.run import StepStatus
from drengine.runs.history.incident_tasks import list_unchecked_heals

LOSS = "2026-11-18T03:00:00Z"
INSTANCE = "/subscriptions/s/resourceGroups/g/providers/Microsoft.Sql/managedInstances/mi"


@pytest.mark.parametrize(
    ("minutes", "status", "is_sent", "tasks"),
    [
        (31, StepStatus.RUNNING, True, 1),
        (1, StepStatus.RUNNING, True, 1),
        (31, StepStatus.RUNNING, False, 0),
        (31, StepStatus.SUCCEEDED, True, 0),
    ],
    ids=["late", "the incident time may be assumed", "refused", "the step has checked it"],
)
def test_only_a_revalidation_without_a_result_leaves_a_task(minutes, status, is_sent, tasks):
    step = SimpleNamespace(
        status=status,
        intent_at_ms=instant_ms(LOSS) + minutes * MINUTE_MS,
        may_have_changed=is_sent,
        before={"instance": INSTANCE},
    )
    first_record = {
        "inputs": {"incident_at": LOSS, "autoheal_window": 30 * MINUTE_MS},
        "steps": ["reevaluate"],
        "actions": {"reevaluate": "sql.reevaluate"},
    }
    run = SimpleNamespace(run="r-1", first_record=first_record, steps={"reevaluate": step})

    commands = [task.command for task in list_unchecked_heals([run])]

    start = "az sql midb list -g g --subscription s --mi mi "
    assert [line.startswith(start) for line in commands] == [True] * tasks
