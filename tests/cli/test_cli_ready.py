"""`drengine ready` tells what the last check of an HSM has found."""

import json

import pytest

from drengine.engine.state.records import RecordType as R

FULL = {
    "rule": "backup",
    "severity": "warn",
    "message": "contoso-hsm could not be backed up",
    "advice": "Make room.",
    "facts": {"stops_recovery": True},
}

TAKEN = {"rule": "inventory", "severity": "ok", "message": "6 key versions are recorded"}

LEFT = {
    "rule": "consumers",
    "severity": "info",
    "message": "contoso-files: not confirmed",
    "advice": "Try it.",
}


def begun(step):
    """The records of a step that begins and may do its work."""
    return [
        (R.STEP_BEGUN, {"step": step, "attempt": 1}),
        (R.GUARDS_HELD, {"step": step, "findings": []}),
    ]


@pytest.fixture
def checked(story):
    """A home in which a check has found that the container is full, and has taken an inventory."""
    told = story(
        steps=("backup", "inventory"),
        actions={"backup": "readiness.check", "inventory": "readiness.inventory"},
        runbook={"name": "mhsm-backup-readiness"},
        inputs={"source_hsm": "contoso-hsm"},
    )
    sha256 = told.store.put_object(b"{}\n")
    done = {"findings": [], "outputs": {}}
    return told.tell(
        (R.RUN_OPENED, {"owner": "x", "token": 1}),
        *begun("backup"),
        (R.ANSWER_DONE, {"step": "backup", "outputs": {}}),
        (R.STEP_SUCCEEDED, {"step": "backup", **done, "findings": [FULL]}),
        *begun("inventory"),
        (R.ANSWER_DONE, {"step": "inventory", "outputs": {"sha256": sha256}}),
        (R.STEP_SUCCEEDED, {"step": "inventory", **done, "findings": [TAKEN, LEFT]}),
        (R.RUN_FINISHED, {}),
    )


def test_a_home_without_a_check_says_how_to_make_one(command):
    ended = command("ready")
    assert ended.code == 3
    assert "drengine plan mhsm-backup-readiness" in ended.err


def test_the_quorum_needs_the_domain_and_the_register(command):
    assert command("ready", "--sd-file", "domain.json").code == 2


def test_a_check_that_ended_says_how_to_see_what_it_found(checked, command):
    assert "drengine ready " in command("status", checked.run).out


@pytest.mark.usefixtures("checked")
def test_one_line_tells_the_answer_and_the_remedies_stand_beside_it(command):
    ended = command("ready")
    assert ended.code == 10
    assert ended.out.startswith("✗ contoso-hsm (lab): 2 findings, 1 of them would make a recovery")
    assert ended.out.count("\n") == 1
    assert "Make room." in ended.err


@pytest.mark.usefixtures("checked")
def test_the_page_says_what_was_in_order(command, tmp_path):
    command("ready", "--page", tmp_path / "ready.html")
    page = (tmp_path / "ready.html").read_text()
    assert "<li>6 key versions are recorded</li>" in page


@pytest.mark.usefixtures("checked")
def test_what_a_loss_would_mean_is_told_and_is_nothing_to_do(command, tmp_path):
    ended = command("ready", "--page", tmp_path / "ready.html")
    assert ended.out.startswith("✗ contoso-hsm (lab): 2 findings")
    assert "· contoso-files: not confirmed. Try it." in ended.err
    assert "contoso-files: not confirmed" in (tmp_path / "ready.html").read_text()
    (found,) = json.loads(command("ready", "-o", "json").out)["hsms"]
    assert found["known"] == ["contoso-files: not confirmed. Try it."]


@pytest.mark.usefixtures("checked")
def test_the_last_inventory_is_written_where_it_is_asked_for(command, tmp_path):
    command("ready", "--inventory", tmp_path / "inventory.json")
    assert (tmp_path / "inventory.json").read_bytes() == b"{}\n"


@pytest.mark.usefixtures("checked")
def test_another_hsm_was_not_checked(command):
    assert command("ready", "--hsm", "fabrikam-hsm").code == 3
    assert command("ready", "--hsm", "https://contoso-hsm.managedhsm.azure.net").code == 10


@pytest.mark.usefixtures("checked")
def test_a_daily_check_is_no_drill(command):
    assert json.loads(command("coverage", "-o", "json").out)["scenarios"] == []


@pytest.mark.usefixtures("checked")
def test_a_copy_that_a_rehearsal_has_left_is_told_with_the_command_that_removes_it(command, story):
    run = "r-00000000000b"
    made = story(
        run,
        steps=("create-hsm", "purge-copy"),
        clean_up={"purge-copy": "hsm.purge_copy"},
        inputs={"source_hsm": "Contoso-HSM", "target_hsm": "contoso-copy"},
    )
    made.plans("mhsm-rehearsal").tell(
        (R.STEP_BEGUN, {"step": "create-hsm", "attempt": 1}),
        (R.PROBE_ABSENT, {"step": "create-hsm"}),
        (R.GUARDS_HELD, {"step": "create-hsm"}),
        (R.INTENT, {"step": "create-hsm"}),
    )
    (hsm,) = command("ready", "-o", "json").document["hsms"]
    (copy,) = [one for one in hsm["findings"] if one["rule"] == "copy"]
    assert copy["message"].startswith("contoso-copy may hold a copy of every key")
    assert copy["advice"].startswith(
        f"drengine cancel {run} --reason TEXT && drengine resume {run} "
    )


@pytest.mark.usefixtures("checked")
def test_an_hsm_whose_only_check_was_cancelled_is_no_longer_told_of(command, story):
    run = "r-00000000000b"
    runbook, inputs = {"name": "mhsm-backup-readiness"}, {"source_hsm": "contosso-hsm"}
    story(run, steps=("check",), runbook=runbook, inputs=inputs)
    assert "contosso-hsm" in command("ready").out
    command("cancel", run, "--reason", "a wrong name")
    ended = command("ready")
    assert "contoso-hsm" in ended.out
    assert "contosso-hsm" not in ended.out
