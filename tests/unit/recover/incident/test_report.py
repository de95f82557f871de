"""An incident has one report, in a folder with the evidence of each run, which `verify` checks."""

import json
import re
import shlex
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support import kits, recovery_journals, recovery_stories
from support.recovery_journals import ELSEWHERE, INCIDENT, LOCK, RECOVERY, mark_tasks
from unit.recover.incident.incident_home import TASK, incident_home, report_text

from drengine.engine.state.records import RecordType
from drengine.evidence.event.counts_and_losses import losses_of
from drengine.evidence.event.result import judge_run
from drengine.host.home import bundle_folder
from drengine.kit.journals import KitCopy
from drengine.recover.incident.wrap_up import write_final_report
from drengine.runs.history.record_in_kit import record_result
from drengine.runs.history.recoveries import list_runs
from drengine.runs.reports.seal import SealOptions, seal
from drengine.runs.status.overview import build_overview
from drengine.runs.status.result import verdict_of
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

__all__ = ["incident_home"]  # a fixture

ALL_KEYS = {"with_key": 5, "total": 5}


@pytest.fixture
def protected(incident_home):
    """The folder of an incident with two sealed runs."""
    recovery = incident_home.sealed(incident_home.estate.recover(TASK))
    follow_up = incident_home.sealed(incident_home.estate.follow_up(recovery, consumers=ALL_KEYS))
    folder = incident_home.folder()
    return SimpleNamespace(
        folder=folder, recovery=folder / recovery.run, follow_up=folder / follow_up.run
    )


def test_the_report_has_the_final_state_and_names_each_bundle(protected):
    assert (
        report_text(protected.folder, "result")
        == "Recovered, with open tasks; protected (in a lab)"
    )
    assert report_text(protected.folder, "counts") == (
        "5 of 5 consumers have their key. 6 of 6 managed instance databases online."
    )
    assert report_text(protected.folder, "open-tasks") == "Open tasks 1 0 done"
    contents = json.loads((protected.folder / "incident.json").read_bytes())
    assert [row["is_sealed"] for row in contents["runs"]] == [True, True]
    assert all(
        row["sums_sha256"] in report_text(protected.folder, "evidence") for row in contents["runs"]
    )


def test_without_an_inventory_the_losses_are_not_known(incident_home, monkeypatch):
    monkeypatch.setattr("drengine.evidence.facts.types.EvidenceFacts.lacks_inventory", True)
    comparison = {**LOCK, "kind": "inventory", "id": "inventory-1"}
    incident_home.estate.follow_up(incident_home.estate.recover(), comparison)
    folder = incident_home.folder()
    assert report_text(folder, "losses") == "Losses Not known"
    assert "missing keys can" in report_text(folder, "lost")


def test_a_report_that_is_written_again_knows_the_closed_task(incident_home, protected):
    (task,) = incident_home.command("actions", "list", "-o", "json")["actions"]
    incident_home.command("actions", "close", task["id"], "--note", "replaced")
    assert report_text(incident_home.folder(), "open-tasks") == "Open tasks 0 1 done"
    incident_home.command("verify", protected.folder, *incident_home.trust)


def test_a_task_that_another_has_replaced_is_not_counted_as_done(incident_home):
    lock = "operator: lock the HSM: az lock create -n keep"
    recovery = incident_home.estate.recover(lock, marks=mark_tasks("locks", [lock]))
    incident_home.estate.follow_up(recovery, LOCK, compared=["locks"])
    folder = incident_home.folder()
    assert report_text(folder, "open-tasks").startswith("Open tasks 1 0 done")
    assert "Tasks that other tasks have replaced operator: lock the HSM" in report_text(
        folder, "open"
    )
    assert "Tasks that are done" not in report_text(folder, "open")


def test_an_estate_that_is_not_protected_is_shown_with_what_is_missing(incident_home):
    incident_home.estate.follow_up(incident_home.estate.recover(), LOCK)
    folder = incident_home.folder()
    assert (
        report_text(folder, "result")
        == "Recovered, with open tasks; not ready for another loss (in a lab)"
    )
    assert "Protection: the lock keep" in report_text(folder, "open")


