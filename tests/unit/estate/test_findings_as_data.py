"""What is decided about a finding or task stays the same when its sentence is reworded."""

from __future__ import annotations

from dataclasses import replace

from drengine.actions.key_use.key_users import describe_region_gap, gap_task, region_gap_task
from drengine.engine.state.tasks import ManualTask
from drengine.estate.check_findings import PROTECTION, CheckFinding, find_unanswered_reads
from drengine.estate.recovery.earlier_tasks import is_about_gap, waits_for_region
from drengine.evidence.report.readiness import HsmReadiness, ReadinessCheck


def reworded(task: ManualTask) -> ManualTask:
    return replace(ManualTask.from_json(task.to_json()), text="in other words")


def test_a_search_waits_for_its_own_region_only():
    task = reworded(region_gap_task("westeurope"))
    assert waits_for_region(task, "westeurope")
    assert not waits_for_region(task, "northeurope")
    assert is_about_gap(task, describe_region_gap("westeurope"))


def test_a_task_is_about_its_own_gap_only():
    task = reworded(gap_task("mi-ab can't be read"))
    assert is_about_gap(task, "mi-ab can't be read")
    assert not is_about_gap(task, "can't be read")


def test_the_task_of_an_earlier_release_is_known_by_its_words():
    task = ManualTask("id", "", "when westeurope is back, repeat the follow-up run")
    assert waits_for_region(task, "westeurope")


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
