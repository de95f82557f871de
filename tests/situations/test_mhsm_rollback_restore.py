"""An HSM with the keys of another backup gets its own back; nothing is replaced twice or unseen."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from drengine.drills.situations import SITUATIONS
from drengine.lab import commands
from drengine.lab.spec import DatabaseSpec, EstateSpec, InstanceSpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "mhsm-rollback-restore"
WITH_SQL_DATABASE = EstateSpec(
    groups=(),
    standalone=(InstanceSpec("mi-a", "westeurope", ("orders",), "sqlmi-tde"),),
    sql_servers=(InstanceSpec("sql-a", "westeurope", ("shop",), "sqlmi-tde"),),
    keyed_databases=(DatabaseSpec("tenant1", "westeurope", "sqlmi-tde", server="sql-a"),),
)
REVALIDATE_DATABASE = "Microsoft.Sql/servers/databases/encryptionProtector/revalidate/action"


@pytest.fixture
def hold_late(hold, monkeypatch):
    """Return `hold` for a rollback without an inventory, after the auto-heal window."""
    usual = SITUATIONS[RUNBOOK]

    def drop_inventory(values):
        return {name: value for name, value in usual.inputs(values).items() if name != "inventory"}

    late = replace(usual, estate=WITH_SQL_DATABASE, inputs=drop_inventory)
    monkeypatch.setitem(SITUATIONS, RUNBOOK, late)
    return lambda **options: hold(RUNBOOK, lambda lab: commands.advance_clock(lab, 3000), **options)


def test_a_late_rollback_revalidates_every_kind_of_database_and_gets_its_follow_up(hold_late):
    result, sent = hold_late(protects=True)
    revalidations = {"sql.reevaluate", "sql.protector.revalidate", "sql.database.revalidate"}
    assert (result.verdict, revalidations - set(sent)) == ("recovered", set())
    assert not [task for task in result.work_left if "tde key revalidate" in task]
    assert result.follow_up is not None


@pytest.mark.long
def test_without_the_permission_for_a_database_the_run_finishes_and_leaves_a_task(hold_late):
    result, sent = hold_late(operator_lacks=REVALIDATE_DATABASE)
    assert {"sql.protector.revalidate", "hsm.backup"} <= set(sent[sent.index("hsm.restore") :])
    (task,) = [task for task in result.work_left if "tenant1" in task]
    assert re.search("key: az sql db tde key revalidate .* -s sql-a -d tenant1$", task)


def test_a_lost_answer_to_the_restore_is_looked_after_and_the_request_not_repeated(hold):
    def lose_the_answer(lab: Path) -> None:
        commands.add_fault(lab, kind="reset-after", method="PUT", path="/restore")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert [one for one in sent if one in ("hsm.backup", "hsm.restore")] == [
        "hsm.backup",
        "hsm.restore",
        "hsm.backup",  # of the HSM as it is afterwards
    ]
    assert any("needed: key-of-another-backup: az keyvault" in work for work in result.work_left)


@pytest.mark.situations
def test_an_hsm_that_is_deleted_before_the_approval_is_left_alone(hold):
    result, sent = hold(RUNBOOK, lambda lab: commands.disaster(lab, "soft-delete"))
    assert (result.exit_code, {"hsm.backup", "hsm.restore"} & set(sent)) == (8, set())
    assert "is deleted: recover it first" in " ".join(result.reasons)


@pytest.mark.situations
def test_a_restore_that_fails_is_left_to_a_person_and_not_sent_again(hold):
    def fail(lab: Path) -> None:
        commands.add_fault(lab, kind="job-failed", path="restore")

    result, sent = hold(RUNBOOK, fail)
    assert sent.count("hsm.restore") == 1
    assert (result.exit_code, result.verdict) == (4, "not finished")
    assert "the operation failed: BadRequest" in " ".join(result.reasons)
