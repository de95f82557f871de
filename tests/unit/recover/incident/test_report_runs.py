"""Which incident `report` chooses, and which runs belong to it."""

import shutil

import pytest
from support import kits
from support.recovery_journals import ELSEWHERE, INCIDENT, RECOVERY
from unit.recover.incident.incident_home import TASK, incident_home, report_text

from drengine.kit.journals import KitCopy
from drengine.runs.history.record_in_kit import record_result
from drengine.runs.past_checks.history import accept

pytestmark = pytest.mark.expensive

__all__ = ["incident_home"]  # a fixture


def publish(incident_home, story):
    KitCopy(incident_home.kit, incident_home.store, story.run, kits.signer("olga")).update()
    record_result(incident_home.kit, incident_home.store, story.run, kits.signer("olga"))
    incident_home.kit.flush()
    return story


def test_the_report_of_the_next_attempt_has_the_one_that_was_given_up(incident_home):
    incident_home.site.write_config()
    inputs = {"incident_at": INCIDENT, "source_hsm": "contoso-hsm", "target_hsm": "new"}
    attempt = incident_home.estate.begin(RECOVERY, **inputs).reads(
        "work", outputs={"work_left": [TASK]}
    )
    publish(incident_home, attempt)
    accept(
        incident_home.kit, "contoso-hsm", [attempt.run], "its machine is lost", kits.signer("olga")
    )
    assert "Not recovered: the recovery was abandoned" in report_text(
        incident_home.folder(), "result"
    )
    recovery = incident_home.estate.recover(**inputs)
    folder = incident_home.folder(attempt.run)
    assert (folder.name, attempt.run in report_text(folder, "evidence")) == (recovery.run, True)
    assert "replace the old address" in report_text(folder, "open")
    assert "the evidence of 2 runs" in incident_home.command(
        "verify", folder, "--unsigned-decisions"
    )


def test_report_prefers_an_incident_to_a_newer_drill_and_names_both(incident_home):
    recovery = incident_home.estate.recover()
    drill = incident_home.estate.recover(run_class="drill", **ELSEWHERE)
    printed = incident_home.command("report")
    assert f"This is the report of the incident {recovery.run}." in printed
    assert f"For the newer drill: drengine report {drill.run}" in printed


def test_report_names_the_remedy_if_the_only_incident_cannot_be_read(incident_home):
    incident_home.site.write_config()
    recovery = publish(
        incident_home, incident_home.estate.recover(incident_at=INCIDENT, target_hsm="contoso-hsm")
    )
    shutil.rmtree(incident_home.site.root / "journals" / recovery.run)
    with incident_home.site.open("owner", words=incident_home.site.words):
        printed = incident_home.command("report", name="owner", code=3)
    assert f"drengine journal copy {recovery.run}" in printed
    assert "no report was written" in printed


def test_the_repair_of_a_vault_has_a_record_and_a_package(incident_home, monkeypatch):
    steps = {"prove": "keyvault.prove_consumers"}
    repair = incident_home.estate.begin(steps, target_vault="kv", target_hsm="")
    run = incident_home.estate.finish(repair.reads("prove")).run
    assert "--package" in incident_home.command("status", run)
    record = (incident_home.folder(run) / "record.html").read_text()
    assert ("vault kv" in record, "Managed HSM" in record) == (True, False)
    monkeypatch.setattr("drengine.cli.evidence.write_package.why_no_pdf", lambda: "it is slow")
    monkeypatch.setenv("PASSPHRASE", "correct horse battery")
    key = ("ada.key", "--passphrase", "env:PASSPHRASE")
    incident_home.command("key", "init", *key)
    incident_home.command("report", run, "--package", "p.zip", "--key", *key)
    incident_home.command("key", "trust", "T", "ada", "--sealer", "--public", "ada.pub.pem")
    assert "is intact" in incident_home.command("verify", "p.zip", "--trust", "T")
