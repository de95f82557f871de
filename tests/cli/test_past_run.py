"""What a follow-up run reads of its recovery: the incident's time, and the child runs."""

from dataclasses import replace
from typing import Any

from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.plan import Plan
from drengine.runs.plans.make_plan import load_runbook
from drengine.runs.plans.past_run import past_run

RUN = "r-0123456789ab"
STEPS = tuple(step.id for step in load_runbook("mhsm-full-recovery")[0].steps)
PLANNED_AT, NAMED = "2026-12-01T09:58:00.000Z", "2026-12-01T09:00:00Z"


def planned(story: Any, incident_at: str) -> Any:
    told = story(RUN).plans()
    plan = Plan.from_json(told.store.get_document(RUN, "plan"))
    root = replace(plan.root, inputs={"incident_at": incident_at})
    told = story("r-ba9876543210", steps=STEPS)
    told.store.put_document(told.run, "plan", replace(plan, root=root).to_json())
    return told


def test_the_time_of_the_plan_is_not_taken_for_that_of_the_incident(story):
    told = planned(story, PLANNED_AT)
    assert past_run(told.store, told.run).incident_at == ""


def test_a_time_that_was_named_for_the_plan_is_that_of_the_incident(story):
    told = planned(story, NAMED)
    assert past_run(told.store, told.run).incident_at == NAMED


def test_a_time_that_was_named_later_replaces_that_of_the_plan(story):
    told = planned(story, PLANNED_AT).tell((R.NOTE, {"text": "", "incident_at": NAMED}))
    assert past_run(told.store, told.run).incident_at == NAMED


def test_a_child_run_that_was_killed_before_its_first_record_is_not_read(story):
    told = planned(story, NAMED).tell(
        (R.STEP_BEGUN, {"step": "databases", "attempt": 1}),
        (R.PROBE_ABSENT, {"step": "databases"}),
        (R.GUARDS_HELD, {"step": "databases", "findings": []}),
        (R.FANOUT_BEGUN, {"step": "databases", "items": [{"name": "a"}, {"name": "b"}]}),
    )
    for name in ("a", "b"):
        child = {"name": name, "run": f"{told.run}/databases/{name}", "item": {}}
        told.tell((R.CHILD_STARTED, {"step": "databases", **child}))
    story(f"{told.run}/databases/a")

    assert past_run(told.store, told.run).child_runs == (f"{told.run}/databases/a",)
