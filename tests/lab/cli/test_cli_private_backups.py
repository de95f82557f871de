"""A recovery from a machine that the firewall of the backups' storage account refuses."""

import json
from typing import Any

import pytest
from support.lab_approvals import COMMANDER, OFFICER, approve, hold_ceremony
from support.terminal import typed

from drengine.common.ids import run_id_of
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_a_named_folder_is_restored_although_only_the_hsm_reaches_the_storage(place: Any):
    lab, folder = place.folder / "lab", place.lab["backup"]["folder"]
    firewall = {"status": 403, "code": "AuthorizationFailure", "count": 0}
    commands.add_fault(lab, kind="status", host=r".*\.blob\..*", **firewall)
    commands.set_clock(lab, speed=900)
    code, said, _ = place.plan()
    assert (code, "--input backup=FOLDER" in said) == (13, True), said
    code, said, plan = place.plan(backup=folder)
    assert (code, f"{folder} was not listed" in said) == (0, True), said

    run = run_id_of(str(json.loads(plan.read_bytes())["digest"]))
    assert place.run("run", plan)[0] == 5
    approve(place, run, "declare", COMMANDER)
    hold_ceremony(place, run)
    place.run("resume", run)
    assert "approve-restore" in approve(place, run, "approve-upload", OFFICER)
    approve(place, run, "approve-restore", ("cleo", "hsm-administrator"))
    words = ("--as", "dan", "--role", "database-owner", "--yes")
    assert place.run("approve", f"{run}/repoint", "approve-repoint", *words)[0] == 0
    code, said = place.run("resume", run, "--no-copy")
    # At this speed of the clock, the machine's load decides whether the objective is met.
    assert code in (0, 10), said
    assert place.changes().count("hsm.restore") == 1
    assert "was not backed up" not in said


def test_recover_names_the_folder_that_the_daily_check_wrote_behind_a_firewall(own_lab, tmp_path):
    lab, status = own_lab.home, own_lab.status
    url = "https://contoso-backups.blob.core.windows.net/hsm-backups"
    firewall = {"status": 403, "code": "AuthorizationFailure", "count": 0}
    commands.add_fault(lab, kind="status", host=r".*\.blob\..*", **firewall)

    def run(*words: str) -> str:
        code, said = typed(lab, tmp_path, {}, *words)
        assert code in (0, 10), said
        return said

    inputs = {
        "source_hsm": "contoso--hsm",
        "container_url": url,
        "storage_identity": status["identity"]["id"],
        "sd_file": status["security_domain"]["file"],
    }
    (tmp_path / "inputs.txt").write_text(json.dumps(inputs))
    run("plan", "mhsm-backup-readiness", "--class", "drill", "--inputs", "inputs.txt", "--out", "c")
    run("run", "c", "--no-copy")
    run("inventory", "--hsm", "contoso--hsm", "--container-url", url, "--out", "i.json")
    inventory = json.loads((tmp_path / "i.json").read_bytes())
    (folder,) = inventory["backup_container"].pop("reported")
    assert inventory["backup_container"] == {"url": url, "listed": False}
    assert (inventory["backups"], folder > status["backup"]["folder"]) == ([], True)

    commands.set_clock(lab, advance_seconds=60)
    commands.disaster(lab, "purge")
    said = run("recover", "--hsm", "contoso--hsm", "--class", "drill")
    planned = json.loads((tmp_path / "plan.json").read_bytes())["root"]["inputs"]
    assert (planned["container_url"], planned["backup"]) == (url, folder)
    assert "was not listed" in " ".join(said.split())
