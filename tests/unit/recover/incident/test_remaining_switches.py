"""What `recover` says about the consumers that a switch between two HSMs can't move."""

from types import SimpleNamespace

import pytest

from drengine.engine.state.tasks import ManualTask
from drengine.recover.incident.choose_one_hsm import (
    advise_on_remaining,
    advise_way_back,
    find_endpoint_tasks,
    list_manual_switches,
    switches_nothing,
)
from drengine.recover.planner.stranded_consumers import Stranded
from drengine.runs.history.task_checklist import Task

DISKS = {"id": "/Disks", "name": "disks", "why": "it needs an HSM in uksouth", "command": "az x y"}
ONLY_MANUAL = {"consumers": {"switched": [], "people": [DISKS]}}
HOW = "disks: it needs an HSM in uksouth. The command: az x y"


@pytest.mark.parametrize(
    ("discovery", "is_empty"),
    [
        (ONLY_MANUAL, True),
        ({"consumers": {"switched": [{"id": "/account"}], "people": [DISKS]}}, False),
        ({"groups": [{"name": "fog"}]}, False),
    ],
)
def test_no_approval_is_requested_for_a_plan_that_switches_nothing(discovery, is_empty):
    assert switches_nothing(discovery) is is_empty


@pytest.mark.parametrize(
    ("ids", "advice"),
    [
        (["/Disks"], [HOW]),
        (["/Disks", "/account"], [HOW, "To switch the others, run this command again."]),
        (["/account"], ["To switch them, run this command again."]),
    ],
)
def test_another_attempt_is_advised_only_for_consumers_that_a_run_can_switch(ids, advice):
    users = Stranded("old", consumers=[SimpleNamespace(id=one) for one in ids])
    assert advise_on_remaining(users, list_manual_switches(ONLY_MANUAL)) == advice


@pytest.mark.parametrize(("consumer", "is_offered"), [("/Disks", True), ("/account", False)])
def test_the_way_back_is_offered_if_no_run_can_finish_the_switch(consumer, is_offered):
    users = Stranded("old", consumers=[SimpleNamespace(id=consumer)])
    assert bool(advise_way_back(users, list_manual_switches(ONLY_MANUAL))) is is_offered


def test_only_the_endpoint_tasks_of_the_target_are_named_before_a_switch():
    def task(name, kind, hsm):
        return Task(name, ManualTask(name, "team", "do it", kinds=(kind,), resource=hsm), ())

    tasks = [
        task("a", "endpoints", "New"),
        task("b", "endpoints", "old"),
        task("c", "locks", "new"),
    ]
    assert [found.id for found in find_endpoint_tasks(tasks, "new")] == ["a"]