def test_the_commands_in_the_report_of_a_lab_stay_in_the_lab(incident_home):
    incident_home.estate.recover(
        "Ann: look (az sql mi show), and delete it: az keyvault delete -n old"
    )
    page = report_text(incident_home.folder(), "open")
    assert "(drengine lab exec -- az sql mi show)" in page
    assert "drengine lab exec -- az keyvault delete -n old" in page


def test_an_open_incident_says_whom_it_waits_for_and_claims_no_result(incident_home):
    story = incident_home.estate.begin(RECOVERY, incident_at=INCIDENT)
    story.ask("keys", roles=("security-officer",))
    folder = incident_home.folder(story.run)
    assert report_text(folder, "result").startswith("Not recovered yet")
    assert report_text(folder, "waits").startswith("Waiting for security-officer")
    assert report_text(folder, "keys-back") == "Keys back Not yet"
    assert report_text(folder, "losses") == "Losses Not known yet"


def test_a_recovery_that_nobody_drives_is_shown_as_stopped(incident_home):
    story = incident_home.estate.begin(RECOVERY, incident_at=INCIDENT)
    incident_home.store.release(story.leases[story.run])
    folder = incident_home.folder()
    assert report_text(folder, "result") == "Not recovered yet: the recovery has stopped (in a lab)"
    assert report_text(folder, "waits") == "Waiting for an operator to continue: drengine recover"


def test_a_step_that_has_stopped_does_not_read_as_a_request(incident_home):
    story = incident_home.estate.begin(RECOVERY, incident_at=INCIDENT)
    story.say(RecordType.STEP_FAILED, "keys", error={"message": "no role", "exit_code": 4})
    incident_home.store.release(story.leases[story.run])
    assert report_text(incident_home.folder(), "waits").endswith("has stopped")


def test_a_key_that_the_backup_lacks_is_a_loss_for_the_verdict_too(incident_home):
    facts = replace(
        incident_home.estate.facts(incident_home.estate.recover()), keys_gone=("tde/v1",)
    )
    assert [loss.summary for loss in losses_of(facts)] == ["1 key version"]
    assert judge_run(facts).reservation == "with losses"


@pytest.fixture
def late_recovery(incident_home):
    """A sealed recovery that lost a failover group and left a storage account without its key."""
    actions = {**RECOVERY, "settings": "sql.lost_settings", "users": "proof.users"}
    losses = [{"kind": "history", "name": "mi/db"}, {"kind": "failover_group", "name": "fog"}]
    files = {"id": "/files", "name": "files", "kind": "storage account", "to_switch": True}
    users = {"without_key": [files], "stopped": ["mi-dev"], "with_key": 4, "total": 5}
    story = incident_home.estate.begin(actions, incident_at=INCIDENT)
    story.reads("keys", evidence=recovery_stories.KEYS).reads("work")
    story.reads("settings", evidence={"losses": losses}).reads("users", evidence=users)
    return incident_home.sealed(incident_home.estate.finish(story))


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
    incident_home, late_recovery, lacking, is_restored
):
    incident_home.sealed(incident_home.estate.follow_up(late_recovery, **lacking))
    folder = incident_home.folder()
    status = incident_home.command("status", late_recovery.run)
    for said in (
        status,
        report_text(folder, "lost"),
        incident_home.command("verify", folder, *incident_home.trust),
    ):
        assert said.count("restore history of mi/db") == 1
        assert said.count("he failover group fog") == 1
        assert ("restored since: the failover group fog." in said) is is_restored


def test_after_a_follow_up_only_that_run_says_what_is_stopped(incident_home, late_recovery):
    incident_home.estate.follow_up(late_recovery)
    store = incident_home.estate.store
    ended = verdict_of(store, read_run(store, late_recovery.run))
    notes = build_overview(read_run(store, late_recovery.run), ended).notes["Note"]
    stopped = "Stopped, and not counted: mi-dev."
    assert (stopped in ended.outcome, stopped in notes) == (True, False)


def test_the_first_screen_says_what_lacks_its_key_and_what_is_not_counted(
    incident_home, late_recovery
):
    folder = incident_home.folder(late_recovery.run)
    assert report_text(folder, "cause").endswith("left storage account files without a key.")
    assert report_text(folder, "stopped") == "Stopped, and not counted: mi-dev."
    assert report_text(folder, "service-back").startswith("Service back Not confirmed")


