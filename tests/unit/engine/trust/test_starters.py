"""Planner, submitters and workers can't approve a fleet's run, and it keeps one principal."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from drengine.common.errors import GuardError
from drengine.driver.chain import Chain
from drengine.engine.run_documents import add_starters
from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.plan import Plan
from drengine.runs.approvers import check_gates, with_approvers


def test_who_submits_a_run_while_it_is_driven_can_no_longer_approve_it(place):
    add_starters(place.store, place.chain.run, ["submitter:ada"])
    assert [place.decide(one).type for one in place.people] == [R.NOTE, R.GATE_APPROVED]
    assert place.chain.state.begun_by == {"submitter:ada"}


def test_a_submit_that_would_leave_a_gate_without_approvers_is_refused(place, monkeypatch):
    run = place.chain.run
    place.store.put_document(run, "approvers", place.register.to_json())
    monkeypatch.setattr(Plan, "run_id", run)
    env = replace(
        place.world, plan=replace(place.world.plan, summary={"gates": [{"step": "agree"}]})
    )
    with pytest.raises(GuardError, match="ada"):
        check_gates(place.register, Path(), env, "operator:sam", "planner:ada")
    with pytest.raises(GuardError, match="ada"):
        with_approvers(env, run, None, None, ["submitter:ada"])
    assert with_approvers(env, run, None, None, ["submitter:sam"]).judge


def test_a_run_that_has_begun_is_not_opened_as_another_principal(place):
    place.chain.release()
    with pytest.raises(GuardError):
        Chain.open(replace(place.world, acts_as="other"), place.chain.run)
    assert place.store.head(place.chain.run) == place.chain.state.head
