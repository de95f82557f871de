"""Each oracle for a running recovery tells a wrong result from a right one."""

import pytest

from campaigns.failed_reads.running import Ending, Recovery, RunningPlay, judge_run
from campaigns.failed_reads.stage import Outcome
from campaigns.failed_reads.wire import Failure, Fault, Side

FAILURE = Failure("HSM /restore/pending", Side.OWN, Fault.SERVER_ERROR)


def ending(exit_code=0, messages="", offline=(), restores=1, crashes=()):
    outcome = Outcome(exit_code, {}, messages, crashes=crashes)
    return Ending(outcome, offline, {"hsm.restore": restores})


STOPPED = ending(4, "Azure responded with 500", offline=("orders",))


@pytest.mark.parametrize(
    ("failing", "resumed", "oracles"),
    [
        (STOPPED, ending(), []),
        (STOPPED, ending(crashes=["KeyError"]), ["traceback"]),
        (ending(offline=("orders",)), ending(), ["recovered"]),
        (ending(4, "there is no such HSM"), ending(), ["cause"]),
        (STOPPED, STOPPED, ["resume"]),
        (STOPPED, ending(10, offline=("orders",)), ["resume"]),
        (STOPPED, ending(restores=2), ["twice"]),
    ],
)
def test_a_running_recovery_is_judged_by_the_state_of_the_lab(failing, resumed, oracles):
    play = RunningPlay(Recovery.REBUILD, FAILURE, ending(), failing, resumed)
    assert [reason.partition(":")[0] for reason in judge_run(play)] == oracles
