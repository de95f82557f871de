"""The task for a refused switch never just repeats the request that Azure has refused."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from support.fake_reads import context

from drengine.actions.consumers.remedy import list_failed_switch
from drengine.engine.state.run import StepStatus
from drengine.engine.state.tasks import ManualTask
from drengine.estate.consumers.kinds import STORAGE_ACCOUNT
from drengine.estate.recovery.read_tasks import most_urgent_first, tasks_in

ACCOUNT: Any = SimpleNamespace(
    id="/st-data", name="st-data", type=STORAGE_ACCOUNT, location="westeurope"
)
BY_HAND = "az storage account update"


def task_after(code: str, response: str, region: str = "") -> ManualTask:
    switch = SimpleNamespace(status=StepStatus.SKIPPED, last_code=code)
    ctx = context(None, by_action={"consumer.repoint": switch})
    ctx = replace(ctx, inputs={**ctx.inputs, "resource_group": "keys"})
    outputs: Any = list_failed_switch(ctx, ACCOUNT, response, BY_HAND, region)
    (task,) = tasks_in(outputs)
    assert task.kinds == ("consumers",)
    assert (task.resource, task.hsm) == ("/st-data", "target")
    assert task.without_key == "the storage account st-data"
    return task


def test_a_consumer_that_needs_the_old_address_is_not_told_to_try_again():
    response = "The request url https://source.managedhsm.azure.net/keys/k is not found"
    assert BY_HAND not in task_after("HttpResourceNotFound", response).sentence


def test_a_consumer_that_needs_the_old_address_gets_the_failback_to_the_old_name():
    response = "The request url https://source.managedhsm.azure.net/keys/k is not found"
    commands = task_after("HttpResourceNotFound", response).command
    assert commands.startswith("drengine inventory --hsm target ")
    inputs = {
        "source_hsm=target",
        "target_hsm=source",
        "resource_group=keys",
        "location=westeurope",
    }
    assert {"mhsm-failback", *inputs} <= set(commands.split())


def test_the_failback_stays_in_the_region_of_the_new_hsm():
    response = "The request url https://source.managedhsm.azure.net/keys/k is not found"
    task = task_after("HttpResourceNotFound", response, "northeurope")
    assert "location=northeurope" in task.command.split()


def test_the_task_of_a_consumer_without_its_key_comes_first():
    task = task_after("Conflict", "it is locked")
    other = ManualTask("endpoint", "network team", "create an endpoint")
    assert most_urgent_first([other, task], ())[0] == task


def test_a_missing_permission_leaves_the_command_to_someone_who_has_it():
    task = task_after("AuthorizationFailed", "no authorization to perform write")
    assert "lacks that permission" in task.text
    assert task.command == BY_HAND
