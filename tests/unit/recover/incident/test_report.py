"""An incident has one report, in a folder with the evidence of each run, which `verify` checks."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support import kits
from support.told_estate import ELSEWHERE, INCIDENT, LOCK, RECOVERY, mark_tasks
from unit.evidence.incident_night import TASK, night, shown

from drengine.evidence.report.outcome import losses_of, reservation
from drengine.host.home import bundle_folder
from drengine.kit.journals import KitCopy
from drengine.recover.incident.wrap_up import write_final_report
from drengine.runs.history.record_in_kit import record_result
from drengine.runs.history.recoveries import list_runs
from drengine.runs.reports.seal import SealOptions, seal
from drengine.runs.status.result import verdict_of
from drengine.runs.status.view import read_run

__all__ = ["night"]  # a fixture

ALL_KEYS = {"with_key": 5, "total": 5}


@pytest.fixture
def protected(night):
    """The folder of an incident with two sealed runs."""
    recovery = night.sealed(night.estate.recover(TASK))
    follow_up = night.sealed(night.estate.follow_up(recovery, consumers=ALL_KEYS))
    folder = night.folder()
    return SimpleNamespace(
        folder=folder, recovery=folder / recovery.run, follow_up=folder / follow_up.run
    )


def test_the_report_has_the_final_state_and_names_each_bundle(protected):
    assert shown(protected.folder, "result") == "Recovered, with open tasks; protected (in a lab)"
    assert shown(protected.folder, "counts") == (
        "5 of 5 consumers have their key. 6 of 6 managed instance databases online."
    )
    assert shown(protected.folder, "open-tasks") == "Open tasks 1 0 done"
    contents = json.loads((protected.folder / "incident.json").read_bytes())
    assert [row["is_sealed"] for row in contents["runs"]] == [True, True]
    assert all(
        row["sums_sha256"] in shown(protected.folder, "evidence") for row in contents["runs"]
    )


def test_without_an_inventory_the_losses_are_not_known(night, monkeypatch):
    monkeypatch.setattr("drengine.evidence.facts.types.EvidenceFacts.lacks_inventory", True)
    comparison = {**LOCK, "kind": "inventory", "id": "inventory-1"}
    night.estate.follow_up(night.estate.recover(), comparison)
    folder = night.folder()
    assert shown(folder, "losses") == "Losses Not known"
    assert "missing keys can" in shown(folder, "lost")


def test_a_report_that_is_written_again_knows_the_closed_task(night, protected):
    (task,) = night.command("actions", "list", "-o", "json")["actions"]
    night.command("actions", "close", task["id"], "--note", "replaced")
    assert shown(night.folder(), "open-tasks") == "Open tasks 0 1 done"
    night.command("verify", protected.folder, *night.trust)


def test_a_task_that_another_has_replaced_is_not_counted_as_done(night):
    lock = "operator: lock the HSM: az lock create -n keep"
    recovery = night.estate.recover(lock, marks=mark_tasks("locks", [lock]))
    night.estate.follow_up(recovery, LOCK, compared=["locks"])
    folder = night.folder()
    assert shown(folder, "open-tasks").startswith("Open tasks 1 0 done")
    assert "Tasks that other tasks have replaced operator: lock the HSM" in shown(folder, "open")
    assert "Tasks that are done" not in shown(folder, "open")


def test_an_estate_that_is_not_protected_is_shown_with_what_is_missing(night):
    night.estate.follow_up(night.estate.recover(), LOCK)
    folder = night.folder()
    assert shown(folder, "result") == "Recovered, with open tasks; not protected (in a lab)"
    assert "Protection: the lock keep" in shown(folder, "open")


def test_the_commands_in_the_report_of_a_lab_stay_in_the_lab(night):
    night.estate.recover("Ann: look (az sql mi show), and delete it: az keyvault delete -n old")
    page = shown(night.folder(), "open")
    assert "(drengine lab exec -- az sql mi show)" in page
    assert "drengine lab exec -- az keyvault delete -n old" in page


def test_an_open_incident_says_whom_it_waits_for_and_claims_no_result(night):
    story = night.estate.begin(RECOVERY, incident_at=INCIDENT)
    story.ask("keys", roles=("security-officer",))
    folder = night.folder(story.run)
    assert shown(folder, "result").startswith("Not recovered yet")
    assert shown(folder, "waits").startswith("Waiting for security-officer")
    assert shown(folder, "keys-back") == "Keys back Not yet"
    assert shown(folder, "losses") == "Losses Not known yet"


def test_a_recovery_that_nobody_drives_is_shown_as_stopped(night):
    story = night.estate.begin(RECOVERY, incident_at=INCIDENT)
    night.store.release(story.leases[story.run])
    folder = night.folder()
    assert shown(folder, "result") == "Not recovered yet: the recovery has stopped (in a lab)"
    assert shown(folder, "waits") == "Waiting for an operator to continue: drengine recover"


def test_a_key_that_the_backup_lacks_is_a_loss_for_the_verdict_too(night):
    facts = replace(night.estate.facts(night.estate.recover()), keys_gone=("tde/v1",))
    assert [loss.summary for loss in losses_of(facts)] == ["1 key version"]
    assert reservation(facts) == "with losses"


@pytest.fixture
def late_recovery(night):
    """A sealed recovery that lost a failover group and left a storage account without its key."""
    actions = {**RECOVERY, "settings": "sql.lost_settings", "users": "proof.users"}
    losses = [{"kind": "history", "name": "mi/db"}, {"kind": "failover_group", "name": "fog"}]
    files = {"id": "/files", "name": "files", "kind": "storage account", "to_switch": True}
    users = {"without_key": [files], "stopped": ["mi-dev"], "with_key": 4, "total": 5}
    story = night.estate.begin(actions, incident_at=INCIDENT)
    story.reads("keys", evidence=night.estate.tell.KEYS).reads("work")
    story.reads("settings", evidence={"losses": losses}).reads("users", evidence=users)
    return night.sealed(night.estate.finish(story))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lacking", "is_restored"),
    [
        ({}, True),
        ({"missing": [LOCK]}, True),
        ({"missing": [{"kind": "failover-groups", "what": "fog"}]}, False),
        ({"accepted": [{"kind": "failover-groups", "what": "fog"}]}, False),
        ({"accepted": [{"kind": "inventory", "what": "a comparison", "id": "all"}]}, False),
    ],
)
def test_status_the_report_and_verify_agree_on_whether_a_lost_group_is_back(
    night, late_recovery, lacking, is_restored
):
    night.sealed(night.estate.follow_up(late_recovery, **lacking))
    folder = night.folder()
    status = night.command("status", late_recovery.run)
    for said in (status, shown(folder, "lost"), night.command("verify", folder, *night.trust)):
        assert said.count("restore history of mi/db") == 1
        assert said.count("he failover group fog") == 1
        assert ("restored since: the failover group fog." in said) is is_restored


def test_after_a_follow_up_only_that_run_says_what_is_stopped(night, late_recovery):
    night.estate.follow_up(late_recovery)
    store = night.estate.store
    ended = verdict_of(store, read_run(store, late_recovery.run))
    stopped = "Stopped, and not counted: mi-dev."
    assert (stopped in ended.outcome, stopped in ended.lasting) == (True, False)


def test_the_first_screen_says_what_lacks_its_key_and_what_is_not_counted(night, late_recovery):
    folder = night.folder(late_recovery.run)
    assert shown(folder, "cause").endswith("left storage account files without a key.")
    assert shown(folder, "stopped") == "Stopped, and not counted: mi-dev."
    assert shown(folder, "service-back").startswith("Service back Not confirmed")


def test_service_is_not_back_while_no_consumer_has_its_key(night):
    night.estate.follow_up(night.estate.recover(), LOCK, consumers={"with_key": 0, "total": 2})
    folder = night.folder()
    assert shown(folder, "result").startswith("Partly recovered (only the HSM")
    assert shown(folder, "service-back").startswith("Service back Not yet")


def test_an_auditor_is_told_where_to_get_the_keys_and_can_name_the_export(night, protected):
    refusal = night.command("verify", protected.folder, name="auditor", code=2)
    assert "drengine people --export FOLDER" in refusal
    night.command("people", "--kit", night.site.address, "--export", "keys")
    trust = ("--trust", "keys", "--unsigned-decisions")
    said = night.command("verify", protected.folder, *trust, name="auditor")
    assert len(re.findall("SHA256SUMS: |manifest.json: |: record ", said)) == 2


def test_a_second_machine_writes_the_report_from_the_kit_and_calls_nothing_sealed(night):
    recovery = night.estate.recover(TASK)
    for story in (recovery, night.estate.follow_up(recovery, consumers=ALL_KEYS)):
        KitCopy(night.kit, night.store, story.run, kits.signer("olga")).update()
        record_result(night.kit, night.store, story.run, kits.signer("olga"))
        night.kit.flush()
    kit = ("--kit", night.site.address, "--words", night.site.words)
    here, there = night.folder(), night.folder(*kit, name="owner")
    for element in ("result", "counts", "open-tasks", "losses"):
        assert shown(there, element) == shown(here, element)
    assert shown(there, "evidence").count("sealed bundle is made on the machine of olga") == 2
    assert "not sealed" not in shown(there, "evidence")
    assert not night.site.home("owner").has_runs()
    assert "There is no signature" in night.command("verify", there)
    assert "is not sealed" in night.command("verify", there, *night.trust, code=9)
    night.site.root.rename(night.site.folder / "away")
    assert "The kit can&#39;t be read" in shown(night.folder(*kit, name="owner"), "open")


def test_the_top_of_the_report_has_no_subscription_id(night, monkeypatch):
    monkeypatch.setattr(
        night.estate.tell, "make_plan", partial(night.estate.tell.make_plan, lab=False)
    )
    night.estate.recover()
    top = (night.folder() / "report.html").read_text().partition('id="timeline"')[0]
    assert "REAL AZURE" in top.partition("<body>")[2]
    assert "subscription" not in top


def test_instructions_that_a_task_names_by_a_local_path_are_in_the_folder(night):
    sha256 = night.store.put_object(b"terraform state rm")
    night.estate.recover(f"platform team: follow these: cat '/gone by now/objects/{sha256}'")
    folder, name = night.folder(), f"instructions-{sha256[:8]}.txt"
    assert (folder / name).read_bytes() == b"terraform state rm"
    assert f"platform team: follow these: {name}" in shown(folder, "open")


def test_a_run_of_no_incident_needs_a_folder_of_its_own(night):
    story = night.estate.finish(night.estate.begin({"work": "people.work"}))
    assert f"drengine report {story.run} --out FOLDER" in night.command("report", code=2)


def test_a_report_that_cannot_be_written_is_only_a_warning_for_recover(night):
    night.estate.recover()
    (night.site.home().folder / "incidents").write_text("")
    warnings = []
    reporter = SimpleNamespace(warning=warnings.append)
    assert write_final_report(night.site.home(), None, list_runs(night.store)[0], reporter) is None
    assert "To try again: drengine report r-" in warnings[0]


def test_verify_checks_every_bundle_names_the_sealer_and_does_not_vouch_for_the_page(
    night, protected
):
    said = night.command("verify", protected.folder, *night.trust)
    assert said.count("Sealed by olga, according to the trust folder") == 2
    assert "the numbers on the page weren't checked" in said
    kit = ("--kit", night.site.address, "--unsigned-decisions")
    result = night.command("verify", protected.folder, *kit, "-o", "json")
    assert [each["folder"] for each in result["runs"]] == [
        str(protected.recovery),
        str(protected.follow_up),
    ]
    assert result["sealer"] == {"name": "olga", "according_to": "the kit's signed list of people"}


def test_verify_prints_the_result_that_follows_from_the_runs_in_the_folder(night, protected):
    said = night.command("verify", protected.folder, *night.trust)
    computed = said.partition("Computed from these runs alone")[2]
    assert shown(protected.folder, "counts") in computed
    assert "Protected again" in computed
    assert "No loss of keys, data or settings was recorded." in computed

    file = protected.folder / "incident.json"
    contents = json.loads(file.read_bytes())
    file.write_text(json.dumps({**contents, "runs": contents["runs"][:1]}))
    shutil.rmtree(protected.follow_up)
    said = night.command("verify", protected.folder, *night.trust)
    assert "These runs don't show that the estate is protected again." in said
    result = night.command("verify", protected.folder, *night.trust, "-o", "json")
    assert result["incident"]["is_protected"] is False


def test_an_unsealed_run_is_named_and_fails_only_where_a_seal_is_expected(night):
    recovery = night.sealed(night.estate.recover())
    follow_up, folder = night.estate.follow_up(recovery), night.folder()
    kit = ("--kit", night.site.address, "--unsigned-decisions")
    assert f"NOT SEALED in this folder: {follow_up.run}." in night.command("verify", folder, *kit)
    assert f"NOT SEALED in this folder: {follow_up.run}." in night.command(
        "verify", folder, *night.trust, code=9
    )

    file = folder / "incident.json"
    file.write_text(file.read_text().replace('"is_sealed":false', '"is_sealed":true'))
    assert "is not sealed" in night.command("verify", folder, *kit, code=9)


@pytest.mark.parametrize("name", ["facts.json", "manifest.json"])
def test_a_damaged_bundle_is_labelled_and_kept_and_an_intact_one_is_added(night, name):
    run_id = night.sealed(night.estate.recover()).run
    folder = night.folder()
    (folder / run_id / name).write_text("{}")
    assert re.findall("(damaged|sealed) r-", shown(night.folder(), "evidence")) == [
        "damaged",
        "sealed",
    ]
    assert (folder / run_id / name).read_text() == "{}"
    night.command("verify", folder, *night.trust, code=9)

    shutil.rmtree(folder / f"{run_id}-2")
    (bundle_folder(night.site.home().folder, run_id) / name).write_text("{}")
    assert re.findall("(damaged|sealed) r-", shown(night.folder(), "evidence")) == ["damaged"]


def test_the_report_keeps_what_people_have_added_or_changed_in_its_folder(night):
    run_id, folder = night.estate.recover().run, night.folder()
    unsealed = folder / "unsealed" / run_id
    (unsealed / "notes.txt").write_text("mine")
    (unsealed / "README.txt").write_text("changed")
    night.command("verify", night.folder())

    by_hand = folder / "unsealed" / "sealed-by-hand"
    for place in (by_hand, folder / run_id):
        seal(night.site.home(), run_id, kits.signer("olga"), place, SealOptions(test_every_ms=1000))
    manifest = (folder / run_id / "manifest.json").read_bytes()
    night.sealed(SimpleNamespace(run=run_id))
    night.folder()
    result = night.command("verify", night.folder(), *night.trust, "-o", "json")
    assert [each["folder"] for each in result["runs"]] == [
        str(place) for place in (folder / run_id, folder / f"{run_id}-2", by_hand)
    ]
    assert (folder / run_id / "manifest.json").read_bytes() == manifest
    kept = {file.name: file.read_text() for file in unsealed.iterdir()}
    assert kept == {"notes.txt": "mine", "README.txt": "changed"}


def test_an_interrupted_copy_leaves_no_half_bundle(night, monkeypatch):
    run_id = night.sealed(night.estate.recover()).run
    folder = night.site.home().folder / "incidents" / run_id
    with monkeypatch.context() as patch:
        patch.setattr("drengine.recover.incident.report._move_to_free_name", interrupt)
        night.command("report", code=3)
    assert not (folder / run_id).exists()
    night.command("verify", night.folder(), *night.trust)


def interrupt(*_):
    raise OSError("the disk is gone")


def test_a_copy_gets_the_files_that_its_original_has_gained(night, protected):
    original = bundle_folder(night.site.home().folder, protected.recovery.name)
    for attempts in ("first", "second"):
        (original / "stamps.json").write_text(attempts)
        night.folder()
        assert (protected.recovery / "stamps.json").read_text() == attempts


def test_the_report_of_a_second_loss_counts_the_open_tasks_of_the_first(night):
    first = night.estate.recover(TASK, "operator: delete the old HSM: az keyvault delete")
    second = night.estate.recover("operator: lock the HSM: az lock create")
    folder = night.folder(second.run)
    assert shown(folder, "open-tasks").endswith("2 more from earlier incidents")
    assert "2 more from earlier incidents." in shown(folder, "open")
    assert "earlier incidents" not in shown(night.folder(first.run), "open-tasks")


def test_a_task_that_a_second_loss_lists_again_is_open_once(night):
    undelete = {"incident_at": INCIDENT, "target_hsm": "contoso-hsm"}
    first, second = night.estate.recover(TASK, **undelete), night.estate.recover(TASK, **undelete)
    (task,) = night.command("actions", "list", "-o", "json")["actions"]
    assert task["run"] == second.run
    assert shown(night.folder(second.run), "open-tasks").startswith("Open tasks 1")
    assert f"lists it as {task['id']}" in shown(night.folder(first.run), "open")


def test_status_suggests_sealing_where_the_report_finds_the_bundle(night):
    recovery = night.estate.recover()
    suggested = night.command("status", recovery.run, "-o", "json")["next"]
    (out,) = (shlex.split(line, comments=True)[-1] for line in suggested if "evidence seal" in line)
    seal(night.site.home(), recovery.run, kits.signer("olga"), Path(out), SealOptions())
    verified = night.command("verify", night.folder(), *night.trust, "-o", "json")
    assert (len(verified["runs"]), verified["unsealed"], verified["problems"]) == (1, [], [])


def remove(_night, incident):
    shutil.rmtree(incident.follow_up)


def swap(_night, incident):
    aside = incident.recovery.rename(incident.folder / "aside")
    incident.follow_up.rename(incident.recovery)
    aside.rename(incident.follow_up)


def add_foreign(night, incident):
    other = night.sealed(night.estate.recover(**ELSEWHERE)).run
    shutil.copytree(bundle_folder(night.site.home().folder, other), incident.folder / other)


def seal_again(night, incident):
    shutil.rmtree(incident.recovery)
    options = SealOptions(test_every_ms=86_400_000)
    seal(night.site.home(), incident.recovery.name, kits.signer("olga"), incident.recovery, options)


def list_foreign(night, incident):
    other = night.sealed(night.estate.follow_up(night.estate.recover(**ELSEWHERE))).run
    folder, file = night.folder(other), incident.folder / "incident.json"
    contents = json.loads(file.read_bytes())
    contents["runs"].append(json.loads((folder / "incident.json").read_bytes())["runs"][1])
    file.write_text(json.dumps(contents))
    shutil.copytree(folder / other, incident.folder / other)


def change_bundle(_night, incident):
    (incident.follow_up / "facts.json").write_text("{}")


def change_page(_night, incident):
    (incident.folder / "report.html").write_text("All is well.")


def list_outside(_night, incident):
    file = incident.folder / "incident.json"
    file.write_text(file.read_text().replace('"folder":"', '"folder":"../../evidence/'))


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (remove, "is missing, but the report rests on it"),
        (swap, "has run r-"),
        (add_foreign, "is evidence that the incident's report doesn't name"),
        (seal_again, "is not the evidence that the report was written from"),
        (list_foreign, "belongs to the incident r-"),
        (change_bundle, "facts.json"),
        (change_page, "report.html: was changed after it was written"),
        (list_outside, "incident.json: is not a valid"),
    ],
)
def test_verify_notices_what_was_changed_in_the_folder(night, protected, change, problem):
    change(night, protected)
    result = night.command("verify", protected.folder, *night.trust, "-o", "json", code=9)
    assert problem in result["problems"][0]
