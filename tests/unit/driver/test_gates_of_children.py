"""What a gate of a parent run does while its child runs work."""

import pytest
from support.two_step_run import RUN, TwoStepRun

from drengine.actions.action import Present
from drengine.common.errors import StoreFailed
from drengine.driver.chain import Chain
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.types.plan import PlanPart

HEAD = "apiVersion: drengine/v1\nkind: Runbook\nname: small\ntitle: Small\nsteps:\n"
ASK = "  - {id: ask, gate: {ask: 'really?'}}\n"
CHANGE = "  - {id: change, action: thing.change, guards: {after: [G2]}}\n"
HOUR = 3_600_000


def part(steps: str, **children: PlanPart) -> PlanPart:
    return PlanPart("small", HEAD + steps, "0", {}, children=children)


def child(name: str) -> str:
    return f"  - {{id: {name}, runbook: inner, needs: [ask]}}\n"


def append(small: TwoStepRun, run: str, kind: R, body: dict) -> None:
    chain = Chain.open(small.world(), run)
    chain.append(kind, body)
    chain.release()


def sign(small: TwoStepRun, run: str = RUN) -> None:
    """Drive the run to a gate, and record an approval that is valid for an hour."""
    small.drive()
    gate = read_state(small.store, run).steps["ask"].gate
    expires_ms = small.clock.now_ms() + HOUR
    append(
        small, run, R.GATE_APPROVED, {"step": "ask", "request_seq": gate.seq, "expires": expires_ms}
    )


def test_two_children_behind_an_expired_gate_void_it_once():
    inner = part(ASK)
    small = TwoStepRun(part=part(ASK + child("a") + child("b"), a=inner, b=inner))
    sign(small)
    small.drive()
    small.clock.at_ms += 2 * HOUR
    assert small.drive().state.steps["ask"].status is S.AWAITING_APPROVAL
    assert small.kinds().count(R.GATE_VOIDED) == 1


def test_a_gate_asks_again_at_once_when_its_only_child_has_stopped_for_its_expiry():
    small = TwoStepRun(
        part=part(ASK + child("a"), a=part(CHANGE + CHANGE.replace("id: change", "id: b")))
    )
    sign(small)

    def two_hours_pass() -> None:
        small.clock.at_ms += 2 * HOUR

    small.change.at_start.append(two_hours_pass)
    assert small.drive().state.steps["ask"].status is S.AWAITING_APPROVAL
    assert len(small.change.sent) == 1


def test_a_grandchild_follows_its_request_while_the_gate_of_the_root_asks_again():
    middle = part("  - {id: b, runbook: inner}\n", b=part(CHANGE))
    small = TwoStepRun(part=part(ASK + child("a"), a=middle))
    sign(small)
    small.change.answers.append(StoreFailed("the process dies before it records a response"))
    with pytest.raises(StoreFailed):
        small.drive()
    append(small, RUN, R.GATE_VOIDED, {"step": "ask", "why": "it was withdrawn"})
    small.change.found.append(Present())
    assert small.drive().state.steps["ask"].status is S.AWAITING_APPROVAL
    assert read_state(small.store, f"{RUN}/a/b").steps["change"].status is S.SUCCEEDED


def test_a_request_behind_a_gate_of_the_child_is_not_the_first_for_the_gate_of_the_parent():
    steps = ASK + child("a") + CHANGE
    small = TwoStepRun(part=part(steps, a=part(ASK + CHANGE)))
    sign(small)
    sign(small, f"{RUN}/a")

    def two_hours_pass() -> None:
        small.clock.at_ms += 2 * HOUR

    small.change.at_start.append(two_hours_pass)
    assert small.drive().state.steps["ask"].status is S.AWAITING_APPROVAL
    assert small.change.runs == ["/a"]
