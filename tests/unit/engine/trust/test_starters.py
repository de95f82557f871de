"""Planner, submitters and workers can't approve a fleet's run, and it keeps one principal."""

from dataclasses import replace
from pathlib import Path

import pytest

from drengine.common.errors import GuardError
from drengine.driver.chain import Chain
from drengine.engine.run_documents import add_starters
from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.plan import Plan
from drengine.runs.approvers import check_gates, with_approvers


def test_who_submits_a_run_while_it_is_driven_can_no_longer_approve_it(gated_run):
    add_starters(gated_run.store, gated_run.chain.run, ["submitter:ada"])
    assert [gated_run.decide(one).type for one in gated_run.people] == [R.NOTE, R.GATE_APPROVED]
    assert gated_run.chain.state.begun_by == {"submitter:ada"}


def test_a_submit_that_would_leave_a_gate_without_approvers_is_refused(gated_run, monkeypatch):
    run = gated_run.chain.run
    gated_run.store.put_document(run, "approvers", gated_run.register.to_json())
    monkeypatch.setattr(Plan, "run_id", run)
    env = replace(
        gated_run.world, plan=replace(gated_run.world.plan, summary={"gates": [{"step": "agree"}]})
    )
    with pytest.raises(GuardError, match="ada"):
        check_gates(gated_run.register, Path(), env, "operator:sam", "planner:ada")
    with pytest.raises(GuardError, match="ada"):
        with_approvers(env, run, None, None, ["submitter:ada"])
    assert with_approvers(env, run, None, None, ["submitter:sam"]).judge


def test_a_run_that_has_begun_is_not_opened_as_another_principal(gated_run):
    gated_run.chain.release()
    with pytest.raises(GuardError):
        Chain.open(replace(gated_run.world, acts_as="other"), gated_run.chain.run)
    assert gated_run.store.head(gated_run.chain.run) == gated_run.chain.state.head
