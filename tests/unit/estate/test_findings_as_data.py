"""What is decided about a finding or task stays the same when its sentence is reworded."""

from dataclasses import replace

import pytest

from drengine.actions.key_use.key_users import describe_region_gap, gap_task, region_gap_task
from drengine.engine.state.tasks import UNTIL_SEARCHED, ManualTask, store_tasks, task_key
from drengine.estate.check_findings import PROTECTION, CheckFinding, find_unanswered_reads
from drengine.estate.recovery.read_tasks import tasks_in
from drengine.evidence.report.readiness import HsmReadiness, ReadinessCheck


def read_back(task: ManualTask) -> tuple[str, str]:
    """Return the gap and the region of a search's task, after it was stored."""
    (read,) = tasks_in(store_tasks([replace(task, kinds=(UNTIL_SEARCHED,))], "hsm"))
    return read.gap, read.region


SEARCHES = [
    (region_gap_task("westeurope"), describe_region_gap("westeurope"), "westeurope"),
    (gap_task("mi-ab can't be read. It timed out"), "mi-ab can't be read. It timed out", ""),
]


@pytest.mark.parametrize(("task", "gap", "region"), SEARCHES)
def test_a_search_keeps_its_gap_and_region_in_other_words(task, gap, region):
    assert read_back(replace(task, text="in other words")) == (task_key(gap), region)


@pytest.mark.parametrize(
    ("text", "gap", "region"),
    [
        (
            (
                "when westeurope is back, repeat the follow-up run to finish the search for"
                " consumers. Azure didn't show all resources while westeurope was lost, so check"
                " your own records for any that lack their key"
            ),
            "Azure didn't show all resources while westeurope was lost",
            "westeurope",
        ),
        ("check whether this hides a consumer: mi-a: 503. Retry", "mi-a: 503. Retry", ""),
    ],
)
def test_a_search_of_an_earlier_release_gets_them_from_its_words(text, gap, region):
    assert read_back(ManualTask("unchecked-1", "", text)) == (task_key(gap), region)


def test_only_a_read_that_an_outage_has_failed_is_explained_by_the_lost_region():
    silent, down, refused = (CheckFinding("gap", text, "") for text in ("a", "b", "c"))
    subjects = {
        "a": "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/hsm",
        "b": "/subscriptions/s/providers 503 ServiceUnavailable",
        "c": "/subscriptions/s/providers 403 AuthorizationFailed",
    }
    findings = [CheckFinding(PROTECTION, "d", ""), silent, down, refused]
    assert find_unanswered_reads(findings, subjects) == [silent, down]


def test_a_refresh_ends_the_finding_about_that_standby_only():
    todo = (CheckFinding("standby", "a", ""), CheckFinding("standby", "b", ""))
    check = ReadinessCheck("r-1", "hsm", True, 0, todo, subjects={"a": "spare", "b": "other"})
    readiness = HsmReadiness(hsm="hsm", checks=(check,), todo=todo)
    assert readiness.as_of(1, 10, {"spare": 5}).todo == todo[1:]