def test_service_is_not_back_while_no_consumer_has_its_key(incident_home):
    incident_home.estate.follow_up(
        incident_home.estate.recover(), LOCK, consumers={"with_key": 0, "total": 2}
    )
    folder = incident_home.folder()
    assert report_text(folder, "result").startswith("Partly recovered (only the HSM")
    assert report_text(folder, "service-back").startswith("Service back Not yet")


def test_an_auditor_is_told_where_to_get_the_keys_and_can_name_the_export(incident_home, protected):
    refusal = incident_home.command("verify", protected.folder, name="auditor", code=2)
    assert "drengine people --export FOLDER" in refusal
    incident_home.command("people", "--kit", incident_home.site.address, "--export", "keys")
    trust = ("--trust", "keys", "--unsigned-decisions")
    said = incident_home.command("verify", protected.folder, *trust, name="auditor")
    assert len(re.findall("SHA256SUMS: |manifest.json: |: record ", said)) == 2


def test_a_second_machine_writes_the_report_from_the_kit_and_calls_nothing_sealed(incident_home):
    recovery = incident_home.estate.recover(TASK)
    for story in (recovery, incident_home.estate.follow_up(recovery, consumers=ALL_KEYS)):
        KitCopy(incident_home.kit, incident_home.store, story.run, kits.signer("olga")).update()
        record_result(incident_home.kit, incident_home.store, story.run, kits.signer("olga"))
        incident_home.kit.flush()
    kit = ("--kit", incident_home.site.address, "--words", incident_home.site.words)
    here, there = incident_home.folder(), incident_home.folder(*kit, name="owner")
    for element in ("result", "counts", "open-tasks", "losses"):
        assert report_text(there, element) == report_text(here, element)
    assert report_text(there, "evidence").count("is on the machine of olga") == 2
    assert "not sealed" not in report_text(there, "evidence")
    assert not incident_home.site.home("owner").has_runs()
    assert "There is no signature" in incident_home.command("verify", there)
    assert "is not sealed" in incident_home.command("verify", there, *incident_home.trust, code=9)
    incident_home.site.root.rename(incident_home.site.folder / "away")
    assert "The kit can&#39;t be read" in report_text(
        incident_home.folder(*kit, name="owner"), "open"
    )


def test_the_top_of_the_report_has_no_subscription_id(incident_home, monkeypatch):
    monkeypatch.setattr(
        recovery_journals,
        "make_plan",
        partial(recovery_journals.make_plan, lab=False),
    )
    incident_home.estate.recover()
    top = (incident_home.folder() / "report.html").read_text().partition('id="timeline"')[0]
    assert "REAL AZURE" in top.partition("<body>")[2]
    assert "subscription" not in top


def test_instructions_that_a_task_names_by_a_local_path_are_in_the_folder(incident_home):
    sha256 = incident_home.store.put_object(b"terraform state rm")
    incident_home.estate.recover(
        f"platform team: follow these: cat '/gone by now/objects/{sha256}'"
    )
    folder, name = incident_home.folder(), f"instructions-{sha256[:8]}.txt"
    assert (folder / name).read_bytes() == b"terraform state rm"
    assert f"platform team: follow these: {name}" in report_text(folder, "open")


def test_a_run_of_no_incident_gets_a_record_of_its_own(incident_home):
    story = incident_home.estate.finish(incident_home.estate.begin({"work": "people.work"}))
    assert f"records/{story.run}/record.html" in incident_home.command("report")


def test_a_report_that_cannot_be_written_is_only_a_warning_for_recover(incident_home):
    incident_home.estate.recover()
    (incident_home.site.home().folder / "incidents").write_text("")
    warnings = []
    reporter = SimpleNamespace(warning=warnings.append)
    assert (
        write_final_report(
            incident_home.site.home(), None, list_runs(incident_home.store)[0], reporter
        )
        is None
    )
    assert "To try again: drengine report r-" in warnings[0]


