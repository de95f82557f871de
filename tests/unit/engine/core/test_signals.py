"""Which signals a run accepts: the rules that the engine and the command line share."""

from typing import Any

import pytest

from drengine.actions.registry import CATALOGUE
from drengine.common.ids import RunId
from drengine.engine.core.fold import fold
from drengine.engine.core.signals import AcceptedSignal, IgnoredSignal, Reason, SignalCheck, judge
from drengine.engine.state.records import FIRST_PREV, Record, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunState
from drengine.runbook.loading.loader import load_runbook

RUN = "r-0123456789ab"
DIGEST = "d" * 64
RUNBOOK = load_runbook(
    f"""\
apiVersion: drengine/v1
kind: Runbook
name: small
title: A delivery, a gate and an action
inputs:
  target_hsm: {{type: hsm_name}}
steps:
  - id: blob
    title: Custodians make the blob
    delivery: {{kind: restore_blob, expects: {{exchange: {"AB" * 21}A}}, ask: the blob}}
  - id: agree
    title: Agree
    gate: {{ask: "Shall it be?", approvals: 2, roles: [security-officer]}}
  - id: look
    title: Look
    needs: [agree]
    action: securitydomain.exchange_key
""",
    "small",
    CATALOGUE,
)
BLOB_ASKED = (R.DELIVERY_REQUESTED, {"step": "blob", "expects": {}})
GATE_ASKED = (R.GATE_REQUESTED, {"step": "agree", "facts": {}, "digest": DIGEST})
ROLLBACK = (R.RUN_ROLLBACK, {"reason": "wrong region"})
PAUSE = (R.RUN_PAUSED, {"reason": "lunch"})
DECISION = {"step": "agree", "request_seq": 1, "digest": DIGEST, "role": "security-officer"}


def run_of(
    *records: tuple[R, dict[str, Any]], run=RUN, run_class="incident", lab=False
) -> RunState:
    first_record = {"class": run_class, "steps": ["blob", "agree", "look"], "cloud": {"lab": lab}}
    told = ((R.RUN_CREATED, first_record), *records)
    return fold(
        Record(seq, RunId(run), kind, "engine", body, seq, seq, None, FIRST_PREV, f"{seq:064x}")
        for seq, (kind, body) in enumerate(told)
    )


def judged(state: RunState, kind: str, actor="operator:ada", checked=None, **body: Any):
    signal = Signal("s-1", state.run, kind, actor, body, 0)
    return judge(signal, state, RUNBOOK, checked or SignalCheck())


def assert_ignored(verdict, reason: Reason, why: str) -> None:
    assert isinstance(verdict, IgnoredSignal)
    assert (verdict.reason, why in verdict.why) == (reason, True), verdict


@pytest.mark.parametrize("above", [False, True])
def test_during_a_rollback_only_an_unknown_outcome_is_resolved(above):
    lost = [(R.STEP_BEGUN, {"step": "look", "attempt": 1}), (R.DOUBT_RAISED, {"step": "look"})]
    unknown = (R.OUTCOME_UNKNOWN, {"step": "look"})
    state = run_of(GATE_ASKED, BLOB_ASKED, *lost, unknown, *(() if above else (ROLLBACK,)))
    checked = SignalCheck(parent_rolls_back=above)
    for kind, body in {
        "approve": DECISION,
        "reject": DECISION,
        "deliver": {"step": "blob", "sha256": "0" * 64},
        "skip": {"step": "look", "reason": "x"},
        "mark": {"step": "look", "evidence": "0" * 64},
    }.items():
        verdict = judged(state, kind, checked=checked, **body)
        assert_ignored(verdict, Reason.WRONG_STATE, f"run {RUN} is being rolled back")
    resolved = judged(state, "resolve", checked=checked, step="look", found=False)
    assert isinstance(resolved, AcceptedSignal)


def test_a_child_run_is_not_rolled_back_by_itself():
    verdict = judged(run_of(run=f"{RUN}/look"), "rollback", reason="x")
    assert_ignored(verdict, Reason.WRONG_STATE, "only a whole run is rolled back")
    assert f"drengine rollback {RUN} --reason" in verdict.hint


@pytest.mark.parametrize("kind", ["approve", "reject"])
def test_a_decision_in_another_role_is_ignored_without_a_register_of_approvers_too(kind):
    asked = (R.GATE_REQUESTED, {**GATE_ASKED[1], "roles": ["security-officer"]})
    state = run_of(asked)
    assert isinstance(judged(state, kind, "approver:ada", **DECISION), AcceptedSignal)
    for role in ("janitor", ""):
        verdict = judged(state, kind, "approver:ada", **{**DECISION, "role": role})
        assert_ignored(verdict, Reason.NOT_ALLOWED, "gate agree asks for security-officer")


def test_a_simulated_approver_decides_only_in_a_drill_in_a_lab():
    ada = "simulated:approver:ada"
    for run_class, lab in (("incident", True), ("tabletop", True), ("drill", False)):
        verdict = judged(
            run_of(GATE_ASKED, run_class=run_class, lab=lab), "approve", ada, **DECISION
        )
        assert_ignored(verdict, Reason.NOT_ALLOWED, "this is not a drill in a lab")
    drill = run_of(GATE_ASKED, run_class="drill", lab=True)
    assert isinstance(judged(drill, "approve", ada, **DECISION), AcceptedSignal)


def test_nothing_but_a_transcript_is_attached_to_a_delivery_after_the_file():
    said = {"step": "blob", "sha256": "0" * 64}
    assert isinstance(judged(run_of(BLOB_ASKED), "attach", **said), AcceptedSignal)
    delivered = run_of(BLOB_ASKED, (R.DELIVERY_ACCEPTED, {"step": "blob"}))
    assert_ignored(judged(delivered, "attach", **said), Reason.WRONG_STATE, "blob is 'succeeded'")


def test_a_pause_of_a_paused_run_changes_nothing():
    assert isinstance(judged(run_of(), "pause"), AcceptedSignal)
    assert_ignored(judged(run_of(PAUSE), "pause"), Reason.NO_CHANGE, "is paused already")


@pytest.mark.parametrize(
    ("kind", "step", "why"),
    [
        ("skip", "agree", "can be neither skipped nor done manually"),
        ("mark", "blob", "can be neither skipped nor done manually"),
        ("approve", "look", "step look is not a gate"),
        ("deliver", "agree", "step agree is a gate"),
    ],
)
def test_a_signal_that_never_fits_a_step_names_no_status_to_wait_for(kind, step, why):
    verdict = judged(run_of(GATE_ASKED, BLOB_ASKED), kind, step=step)
    assert_ignored(verdict, Reason.WRONG_STATE, why)
