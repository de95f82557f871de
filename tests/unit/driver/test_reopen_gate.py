"""A gate that asks again says why and what is done, and can ask whatever the run has changed."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from support.two_step_run import CHILD_RUNBOOK, RUN, TwoStepRun

from drengine.actions.gate_wording import describe_request
from drengine.common.errors import AzureError, NotAuthorized
from drengine.driver.chain import Chain
from drengine.engine.state.own_changes import OwnWork
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunStatus, StepStatus
from drengine.engine.trust.approval import Asked
from drengine.runbook.types.plan import PlanPart

TEXT = """
apiVersion: drengine/v1
kind: Runbook
name: small
title: A change, and one for each thing
discovery:
  things: {source: things}
steps:
  - id: ask
    gate: {approvals: 1, ask: really?, facts: [backup], rules: [G1]}
  - id: first
    title: Change it
    needs: [ask]
    action: thing.change
    guards: {after: [G2]}
    retry: {attempts: 1}
  - id: each
    title: Change each
    needs: [first]
    foreach: {in: "${plan.things}", as: thing, parallel: 1}
    runbook: one
    with: {name: "${thing.name}"}
    guards: {before: [G1], after: [G2]}  # they are checked without the loop's variable
  - id: unplanned
    needs: [each]
    when: "${false}"
    runbook: one
    with: {name: c}
"""
REFUSED = AzureError("refused", status=400)


@dataclass
class Watched(TwoStepRun):
    """Keeps the work that the gate's rule was last told of."""

    own_work: OwnWork = field(default_factory=OwnWork)

    def _guard(self, facts: Any, ctx: Any) -> Any:
        if ctx.step == "ask":
            self.own_work = ctx.own_work
        return super()._guard(facts, ctx)

    def requests(self) -> list[Any]:
        return [record.body for record in self.store.read(RUN) if record.type is R.GATE_REQUESTED]


def voided_run(*answers: Any) -> Watched:
    """Return a run that has stopped at the last of these responses, with its gate voided."""
    things = {"things": [{"name": "a"}, {"name": "b"}]}
    children = {"each": PlanPart("one", CHILD_RUNBOOK, "1", {}, deferred=("name",))}
    small = Watched(part=PlanPart("small", TEXT, "0", {}, things, children=children))
    small.change.answers.extend(answers)
    small.approve()
    small.drive()
    chain = Chain.open(small.world(), RUN)
    chain.append(R.GATE_VOIDED, {"step": "ask", "why": "a key was revoked"})
    chain.release()
    return small


def test_the_second_request_says_why_it_asks_and_which_steps_are_done():
    small = voided_run(None, None, REFUSED)
    small.drive()
    first, second = small.requests()
    assert "context" not in first
    assert second["context"] == {
        "asked_again": {"why": "a key was revoked", "done": ["Change it"], "begun": ["Change each"]}
    }
    asked = Asked(RUN, "", "drill", True, "ask", 1, "", "", {})
    shown = "\n".join(describe_request({"context": second["context"]}, asked).lines)
    assert all(text in shown for text in ("a key was revoked", "Change it", "Change each"))
    assert "{" not in shown


def test_the_second_request_has_the_fact_that_has_changed_as_new():
    small = voided_run(None, None, REFUSED)
    small.backup = "the one of Friday"
    small.drive()
    assert small.requests()[1]["context"]["asked_again"]["new"] == ["backup: the one of Friday"]


def test_rules_are_told_of_the_steps_of_child_runs():
    small = voided_run(None, None, REFUSED)
    assert small.own_work == OwnWork()
    small.drive()
    progress = [(step.is_done, step.has_acted) for step in small.own_work.steps]
    assert progress == [(True, True), (True, True), (False, False)]
    assert not small.own_work.has_finished("thing.change")


@pytest.mark.parametrize(
    "error", [NotAuthorized("firewall", status=403), AzureError("down", status=503, transient=True)]
)
def test_a_fact_that_can_no_longer_be_read_is_a_warning_and_the_run_can_end(error):
    small = voided_run(None, None, REFUSED)
    small.unreadable = error
    gate = small.drive().state.steps["ask"].gate
    assert gate.facts == {}
    assert [error.message in warning for warning in gate.warnings] == [True]
    assert (R.STEP_FAILED in small.kinds()) is error.transient
    body = {"step": "ask", "request_seq": gate.seq, "digest": gate.digest}
    small.store.put_signal(Signal("s-2", RUN, "approve", "approver:a", body, 0))
    assert small.drive().state.status is RunStatus.FINISHED


@pytest.mark.parametrize(
    ("answers", "error"),
    [
        pytest.param((REFUSED,), NotAuthorized("firewall", status=403), id="nothing has begun"),
        pytest.param((None, None, REFUSED), NotAuthorized("not signed in"), id="no sign-in"),
    ],
)
def test_any_other_failed_read_fails_the_gate(answers, error):
    small = voided_run(*answers)
    small.unreadable = error
    assert small.drive().state.steps["ask"].status is StepStatus.FAILED
    assert len(small.requests()) == 1


def test_a_child_run_that_has_changed_nothing_has_not_begun():
    small = voided_run(None, REFUSED)
    small.drive()
    asked_again = small.requests()[1]["context"]["asked_again"]
    assert (asked_again["done"], asked_again["begun"]) == (["Change it"], [])


def test_a_kept_approval_is_shown_in_words():
    asked_again = {"why": "it is old", "done": [], "begun": [], "kept": ["approver:ida"]}
    asked = Asked(RUN, "", "drill", True, "ask", 1, "", "", {})
    shown = "\n".join(describe_request({"context": {"asked_again": asked_again}}, asked).lines)
    assert "it is old. The approval of ida still counts." in shown
    assert "asked_again" not in shown