def test_verify_checks_every_bundle_names_the_sealer_and_does_not_vouch_for_the_page(
    incident_home, protected
):
    said = incident_home.command("verify", protected.folder, *incident_home.trust)
    assert said.count("Sealed by olga, according to the trust folder") == 2
    assert "the numbers on the pages weren't checked" in said
    kit = ("--kit", incident_home.site.address, "--unsigned-decisions")
    result = incident_home.command("verify", protected.folder, *kit, "-o", "json")
    assert [each["folder"] for each in result["runs"]] == [
        str(protected.recovery),
        str(protected.follow_up),
    ]
    assert result["sealer"] == {"name": "olga", "according_to": "the kit's signed list of people"}


def test_verify_prints_the_result_that_follows_from_the_runs_in_the_folder(
    incident_home, protected
):
    said = incident_home.command("verify", protected.folder, *incident_home.trust)
    computed = said.partition("Computed from these runs alone")[2]
    assert report_text(protected.folder, "counts") in computed
    assert "Protected again" in computed
    assert "No loss of keys, data or settings was recorded." in computed

    file = protected.folder / "incident.json"
    contents = json.loads(file.read_bytes())
    file.write_text(json.dumps({**contents, "runs": contents["runs"][:1]}))
    shutil.rmtree(protected.follow_up)
    said = incident_home.command("verify", protected.folder, *incident_home.trust)
    assert "These runs don't show that the estate is protected again." in said
    result = incident_home.command("verify", protected.folder, *incident_home.trust, "-o", "json")
    assert result["incident"]["is_protected"] is False


def test_an_unsealed_run_is_named_and_fails_only_where_a_seal_is_expected(incident_home):
    recovery = incident_home.sealed(incident_home.estate.recover())
    follow_up, folder = incident_home.estate.follow_up(recovery), incident_home.folder()
    kit = ("--kit", incident_home.site.address, "--unsigned-decisions")
    assert f"NOT SEALED in this folder: {follow_up.run}." in incident_home.command(
        "verify", folder, *kit
    )
    assert f"NOT SEALED in this folder: {follow_up.run}." in incident_home.command(
        "verify", folder, *incident_home.trust, code=9
    )

    file = folder / "incident.json"
    file.write_text(file.read_text().replace('"is_sealed":false', '"is_sealed":true'))
    assert "is not sealed" in incident_home.command("verify", folder, *kit, code=9)


@pytest.mark.parametrize("name", ["facts.json", "manifest.json"])
def test_a_damaged_bundle_is_labelled_and_kept_and_an_intact_one_is_added(incident_home, name):
    run_id = incident_home.sealed(incident_home.estate.recover()).run
    folder = incident_home.folder()
    (folder / run_id / name).write_text("{}")
    assert re.findall("(damaged|sealed) r-", report_text(incident_home.folder(), "evidence")) == [
        "damaged",
        "sealed",
    ]
    assert (folder / run_id / name).read_text() == "{}"
    incident_home.command("verify", folder, *incident_home.trust, code=9)

    shutil.rmtree(folder / f"{run_id}-2")
    (bundle_folder(incident_home.site.home().folder, run_id) / name).write_text("{}")
    assert re.findall("(damaged|sealed) r-", report_text(incident_home.folder(), "evidence")) == [
        "damaged"
    ]


def test_the_report_keeps_what_people_have_added_or_changed_in_its_folder(incident_home):
    run_id, folder = incident_home.estate.recover().run, incident_home.folder()
    unsealed = folder / "unsealed" / run_id
    (unsealed / "notes.txt").write_text("mine")
    (unsealed / "README.txt").write_text("changed")
    incident_home.command("verify", incident_home.folder())

    by_hand = folder / "unsealed" / "sealed-by-hand"
    for place in (by_hand, folder / run_id):
        seal(
            incident_home.site.home(),
            run_id,
            kits.signer("olga"),
            place,
            SealOptions(test_every_ms=1000),
        )
    manifest = (folder / run_id / "manifest.json").read_bytes()
    incident_home.sealed(SimpleNamespace(run=run_id))
    incident_home.folder()
    result = incident_home.command(
        "verify", incident_home.folder(), *incident_home.trust, "-o", "json"
    )
    assert [each["folder"] for each in result["runs"]] == [
        str(place) for place in (folder / run_id, folder / f"{run_id}-2", by_hand)
    ]
    assert (folder / run_id / "manifest.json").read_bytes() == manifest
    kept = {file.name: file.read_text() for file in unsealed.iterdir()}
    assert kept == {"notes.txt": "mine", "README.txt": "changed"}


