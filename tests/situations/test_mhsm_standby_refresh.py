"""The standby gets the living HSM's new keys, and is never restored into while it is used."""

from pathlib import Path
from typing import Any

import pytest
from support.lab_keys import make_key, stop_instance

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "mhsm-standby-refresh"
SOURCE, STANDBY = "contoso--hsm", "contoso--hsm-standby"


def journals(result: Any) -> str:
    return "".join(path.read_text() for path in (result.evidence / "journals").iterdir())


def test_the_standby_gets_the_new_keys_and_no_database_is_touched(hold):
    result, sent = hold(RUNBOOK, lambda lab: make_key(lab, SOURCE, "young"))
    assert (result.exit_code, result.verdict, result.problems) == (0, "finished", ())
    assert sent.count("hsm.restore") == 1
    assert "sql.protector.set" not in sent
    report = (result.evidence / "reports/report.md").read_text().replace("\\", "")
    assert "-standby has 7 key versions (6 before): all that contoso--hsm had at 20" in report
    assert "**S1** holds: The standby has every key version" in report
    assert "| go-back | not needed |" in report
    assert "| renew-backup | not needed |" in report
    assert "no one uses contoso--hsm-standby, and contoso--hsm responds" in journals(result)


def test_a_stopped_instance_holds_up_no_refresh(hold):
    result, _ = hold(RUNBOOK, lambda lab: stop_instance(lab, "sqlmi-c"))
    assert (result.exit_code, result.verdict) == (0, "finished")
    assert "contoso--hsm-standby is marked as ready" in journals(result)


def test_a_refresh_whose_keys_do_not_work_goes_back_to_what_the_standby_had(hold):
    def refuse(lab: Path) -> None:
        make_key(lab, SOURCE, "young")
        host = f"{STANDBY}[.]managedhsm[.]azure[.]net"
        refusal = {"kind": "status", "status": 403, "code": "Forbidden", "count": 0}
        commands.add_fault(lab, **refusal, host=host, method="POST", path="/keys/.*/decrypt")
        commands.add_fault(lab, **refusal, host=host, method="POST", path="/keys/.*/unwrapkey")

    result, sent = hold(RUNBOOK, refuse)
    assert result.exit_code == 11
    assert sent.count("hsm.restore") == 2
    assert "contoso--hsm-standby has the keys from before the refresh" in journals(result)


@pytest.mark.situations
def test_a_restore_that_fails_leaves_the_standby_as_it_was(hold):
    result, sent = hold(
        RUNBOOK, lambda lab: commands.add_fault(lab, kind="job-failed", path="restore")
    )
    assert result.exit_code == 11
    assert sent.count("hsm.restore") == 1
    assert "it has the key versions from before the refresh" in journals(result)


def test_within_an_hour_of_an_outage_nothing_is_refreshed(hold):
    result, sent = hold(RUNBOOK, lambda lab: commands.disaster(lab, "hsm-outage"))
    assert result.exit_code == 8
    assert "contoso--hsm had an outage within the last hour" in " ".join(result.reasons)
    assert "hsm.restore" not in sent
