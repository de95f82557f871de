"""Each moment of a recovery counts once: for people, for Azure or for drengine."""

from collections import Counter
from dataclasses import replace

import pytest
from support import journal_story
from support.journal_story import Story, make_plan

from drengine.common.ids import child_id
from drengine.common.times import utc_text
from drengine.engine.state.notes import FoundLoss
from drengine.engine.state.records import RecordType as R
from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.facts.time_parts import divide_time
from drengine.evidence.facts.types import IncidentFacts
from drengine.runs.history.durations import measure_people

MINUTE = 60_000
INES = ("approver:ines",)


@pytest.fixture
def story(store):
    return Story(store, make_plan()).create()


@pytest.fixture
def parts(collect_facts):
    def minutes_by_party(story):
        spent = Counter()
        for period in divide_time([collect_facts(story)], story.start, story.now):
            spent[period.party.value] += period.length_ms
        assert spent.total() == story.now - story.start
        return {party: ms / MINUTE for party, ms in spent.items() if ms}

    return minutes_by_party


def test_open_gates_count_once_and_only_while_azure_has_nothing_to_do(story, parts):
    story.ask("approve-create").ask("approve-restore")
    story.does("create-hsm", 10).wait(5).approve("approve-create").passed("approve-create")
    assert parts(story) == {"azure": 10, "drengine": 0.2, "approver": 5}


def test_a_run_that_nobody_drove_has_waited_for_people_although_a_request_was_open(story, parts):
    story.running("create-hsm").wait(60).open().followed("create-hsm", 0.1)
    assert parts(story) == {"operator": 60, "azure": 0.1}


def test_a_stop_costs_nothing_if_azure_is_still_working_afterwards(story, parts):
    story.running("create-hsm").wait(5).open().followed("create-hsm", 15)
    assert parts(story) == {"azure": 20}


def test_a_run_that_has_stopped_at_a_gate_waits_for_its_approver(story, parts):
    story.ask("approve-create").wait(60).open().approve("approve-create")
    assert parts(story) == {"approver": 60}


def test_a_parent_is_driven_for_as_long_as_its_child_records_something(story, parts):
    group = journal_story.GROUPS[0]
    child = child_id(child_id(story.run, "repoint"), group["name"])
    story.begin("repoint").say(R.GUARDS_HELD, "repoint", findings=[]).say(R.FANOUT_BEGUN, "repoint")
    story.say(R.CHILD_STARTED, "repoint", name=group["name"], run=child, item=group)
    story.create(
        child, text=journal_story.CHILD, path=("repoint",), item=group, parent=story.run, inputs={}
    )
    story.does("add-key", 8, child).wait(30).open().wait(0.1).open(child)
    assert parts(story) == {"azure": 8, "drengine": 0.3, "operator": 30}


def test_waiting_for_a_result_to_appear_is_the_time_of_azure(story, parts):
    story.running("create-hsm").followed("create-hsm", 1).wait(0.5)
    story.say(R.VERIFY_MISSED, "create-hsm", findings=[], not_before=0).wait(9.8)
    assert parts(story.proved("create-hsm")) == {"azure": 11, "drengine": 0.5}


@pytest.fixture
def slow_run(story, collect_facts):
    story.gate("approve-create", 40, approvers=INES).deliver("blob", 25)
    collected = collect_facts(story.gate("approve-restore", 3, approvers=INES).does("restore", 10))
    (blob,) = collected.deliveries
    return replace(collected, deliveries=(replace(blob, is_simulated=False),))


def test_the_waits_of_real_people_are_recorded_with_the_total(slow_run):
    assert measure_people(slow_run, slow_run.created.at_ms + 78 * MINUTE) == {
        "wait:approval-1": 40 * MINUTE,
        "wait:ceremony": 25 * MINUTE,
        "wait:approval-2": 3 * MINUTE,
        "wait:operator": 0,
        "waits:mhsm-full-recovery": 68 * MINUTE,
        "total:mhsm-full-recovery": 78 * MINUTE,
    }


@pytest.mark.parametrize("manner", [{"is_simulated": True}, {"standing": "signed last year"}, None])
def test_simulated_standing_and_absent_approvals_measure_no_people(slow_run, manner):
    gate = slow_run.gates[0]
    gates = (replace(gate, decisions=(replace(gate.decisions[0], **manner),)),) if manner else ()
    assert measure_people(replace(slow_run, gates=gates), slow_run.last.at_ms) == {}


def test_an_incident_also_records_the_time_before_its_run(slow_run):
    created_ms = slow_run.created.at_ms
    incident = replace(
        slow_run,
        run_class="incident",
        incident=IncidentFacts(created_ms - 30 * MINUTE, is_named=True),
        loss=FoundLoss(noticed_at=utc_text(created_ms - 28 * MINUTE), noticed_by="recover"),
    )
    times = measure_people(incident, created_ms + 78 * MINUTE)
    assert times["wait:start"] == 28 * MINUTE
    assert times["since-loss:mhsm-full-recovery"] == 108 * MINUTE
    failed = replace(incident, verdict=Verdict.NOT_RECOVERED)
    failed_times = measure_people(failed, created_ms + 78 * MINUTE)
    assert failed_times["since-loss:mhsm-full-recovery"] == 0
    assert times.keys() - failed_times.keys() == {
        "total:mhsm-full-recovery",
        "waits:mhsm-full-recovery",
    }


@pytest.mark.parametrize(("lost_minutes", "start_minutes"), [(92, 90), (30, 30)])
def test_the_time_before_a_run_includes_the_cancelled_attempts_at_the_same_loss(
    slow_run, lost_minutes, start_minutes
):
    created_ms = slow_run.created.at_ms
    lost = IncidentFacts(created_ms - lost_minutes * MINUTE, is_named=True)
    second = replace(slow_run, run_class="incident", incident=lost)
    first = replace(
        second, loss=FoundLoss(noticed_at=utc_text(created_ms - 90 * MINUTE), noticed_by="recover")
    )
    times = measure_people(second, created_ms + 78 * MINUTE, [first])
    assert times["wait:start"] == start_minutes * MINUTE


@pytest.mark.parametrize(("more", "party"), [({"recheck_ms": 30_000}, "operator"), ({}, "azure")])
def test_a_wait_for_a_manual_repair_is_not_blamed_on_azure(story, parts, more, party):
    error = {"code": "DR-W001", "kind": "Waiting", "message": "the firewall is closed", **more}
    story.begin("create-hsm").say(R.STEP_FAILED, "create-hsm", error=error)
    story.wait(20).ask("approve-restore")
    assert parts(story) == {party: 20}
