"""Which incident `report` chooses, and which runs belong to it."""

from __future__ import annotations

import shutil

from support import kits
from support.told_estate import ELSEWHERE, INCIDENT, RECOVERY
from unit.evidence.incident_night import TASK, night, shown

from drengine.kit.journals import KitCopy
from drengine.runs.check_history.history import accept
from drengine.runs.history.record_in_kit import record_result

__all__ = ["night"]  # a fixture


def publish(night, story):
    KitCopy(night.kit, night.store, story.run, kits.signer("olga")).update()
    record_result(night.kit, night.store, story.run, kits.signer("olga"))
    night.kit.flush()
    return story


def test_the_report_of_the_next_attempt_has_the_one_that_was_given_up(night):
    night.site.write_config()
    inputs = {"incident_at": INCIDENT, "source_hsm": "contoso-hsm", "target_hsm": "new"}
    attempt = night.estate.begin(RECOVERY, **inputs).reads("work", outputs={"work_left": [TASK]})
    publish(night, attempt)
    accept(night.kit, "contoso-hsm", [attempt.run], "its machine is lost", kits.signer("olga"))
    assert "Not recovered: the recovery was abandoned" in shown(night.folder(), "result")
    recovery = night.estate.recover(**inputs)
    folder = night.folder(attempt.run)
    assert (folder.name, attempt.run in shown(folder, "evidence")) == (recovery.run, True)
    assert "replace the old address" in shown(folder, "open")
    assert "the evidence of 2 runs" in night.command("verify", folder, "--unsigned-decisions")


def test_report_prefers_an_incident_to_a_newer_drill_and_names_both(night):
    recovery = night.estate.recover()
    drill = night.estate.recover(run_class="drill", **ELSEWHERE)
    printed = night.command("report")
    assert f"This is the report of the incident {recovery.run}." in printed
    assert f"For the newer drill: drengine report {drill.run}" in printed


def test_report_names_the_remedy_if_the_only_incident_cannot_be_read(night):
    night.site.write_config()
    recovery = publish(night, night.estate.recover(incident_at=INCIDENT, target_hsm="contoso-hsm"))
    shutil.rmtree(night.site.root / "journals" / recovery.run)
    with night.site.open("owner", words=night.site.words):
        printed = night.command("report", name="owner", code=3)
    assert f"drengine journal copy {recovery.run}" in printed
    assert "no report was written" in printed
