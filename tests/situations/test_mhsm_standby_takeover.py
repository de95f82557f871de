"""A standby takes over from a purged HSM after one approval; nothing is created or restored."""

from pathlib import Path
from typing import Any

import pytest
from support.lab_keys import ask_arm

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "mhsm-standby-takeover"
STANDBY = "contoso--hsm-standby"


def hold_it(hold: Any, trouble: Any = bool, **settings: Any) -> Any:
    """Hold the drill; databases have hours to heal, as its clock runs on while programs work."""
    return hold(RUNBOOK, trouble, autoheal_window=21_600, heal_within=60, **settings)


def journals(result: Any) -> str:
    return "".join(path.read_text() for path in (result.evidence / "journals").iterdir())


def test_every_instance_is_switched_and_the_standby_says_that_it_took_over(hold):
    result, sent = hold_it(hold)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert sent.count("sql.protector.set") == 3
    assert not {"hsm.create", "hsm.restore", "sql.key.link"} & set(sent)
    assert f"{STANDBY} is marked as taken-over" in journals(result)
    report = (result.evidence / "reports/report.md").read_text()
    assert "The standby's keys are those of 20" in report
    assert "no setting or restore history is known to be lost" in report
    assert not any("may need reseeding" in work for work in result.work_left)


def test_a_lost_answer_to_the_mark_is_looked_after_and_the_request_not_repeated(hold):
    def lose_the_answer(lab: Path) -> None:
        commands.add_fault(lab, kind="reset-after", method="PATCH", path=f".*/{STANDBY}")

    result, sent = hold_it(hold, lose_the_answer)
    assert (result.exit_code, result.verdict) == (0, "recovered")
    assert sent.count("hsm.update") == 1


@pytest.mark.situations
def test_identities_without_a_role_on_the_standby_get_it(hold):
    def revoke(lab: Path) -> None:
        commands.disaster(lab, "access-revoked")

    result, sent = hold_it(hold, revoke)
    assert (result.exit_code, result.verdict) == (0, "recovered")
    assert sent.count("sql.protector.set") == 3


def delete_standby(lab: Path) -> None:
    """Delete the standby as an administrator does."""
    ask_arm(lab, "DELETE", f"Microsoft.KeyVault/managedHSMs/{STANDBY}", "2026-02-01")
    commands.set_clock(lab, advance_seconds=600)


def test_a_standby_that_was_deleted_meanwhile_ends_the_run_before_anything_is_changed(hold):
    result, sent = hold_it(hold, delete_standby)
    assert f"{STANDBY} does not exist" in " ".join(result.reasons)
    assert not {"hsm.update", "sql.protector.set"} & set(sent)
