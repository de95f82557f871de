"""What the order of the shipped steps must hold, whatever else changes in them."""

from dataclasses import replace
from pathlib import Path

import pytest

from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.driver.azure_failures import error_body
from drengine.engine.core.retry import next_attempt_ms
from drengine.engine.state.run import StepState, StepStatus
from drengine.host.runbooks.library import Document, Library, catalogue
from drengine.runbook.expressions.evaluate import resolve
from drengine.runbook.irreversible import irreversible_actions
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.planning.production_changes import production_changes
from drengine.runbook.recovery import recovers
from drengine.runbook.types.runbook import Runbook

pytestmark = pytest.mark.expensive

RUNBOOKS = Path(__file__).resolve().parents[3] / "runbooks"


def shipped(name: str) -> Runbook:
    return load_runbook((RUNBOOKS / f"{name}.yaml").read_text(), f"{name}.yaml", catalogue())


def before(runbook: Runbook, step_id: str) -> set[str]:
    """Return every step that has ended when this one begins."""
    needs = runbook.step(step_id).needs
    return {*needs, *(each for need in needs for each in before(runbook, need))}


def test_network_rules_come_last_because_they_may_shut_out_whoever_works_on_the_hsm():
    runbook = shipped("mhsm-full-recovery")
    others = {step.id for step in runbook.steps} - {
        "network",
        "compare-by-hand",
        "work-left",
        "new-address",
        "other-consumers",
        "delete-early",
        "purge-early",
    }
    assert before(runbook, "network") == others


def test_each_group_with_a_compromised_key_gets_its_versions_and_no_rows_of_all_instances():
    found = {"key": "tde", "whole": False, "newest": "b", "versions": [{"version": "a"}]}
    given = shipped("key-retirement").step("replace").with_["retiring"]
    plan = {"retiring": {**found, "rows": ["of 300 instances"]}}
    steps = {"new-version": {"outputs": {"version": "c"}}}
    assert resolve(given, {"plan": plan, "steps": steps}) == {**found, "new_version": "c"}


def test_the_primary_of_a_failover_group_is_tried_while_its_secondary_gets_the_key():
    refusal = AzureError("no", status=400, service_code="SameKeyMaterialNotFoundOnRemoteServer")
    retry = shipped("consumer-repoint-one").step("switch").retry
    failed = StepState("switch", StepStatus.FAILED, error=error_body(refusal, RunId("r")))
    waits = [next_attempt_ms(retry, replace(failed, failures=times)) for times in range(1, 7)]
    assert waits == [15_000, 30_000, 60_000, 120_000, 120_000, None]


def test_only_the_runbooks_for_practice_change_nothing_in_production():
    names = [path.stem for path in RUNBOOKS.glob("*.yaml")]
    harmless = {one for one in names if not production_changes(shipped(one), catalogue(), shipped)}
    practices = {"mhsm-backup-readiness", "mhsm-practice", "mhsm-rehearsal"}
    assert harmless == {*practices, "keyvault-repair-group"}  # that child only revalidates


def test_every_parameter_of_a_shipped_action_or_discovery_has_a_type():
    known = catalogue()
    own = {name: one.parameters for name, one in known.actions.items() if name not in known.others}
    listed = (*own.items(), *known.discoveries.items())
    assert [(name, one.name) for name, found in listed for one in found if one.type is None] == []


NAMES = sorted(path.stem for path in RUNBOOKS.glob("*.yaml"))


def test_the_shipped_runbooks_that_recover_nothing():
    assert {name for name in NAMES if not recovers(shipped(name), catalogue(), shipped)} == {
        *("custodian-rekey", "key-replace-group", "key-retirement", "keyvault-pair-clone"),
        *("keyvault-pair-rotate", "mhsm-backup-readiness", "mhsm-region-extend"),
        "mhsm-protect-again",
        *("mhsm-standby-build", "mhsm-standby-catch-up", "mhsm-standby-refresh"),
        *("sqlmi-planned-failover", "sqlmi-reseed-group"),
        "mhsm-standby-attach",
        *("sqlmi-link-group", "sqlserver-ekm-repoint", "sqlserver-ekm-repoint-instance"),
    }


@pytest.mark.parametrize("name", NAMES)
def test_a_shipped_runbook_names_its_parallel_branches(name):
    implicit = [step for step in shipped(name).steps if not step.has_needs]
    assert [step.id for step in implicit if len(step.needs) > 1] == []


def test_the_full_recovery_keeps_slow_steps_off_its_critical_path():
    runbook = shipped("mhsm-full-recovery")
    assert "protect-hsm" not in before(runbook, "restore-blob")
    assert {"protect-hsm", "audit-log"}.isdisjoint(before(runbook, "approve-upload"))
    assert {"protect-hsm", "audit-log"} <= set(before(runbook, "upload-domain"))
    assert "await-activation" not in before(runbook, "repoint")
    assert "search-tenant" not in before(runbook, "repoint")
    assert "backup-target" not in before(runbook, "approve-restore")


def test_every_irreversible_action_is_marked_in_its_runbook_or_by_the_parent():
    unmarked = [
        f"{runbook.name}/{step}"
        for runbook in map(shipped, NAMES)
        for step in irreversible_actions(runbook, catalogue())
        if runbook.step(step).irreversible is None
    ]
    assert unmarked == [
        # The plan marks these. One approval is enough, because they only cost money.
        "mhsm-practice/protect-source",
        "mhsm-practice/protect-hsm",
        "mhsm-standby-attach/restore",
        "sqlmi-fail-over-group/fail-over",
        "sqlmi-reseed-group/drop",
        "sqlmi-restore-database/restore",
    ]
    assert shipped("mhsm-protect-again").step("reseed").irreversible is not None
    assert shipped("mhsm-protect-again").step("standby").irreversible is not None
    assert shipped("mhsm-region-failover").step("fail-over").irreversible is not None


def test_the_refresh_keeps_the_hash_that_stored_standing_approvals_name():
    assert shipped("mhsm-standby-refresh").sha256 == (
        "d600b4f0c6e2edd8adcb814752ddb585c04ba8046a071d5c3234b321d5c73d00"
    )


def test_an_extension_of_the_refresh_keeps_the_hash_that_standing_approvals_name():
    text = b"""{apiVersion: drengine/v1, kind: Runbook, name: ours, extends: mhsm-standby-refresh,
      steps: [{id: tell, after: restore, action: command, with: {run: [echo]}}]}"""
    extended = Library(catalogue()).load(Document("ours.yaml", text))
    assert extended.sha256 == "b88604260abda32c0438a08dcd3c746f3d7983c73e54762a9acf86a84a2e73aa"


@pytest.mark.parametrize(
    ("name", "step"), [("mhsm-standby-refresh", "go-back"), ("mhsm-full-recovery", "purge-early")]
)
def test_a_purge_or_restore_is_a_point_of_no_return_unless_it_cleans_up(name, step):
    runbook = shipped(name)
    alone = replace(runbook.step(step), clean_up=False, needs=(), when=None)
    assert step not in irreversible_actions(runbook, catalogue())
    assert step in irreversible_actions(replace(runbook, steps=(alone,)), catalogue())


def test_the_plan_of_a_rotation_checks_the_type_and_size_with_which_the_key_is_created():
    rotation = shipped("keyvault-pair-rotate")
    checked, created = rotation.discovery[0].with_, rotation.step("create-key").with_
    assert (checked["key_type"], checked["key_size"]) == (created["kind"], created["size"])
