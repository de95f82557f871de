"""The first contact: `recover --what-if --hsm NAME` with only Reader, on an empty machine."""

from dataclasses import replace

import pytest
from campaigns.failed_reads.stage import open_stage

from drengine.cli.recover.what_if import show_forecast
from drengine.estate.recovery.loss_forecast import Forecast
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

WHAT_IF = ("recover", "--what-if", "--hsm", "contoso--hsm")
BACKUPS = "https://contoso-backups.blob.core.windows.net"
BLOB_ROLE = "Storage Blob Data Reader"


def keep_only_reader(estate):
    kept = (
        assignment
        for assignment in estate.roles
        if assignment.principal not in ("hsm-operators", "operator") or assignment.role == "Reader"
    )
    return replace(estate, roles=tuple(kept))


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with open_stage(tmp_path_factory.mktemp("reader"), keep_only_reader) as opened:
        yield opened


def test_a_reader_learns_what_is_unknown_and_changes_nothing(stage, capsys):
    before = commands.log(stage.lab)[-1]["seq"]
    outcome = stage.run(WHAT_IF)

    assert outcome.exit_code == 0
    assert {call["effect"] for call in commands.log(stage.lab, before)} == {None, "entra.token"}
    calls = [call for call in commands.log(stage.lab, before) if "login" not in call["host"]]
    assert not [call for call in calls if ".managedhsm." in call["host"]]
    others = {
        call["path"].rpartition("/")[2] for call in calls if call["method"] not in ("GET", "HEAD")
    }
    assert others == {"resources", "checkMhsmNameAvailability", "checkPolicyRestrictions"}

    table = Forecast.from_json(outcome.document["what_if"])
    deleted, purged, region_lost = table.losses
    assert (deleted.state, purged.state, region_lost.state) == ("blocked", "unknown", "unknown")
    assert "may not do Microsoft.KeyVault/managedHSMs/write" in deleted.cells()["Cause"]
    assert "it is unknown whether one exists" in purged.cells()["Cause"]
    assert BLOB_ROLE in purged.best_change
    (storage,) = (unread for unread in table.unread if BLOB_ROLE in unread.remedy)
    assert any(f"containers of {BACKUPS}:" in read for read in storage.reads)

    show_forecast(table, None, "text", verbose=False)
    printed = " ".join(capsys.readouterr().out.split())
    assert "? Purged" in printed
    assert f"To settle it: Assign the role {BLOB_ROLE}" in printed
    assert "a rebuild under the old name isn't offered" in printed
    assert "applications that use its keys are unknown" in printed
    assert "none found" not in printed
    assert printed.count("Left without key: ") == 3
    assert printed.count("the role Reader on any others would show their consumers") == 3
    assert "Managed HSM contributor, SQL Managed Instance Contributor" in deleted.best_change
    assert any("no inventory records them" in risk for risk in deleted.risks)
    assert not [warning for warning in deleted.warnings if "who deleted it" in warning]
    for name in ("contoso-files", "sqlmi-dev"):
        assert purged.cells()["Left without key"].count(name) == 1


def test_backups_that_a_reader_cannot_list_are_unknown_and_not_missing(stage):
    inputs = (
        f"container_url={BACKUPS}/hsm-backups",
        f"sd_file={stage.status['security_domain']['file']}",
    )
    outcome = stage.run([*WHAT_IF, *(f"--input={value}" for value in inputs)])

    purged = Forecast.from_json(outcome.document["what_if"]).losses[1]
    assert (outcome.exit_code, purged.state) == (0, "unknown")
    assert BLOB_ROLE in purged.best_change


def test_a_name_that_no_list_shows_is_an_input_error(stage):
    outcome = stage.run(["recover", "--what-if", "--hsm", "contoso--typo"])

    assert outcome.exit_code == 3
    assert outcome.document["message"].startswith("contoso--typo ")