def test_an_interrupted_copy_leaves_no_half_bundle(incident_home, monkeypatch):
    run_id = incident_home.sealed(incident_home.estate.recover()).run
    folder = incident_home.site.home().folder / "incidents" / run_id
    with monkeypatch.context() as patch:
        patch.setattr("drengine.recover.incident.report._move_to_free_name", interrupt)
        incident_home.command("report", code=3)
    assert not (folder / run_id).exists()
    incident_home.command("verify", incident_home.folder(), *incident_home.trust)


def interrupt(*_):
    raise OSError("the disk is gone")


def test_a_copy_gets_the_files_that_its_original_has_gained(incident_home, protected):
    original = bundle_folder(incident_home.site.home().folder, protected.recovery.name)
    for attempts in ("first", "second"):
        (original / "stamps.json").write_text(attempts)
        incident_home.folder()
        assert (protected.recovery / "stamps.json").read_text() == attempts


def test_the_report_of_a_second_loss_counts_the_open_tasks_of_the_first(incident_home):
    first = incident_home.estate.recover(TASK, "operator: delete the old HSM: az keyvault delete")
    second = incident_home.estate.recover("operator: lock the HSM: az lock create")
    folder = incident_home.folder(second.run)
    assert report_text(folder, "open-tasks").endswith("2 more from earlier incidents")
    assert "2 more from earlier incidents." in report_text(folder, "open")
    assert "earlier incidents" not in report_text(incident_home.folder(first.run), "open-tasks")


def test_a_task_that_a_second_loss_lists_again_is_open_once(incident_home):
    undelete = {"incident_at": INCIDENT, "target_hsm": "contoso-hsm"}
    first, second = (
        incident_home.estate.recover(TASK, **undelete),
        incident_home.estate.recover(TASK, **undelete),
    )
    (task,) = incident_home.command("actions", "list", "-o", "json")["actions"]
    assert task["run"] == second.run
    assert report_text(incident_home.folder(second.run), "open-tasks").startswith("Open tasks 1")
    assert f"lists it as {task['id']}" in report_text(incident_home.folder(first.run), "open")


def test_status_suggests_sealing_where_the_report_finds_the_bundle(incident_home):
    recovery = incident_home.estate.recover()
    suggested = incident_home.command("status", recovery.run, "-o", "json")["next"]
    (out,) = (shlex.split(line, comments=True)[-1] for line in suggested if "evidence seal" in line)
    seal(incident_home.site.home(), recovery.run, kits.signer("olga"), Path(out), SealOptions())
    verified = incident_home.command(
        "verify", incident_home.folder(), *incident_home.trust, "-o", "json"
    )
    assert (len(verified["runs"]), verified["unsealed"], verified["problems"]) == (1, [], [])


def remove(_night, incident):
    shutil.rmtree(incident.follow_up)


def swap(_night, incident):
    aside = incident.recovery.rename(incident.folder / "aside")
    incident.follow_up.rename(incident.recovery)
    aside.rename(incident.follow_up)


def add_foreign(incident_home, incident):
    other = incident_home.sealed(incident_home.estate.recover(**ELSEWHERE)).run
    shutil.copytree(bundle_folder(incident_home.site.home().folder, other), incident.folder / other)


def seal_again(incident_home, incident):
    shutil.rmtree(incident.recovery)
    options = SealOptions(test_every_ms=86_400_000)
    seal(
        incident_home.site.home(),
        incident.recovery.name,
        kits.signer("olga"),
        incident.recovery,
        options,
    )


def list_foreign(incident_home, incident):
    other = incident_home.sealed(
        incident_home.estate.follow_up(incident_home.estate.recover(**ELSEWHERE))
    ).run
    folder, file = incident_home.folder(other), incident.folder / "incident.json"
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
def test_verify_notices_what_was_changed_in_the_folder(incident_home, protected, change, problem):
    change(incident_home, protected)
    result = incident_home.command(
        "verify", protected.folder, *incident_home.trust, "-o", "json", code=9
    )
    assert problem in result["problems"][0]
