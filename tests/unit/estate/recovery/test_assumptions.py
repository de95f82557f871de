"""A practice claims only what its own steps have shown."""

from collections import defaultdict
from dataclasses import replace
from pathlib import Path

import pytest

from drengine.engine.state.run import StepState, StepStatus
from drengine.estate.consumers.key_validation import UNTESTED
from drengine.estate.recovery.assumptions import judge_assumptions

OUTPUTS = dict.fromkeys(("inaccessible", "restore_point", "restored", "kept_firewall"), True)
DONE = StepState("step", StepStatus.SUCCEEDED, sends=1, outputs=OUTPUTS)
NO_INSTANCE = {"practice.encrypt": StepState("")}
RESTORE, UNDELETE = "practice.restore_database", "practice.try_undelete"


def failure(code: str, message: str = "", status: int = 400) -> StepState:
    """Return a refused step after the clean-up, which clears its `error`."""
    errors = {code: {"message": message, "status": status}}
    return replace(DONE, status=StepStatus.FAILED, refused=1, last_code=code, errors_by_code=errors)


def outcomes(steps, *, is_lab=False) -> dict[str, str]:
    judged = judge_assumptions(defaultdict(lambda: DONE, steps), is_lab=is_lab)
    assert all(bool(row.consequence) == (row.outcome == "refuted") for row in judged)
    return {row.id: row.outcome for row in judged}


REFUSED = {"sql.reevaluate": failure("ManagedInstanceNoConditionToMakeDatabaseAccessible")}


def test_a_whole_practice_confirms_five_assumptions_in_azure_and_none_in_a_lab():
    assert list(outcomes({}).values()).count("confirmed") == 5
    assert outcomes(NO_INSTANCE)["full-undelete"] == "confirmed"
    assert set(outcomes({}, is_lab=True).values()) == {"not reached"}


@pytest.mark.parametrize(
    ("assumption", "steps"),
    [
        ("late-key", REFUSED),
        ("old-database-backup", {RESTORE: failure("MissingKeyVaultUriForRestore")}),
        ("old-database-backup", {RESTORE: failure("MissingThumbprint")}),
        ("old-database-backup", {RESTORE: failure("CannotFindServerCertificateWithThumbprint")}),
        ("old-database-backup", {RESTORE: failure("Failed", "no access to all AKV Uris")}),
        ("full-undelete", {**NO_INSTANCE, UNDELETE: failure("BadRequest")}),
        ("full-undelete", {**NO_INSTANCE, UNDELETE: replace(DONE, outputs={})}),
        (
            "new-pre-restore-backup",
            {
                "hsm.restore": replace(
                    failure("Conflict", "Wait 30 minutes"),
                    status=DONE.status,
                    intent_at_ms=1_800_000,
                )
            },
        ),
        ("late-key", {"sql.link_keys": failure("CMKOperationNotAllowed")}),
        ("trusted-service", {"practice.encrypt": failure("AkvKeyOperationNotAllowedByFirewall")}),
        ("early-purge-protection", {"hsm.protect": failure("Conflict", "It is not activated")}),
        ("new-pre-restore-backup", {"hsm.restore": failure("Conflict", "Wait 30 minutes")}),
    ],
)
def test_a_refusal_for_that_cause_refutes_an_assumption(assumption, steps):
    assert outcomes(steps)[assumption] == "refuted"


@pytest.mark.parametrize(
    ("assumption", "steps"),
    [
        ("late-key", {"practice.await_outage": replace(DONE, outputs={"inaccessible": False})}),
        ("late-key", {"sql.set_protector": failure("AuthorizationFailed")}),
        ("late-key", {"sql.set_protector": replace(DONE, is_overridden=True)}),
        ("old-database-backup", {RESTORE: failure("BackupSetNotFound")}),
        ("old-database-backup", {RESTORE: replace(DONE, outputs={"restored": False})}),
        ("old-database-backup", {"practice.await_outage": replace(DONE, outputs={})}),
        ("full-undelete", {**NO_INSTANCE, UNDELETE: failure("RequestDisallowedByPolicy", "", 403)}),
        ("full-undelete", {**NO_INSTANCE, UNDELETE: replace(DONE, sends=0)}),
        ("late-key", {"proof.databases": StepState("pending")}),
        ("late-key", {**REFUSED, "sql.validate": replace(DONE, outputs={UNTESTED: "timeout"})}),
        ("trusted-service", {"practice.encrypt": failure("AkvHostNotResolvingFromNode")}),
        ("early-purge-protection", {"hsm.protect": replace(DONE, sends=0)}),
        ("new-pre-restore-backup", {"hsm.restore": replace(DONE, intent_at_ms=1_800_000)}),
        ("new-pre-restore-backup", {"hsm.restore": failure("Failed", "A key is damaged")}),
    ],
)
def test_anything_less_leaves_it_not_reached(assumption, steps):
    assert outcomes(steps)[assumption] == "not reached"


@pytest.mark.parametrize(
    ("minute", "case"),
    [(25, "inside the auto-heal"), (45, "isn't known"), (50, "after the auto-heal")],
)
def test_the_result_says_on_which_side_of_the_deadline_the_switch_was(minute, case):
    steps = {
        "practice.await_outage": replace(DONE, ended_ms=20 * 60_000),
        "sql.link_keys": replace(DONE, began_ms=minute * 60_000, entered_ms=minute * 60_000),
    }
    assert case in judge_assumptions(defaultdict(lambda: DONE, steps), is_lab=False)[0].reason


def test_the_result_has_as_many_assumptions_as_the_manual():
    page = (Path(__file__).parents[4] / "docs/reference/azure.md").read_text("utf-8")
    table = page.partition("| Assumption |")[2].partition("\n\n")[0]
    assert len(table.splitlines()[2:]) == len(outcomes({}))
