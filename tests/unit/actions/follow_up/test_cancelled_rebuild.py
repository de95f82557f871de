"""The follow-up run takes over what a cancelled rebuild has left to people."""

from types import SimpleNamespace

import pytest

from drengine.actions.action import PastRun
from drengine.actions.follow_up.compare_estate import find_cancelled_rebuild
from drengine.common.ids import RunId
from drengine.engine.state.run import StepState
from drengine.estate.recovery.left_hsm import LeftHsm, Restore

REBUILD = RunId("r-0123456789ab")


@pytest.mark.parametrize(
    ("action", "built", "restore", "found"),
    [
        ("sql.key_access", "Prod", None, (REBUILD, "folder")),
        ("sql.key_access", "prod", Restore("folder", 1), (REBUILD, "")),
        ("sql.key_access", "other", None, None),
        ("hsm.restore", "prod", None, None),
    ],
    ids=["never restored", "restored", "another HSM", "a later rebuild has its own tasks"],
)
def test_a_triage_inherits_from_the_cancelled_rebuild_of_its_hsm(action, built, restore, found):
    state = SimpleNamespace(first_record={"inputs": {"target_hsm": "prod"}})
    left = LeftHsm(REBUILD, {"target_hsm": built}, restore=restore)
    cancelled = PastRun(state, {}, {"backup": {"folder": "folder"}}, left_hsm=left)
    recovery = PastRun(state, {action: StepState("first")}, {}, attempt_runs=(REBUILD,))

    assert find_cancelled_rebuild({REBUILD: cancelled}.__getitem__, recovery) == found
