"""A practice makes two HSMs: both names are its own, and both are cleaned up in their order."""

from drengine.actions.registry import REGISTRY
from drengine.common.ids import RunId
from drengine.driver.create_run import reserved_targets
from drengine.engine.core.rollback import may_clean_up
from drengine.engine.state.records import Head
from drengine.engine.state.run import RunState, RunStatus, StepState
from drengine.engine.state.run import StepStatus as S
from drengine.host.runbooks.library import Library, catalogue, find_document
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import RunClass

RUNBOOK = Library(catalogue()).by_name("mhsm-practice")


def locked_by(name: str, comment: str = "") -> list[str]:
    inputs = {"source_hsm": "Mine", "target_hsm": "other"}
    part = PlanPart(name, find_document(name).text.decode() + comment, "", inputs)
    plan = Plan(RunClass.DRILL, "", "0", CloudIdentity("", "", "", ""), part, {})
    return reserved_targets(plan, Library(catalogue()).from_part, REGISTRY.actions)


def test_a_practice_locks_both_names_and_a_rehearsal_only_that_of_its_copy() -> None:
    assert locked_by("mhsm-practice") == ["hsm:mine", "hsm:other"]
    assert locked_by("mhsm-rehearsal") == ["hsm:other"]


def test_a_comment_reserves_no_hsm() -> None:
    assert locked_by("mhsm-rehearsal", "# unlike practice.create\n") == ["hsm:other"]


def test_backups_are_cleaned_up_once_their_hsm_is_purged() -> None:
    steps = {step.id: StepState(step.id) for step in RUNBOOK.steps}
    for done in {step.id for step in RUNBOOK.steps if step.clean_up} - {"purge-source"}:
        steps[done] = StepState(done, status=S.SUCCEEDED)
    state = RunState(
        run=RunId("r-0123456789ab"),
        run_class=RunClass.DRILL,
        first_record={
            "clean_up": {step.id: step.action for step in RUNBOOK.steps if step.clean_up}
        },
        head=Head(1, ""),
        status=RunStatus.ROLLING_BACK,
        steps=steps,
    )
    last = RUNBOOK.step("delete-source-backups")
    assert not may_clean_up(RUNBOOK, last, state)
    steps["purge-source"] = StepState("purge-source", status=S.SUCCEEDED)
    assert may_clean_up(RUNBOOK, last, state)
