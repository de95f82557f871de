"""Without an inventory, people compare only what the incident can have changed."""

from types import SimpleNamespace

import pytest

from drengine.actions.action import PastRun
from drengine.actions.follow_up.compare_estate import list_touched
from drengine.common.times import MINUTE_MS, instant_ms
from drengine.engine.state.run import WORK_LEFT, StepState, StepStatus
from drengine.estate.recovery.purpose import Purpose

LOSS = "2026-11-18T03:00:00Z"
REPAIR, UNDELETE = "sql.key_access", "hsm.recover_deleted"


def recovery(action, *, minutes=10, lost=(), incident_at=LOSS, attempts=()):
    inputs = {"target_hsm": "prod", "incident_at": LOSS, "autoheal_window": 30 * MINUTE_MS}
    state = SimpleNamespace(first_record={"inputs": inputs, "actions": {"first": action}})
    steps = {
        action: StepState("first"),
        "proof.databases": StepState("proof", began_ms=instant_ms(LOSS) + minutes * MINUTE_MS),
        "sql.lost_settings": StepState("lost", StepStatus.SUCCEEDED, outputs={WORK_LEFT: lost}),
    }
    return PastRun(state, steps, {"groups": [{"members": []}]}, incident_at, attempts)


@pytest.mark.parametrize(
    ("recoveries", "touched"),
    [
        ([recovery(REPAIR)], []),
        ([recovery(REPAIR, minutes=31)], ["database-settings"]),
        ([recovery(REPAIR, incident_at="")], ["database-settings"]),
        ([recovery(REPAIR, lost=["create the group"])], ["database-settings"]),
        ([recovery(UNDELETE)], ["attachments"]),
        ([recovery(REPAIR, attempts=(Purpose.UNDELETE,))], ["attachments", "content"]),
        ([recovery(REPAIR, attempts=(Purpose.REBUILD,))], None),
        ([recovery(REPAIR), recovery("hsm.restore")], None),
        ([recovery("sql.fail_over")], None),
    ],
)
def test_only_a_repair_that_is_known_to_be_in_time_has_touched_nothing(recoveries, touched):
    assert list_touched(recoveries) == touched
