"""Which job a result names as the next step."""

import pytest

from drengine.engine.state.tasks import MISSING_ITEM, JobKind, ManualTask
from drengine.estate.recovery.follow_up import CONSUMERS
from drengine.runbook.types.runbook import task_id
from drengine.runs.history.jobs import group_jobs, list_job_command
from drengine.runs.history.task_checklist import Task

COMPARE = ManualTask(task_id(MISSING_ITEM, "inventory"), "", "compare tags", kinds=("inventory",))


@pytest.mark.parametrize(
    "members",
    [{"job": JobKind.KEY_ACCESS}, {"without_key": "the SQL server shop"}],
    ids=["it needs a role", "its switch has failed"],
)
def test_a_consumer_that_the_run_could_not_give_its_key_comes_before_other_missing_items(members):
    cause = ManualTask("own", "", "assign it a role", kinds=(CONSUMERS,), **members)
    jobs = group_jobs([Task("MT-compare", COMPARE, ()), Task("MT-cause", cause, ())])
    (line,) = list_job_command(jobs)
    assert line.split()[3] == "MT-cause"
