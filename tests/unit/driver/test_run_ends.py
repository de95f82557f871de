"""A child run that can't do its work, and need not, ends without stopping its parent."""

from dataclasses import dataclass, field

import pytest
from support.two_step_run import FAN_OUT_RUNBOOK, RUN, SPEC, Change, TwoStepRun

from drengine.actions.action import StepContext
from drengine.common.errors import AzureError, UnknownOutcome
from drengine.common.ids import RunId
from drengine.engine.core.commands import StopReason
from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.plan import PlanPart

CHILD = """
apiVersion: drengine/v1
kind: Runbook
name: one
title: Two changes
inputs: {name: {type: string}}
steps:
  - {id: change, action: thing.change, guards: {before: [G1], after: [G2]}, retry: {attempts: 1}}
  - {id: next, action: thing.change, guards: {after: [G2]}}
"""


@dataclass(frozen=True)
class Ending(Change):
    """Gives each of its reasons once, as if the instance were started again at once."""

    reasons: list[str] = field(default_factory=list)

    async def why_run_ends(self, ctx: StepContext) -> str:
        del ctx
        return self.reasons.pop() if self.reasons else ""


def fan_of(change: Change, *, guard_holds: bool = True) -> TwoStepRun:
    child = PlanPart("one", CHILD, "0", {}, deferred=("name",))
    part = PlanPart(
        "fan", FAN_OUT_RUNBOOK, "0", {}, {"things": [{"name": "a"}]}, children={"each": child}
    )
    return TwoStepRun(change, guard_holds=guard_holds, part=part)


def skipped(fan: TwoStepRun) -> list[tuple[str, str]]:
    records = fan.store.read(RunId(f"{RUN}/each/a"))
    bodies = [record.body for record in records if record.type is R.STEP_SKIPPED]
    return [(body["step"], body["reason"]) for body in bodies]


@pytest.mark.parametrize(("guard_holds", "sends"), [(True, 1), (False, 0)])
def test_a_failed_or_refused_step_is_skipped_and_no_later_step_is_sent(guard_holds, sends):
    change = Ending(SPEC, [AzureError("400: no", status=400)], reasons=["a is stopped"])
    fan = fan_of(change, guard_holds=guard_holds)
    assert fan.drive().stop_reason is StopReason.DONE
    assert skipped(fan) == [("change", "a is stopped"), ("next", "a is stopped")]
    assert len(change.sent) == sends


def test_without_a_reason_the_failure_stops_the_run():
    fan = fan_of(Ending(SPEC, [AzureError("400: no", status=400)]))
    assert (fan.drive().stop_reason, skipped(fan)) == (StopReason.FAILED, [])


def test_a_request_whose_outcome_is_unknown_is_not_skipped():
    fan = fan_of(Ending(SPEC, [UnknownOutcome("no response")], reasons=["a is stopped"]))
    assert (fan.drive().stop_reason, skipped(fan)) == (StopReason.UNKNOWN, [])
