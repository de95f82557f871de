"""With switch_consumers, a recovery gives every consumer its key in one phase."""

import dataclasses
from functools import cache

import pytest
from campaigns.simulation.consumers import SimConsumers
from campaigns.simulation.fate import Fate
from campaigns.simulation.scene import plan
from campaigns.simulation.world import Simulation, Story
from msgspec.structs import replace
from support.memory_store import MemoryStore

from drengine.common.errors import NotAuthorized
from drengine.common.ids import child_id
from drengine.driver.azure_failures import new_role_patience
from drengine.engine.state.records import Record, RecordType
from drengine.engine.state.run import REJECTED, RunState, RunStatus, StepState, StepStatus
from drengine.evidence.facts.planned import CHILD_RECORDS, PlannedRuns
from drengine.runbook.types.plan import Plan
from drengine.runs.status.next_commands import next_commands
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

REBUILD_GATES = {"declare", "approve-upload", "approve-restore"}


def gates_of(planned: Plan) -> set[str]:
    return {gate["step"] for gate in planned.summary["gates"] if gate["when"] is None}


@pytest.mark.parametrize(
    ("choices", "further_gates"),
    [
        ({}, set()),
        ({"sql": True, "groups": 0}, {"repoint/approve-repoint"}),
        ({"sql": True, "groups": 0, "switch_consumers": True}, {"switch-consumers/approve-switch"}),
        ({"sql": True, "target": "source", "switch_consumers": True}, set()),
    ],
)
def test_a_rebuild_asks_only_where_something_changes_and_as_released_without_the_input(
    choices, further_gates
):
    assert gates_of(plan(**choices)) == REBUILD_GATES | further_gates


def test_an_undelete_revalidates_consumers_without_a_gate_a_role_or_a_new_address():
    planned = plan(runbook="mhsm-recover-deleted", switch_consumers=True)
    assert gates_of(planned) == {"approve-recovery"}
    skipped = {
        step.rpartition("/")[2] for step in planned.summary["skipped"] if "consumers/" in step
    }
    assert {"grant", "switch"} <= skipped


@pytest.mark.parametrize("switch_consumers", [False, True])
def test_consumers_get_purge_protection_also_without_instances(switch_consumers):
    planned = plan(sql=False, switch_consumers=switch_consumers)
    assert ("protect-hsm" not in planned.summary["skipped"]) == switch_consumers


@pytest.mark.parametrize(
    ("code", "is_retried"), [("AuthorizationFailed", False), ("Forbidden", True)]
)
def test_a_missing_azure_role_is_not_mistaken_for_a_new_role_of_the_hsm(code, is_retried):
    refusal = NotAuthorized("no", status=403, service_code=code)
    assert bool(new_role_patience(refusal, StepState("switch"), 0, 60_000)) == is_retried


@cache
def rebuild() -> Story:
    """Simulate a rebuild whose plan lacks one instance, and whose storage account refuses."""
    fate = Fate(seed=0, sql=True, groups=2, keys=2)
    simulation = Simulation(plan(sql=True, groups=1, switch_consumers=True), fate)
    cloud = simulation.cloud
    cloud.sql.late = ("mi-alone",)
    cloud.consumers = SimConsumers(cloud)
    cloud.consumers.refuses = "acc"
    cloud.consumers.run = child_id(cloud.root, "switch-consumers")
    return simulation.until_over(0, "")


def records_of(story: Story) -> list[Record]:
    store = MemoryStore(story.disk)
    runs, records = [story.plan.run_id], []
    while runs:
        for record in store.read(runs.pop()):
            records.append(record)
            if record.type is RecordType.CHILD_STARTED:
                runs.append(record.body["run"])
    return records


def time_of(kind: RecordType, path: str) -> int:
    story = rebuild()
    return next(
        record.at_ms
        for record in records_of(story)
        if record.type is kind
        and f"{record.run}/{record.body['step']}" == f"{story.plan.run_id}/{path}"
    )


def test_a_consumer_that_refuses_blocks_neither_the_others_nor_the_end_of_the_run():
    story = rebuild()
    assert story.state.status is RunStatus.FINISHED
    assert set(story.cloud.consumers.moved) == {"/disks", "/srv"}
    assert story.state.steps["closing-backup"].status == "succeeded"


def test_consumers_and_late_instances_are_switched_before_the_soak_begins():
    soak_ms = time_of(RecordType.STEP_BEGUN, "repoint/prove-databases")
    assert time_of(RecordType.STEP_SUCCEEDED, "switch-consumers/consumers") < soak_ms
    assert time_of(RecordType.STEP_SUCCEEDED, "repoint/late-groups/mi-alone/prove") <= soak_ms
    assert rebuild().cloud.sql.left_behind() == []


def test_a_late_instance_is_changed_only_after_its_own_approval():
    late = "repoint/late-groups/mi-alone"
    approved_ms = time_of(RecordType.STEP_SUCCEEDED, f"{late}/approve-repoint")
    assert approved_ms <= time_of(RecordType.STEP_BEGUN, f"{late}/grant")


def problems_in(records: list[Record]) -> list[str]:
    runs = PlannedRuns(rebuild().plan)
    return [
        problem
        for record in records
        if record.type in CHILD_RECORDS
        for problem in runs.take(record)
    ]


def test_a_verifier_accepts_exactly_the_children_that_the_search_recorded():
    records = records_of(rebuild())
    assert problems_in(records) == []

    def find_nothing(record: Record) -> Record:
        if record.type is RecordType.STEP_SUCCEEDED and record.body["step"] == "find-late":
            return replace(record, body={**record.body, "outputs": {"groups": []}})
        return record

    assert len(problems_in([find_nothing(record) for record in records])) == 1
    unswitched = [record for record in records if record.body.get("name") != "mi-alone"]
    assert len(problems_in(unswitched)) == 1


def failed_at(state: RunState, step: str, status: RunStatus, code: str) -> RunState:
    failed = dataclasses.replace(state.steps[step], status=StepStatus.FAILED, error={"code": code})
    return dataclasses.replace(state, status=status, steps={**state.steps, step: failed})


@pytest.mark.parametrize(
    ("child_status", "way_on"),
    [
        (RunStatus.STOPPED, "drengine cancel {run}/switch-consumers --reason TEXT"),
        (RunStatus.CANCELLED, "drengine skip {run} switch-consumers --reason TEXT"),
    ],
)
def test_a_recovery_can_be_finished_after_the_switch_was_rejected(child_status, way_on):
    run = rebuild().plan.run_id
    view = read_run(MemoryStore(rebuild().disk), run)
    child = child_id(run, "switch-consumers")
    states = {
        run: failed_at(view.root, "switch-consumers", RunStatus.STOPPED, "DR-S006"),
        child: failed_at(view.states[child], "approve-switch", child_status, REJECTED),
    }
    view = dataclasses.replace(view, states=states)

    commands = [step.text for step in next_commands(view)]
    assert commands[-1] == way_on.format(run=run)
