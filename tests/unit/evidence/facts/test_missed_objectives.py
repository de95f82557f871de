"""What is said of a recovery that came too late: which objective, by how much, and why."""

from __future__ import annotations

import pytest

from drengine.drills.drill import explain_verdict
from drengine.engine.state.records import RecordType as R
from drengine.estate.recovery.outcome import Reached, Verdict
from drengine.evidence.facts.missed_objectives import missed_objectives_of
from drengine.evidence.report.render import render_html, render_markdown

HOUR = 3_600_000


@pytest.fixture
def late(tell, store, facts):
    """A recovery that began eight hours after the incident."""
    plan = tell.make_plan(incident_at="2026-11-22T02:00:00Z", taken_at="2026-11-22T01:00:00Z")
    return facts(tell.recover(tell.Story(store, plan)))


def test_a_late_recovery_says_by_how_much_and_what_took_the_time(late):
    (rto,) = missed_objectives_of(late)
    assert (rto.name, rto.late_ms) == ("RTO", late.rto.actual_ms - 4 * HOUR)
    before = rto.spent[0]
    assert (before.step, before.on) == ("", "before the run began")
    assert before.ms == late.created.at_ms - late.rto.from_ms
    waited = {step.id: step.wait_ms for step in late.runs[0].steps if step.wait_ms}
    named = {each.step: each.ms for each in rto.spent if each.on == "waiting for people"}
    assert named
    assert named.items() <= waited.items()


def test_time_in_which_nobody_drove_the_run_is_named(tell, store, facts):
    root = tell.ROOT.split("  - id: approve-repoint")[0]
    story = tell.Story(store, tell.make_plan(root=root)).create(text=root).wait(600)
    story.reads("prove-keys", evidence=tell.KEYS).reads("prove-roles", evidence=tell.ROLES)
    story.say(R.RUN_FINISHED, why="done")
    rto = missed_objectives_of(facts(story))[0]
    assert str(rto.spent[0]) == "10h no step under way"


def test_the_report_says_it_too(late):
    (rto,) = missed_objectives_of(late)
    assert str(rto.spent[0]) in render_html(late)
    assert "waiting for people" in render_markdown(late)


def test_old_data_is_named_by_its_age(tell, store, facts):
    found = facts(tell.recover(tell.Story(store, tell.make_plan(taken_at="2026-11-20T00:00:00Z"))))
    (rpo,) = missed_objectives_of(found)
    assert str(rpo).startswith("RPO missed by 1d10h: 2d10h instead of 1d; it is the age of")


def test_a_time_that_was_not_measured_is_not_a_delay(tell, store, facts):
    (rpo,) = missed_objectives_of(
        facts(tell.recover(tell.Story(store, tell.make_plan(taken_at=""))))
    )
    assert (str(rpo), rpo.late_ms) == ("RPO not measured", None)


def test_a_recovery_in_time_has_missed_nothing(tell, store, facts):
    assert missed_objectives_of(facts(tell.recover(tell.Story(store, tell.make_plan())))) == ()


@pytest.fixture
def unnamed(tell, store):
    """A recovery in time, by a plan in which nobody named the time of the incident."""
    plan = tell.make_plan()
    return tell.recover(tell.Story(store, tell.make_plan(incident_at=plan.created_at)))


def test_nobody_meets_an_objective_that_counts_from_no_named_incident(unnamed, facts):
    found = facts(unnamed)
    assert (found.rto.reached, found.verdict) == (Reached.NOT_KNOWN, Verdict.RECOVERED)
    assert missed_objectives_of(found) == ()
    assert found.verdict_reasons == (
        "RTO not known: no one named the time of the incident: counted from the plan",
    )
    assert "no one named the time of the incident" in render_html(found)


def test_an_incident_that_is_named_later_counts_and_so_does_who_named_it(unnamed, facts):
    note = {"incident_at": "2026-11-22T03:00:00Z", "why": "the first alert"}
    unnamed.say(R.NOTE, actor="operator:dana", **note)
    found = facts(unnamed)
    assert found.rto.from_ms == unnamed.start - 7 * HOUR
    assert found.rto.reached is Reached.MISSED
    assert (found.incident.named_by, found.incident.named) == ("operator:dana", found.last)


def test_a_time_in_the_plan_is_not_changed_by_a_later_word(tell, store, facts):
    plan = tell.make_plan(incident_at="2026-11-22T09:00:00Z")
    story = tell.recover(tell.Story(store, plan))
    story.say(R.NOTE, actor="operator:dana", incident_at="2026-11-22T09:55:00Z", why="later")
    assert facts(story).rto.from_ms == story.start - HOUR


def test_a_drill_that_was_late_names_the_time_that_it_took(late):
    (reason,) = explain_verdict(late, "")
    assert reason.startswith("RTO missed by ")
    assert "\n  8h" in reason
