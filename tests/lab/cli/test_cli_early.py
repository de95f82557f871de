"""In an incident the HSM is created while people decide, and goes if they say no."""

import json
import re
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support import launcher

from drengine.common.ids import run_id_of
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

COMMANDER = ("--as", "ada", "--role", "incident-commander", "--reason", "so", "--yes")


@pytest.fixture
def incident(place: Any) -> Callable[[str], tuple[Path, str]]:
    """Return a function that plans an incident with an HSM of that name; it gives plan and run."""

    def planned(name: str) -> tuple[Path, str]:
        inputs = place.inputs(target_hsm=name)
        out = inputs.with_name(f"{name}.json")
        words = ("mhsm-full-recovery", "--class", "incident", "--inputs", inputs, "--out", out)
        code, said = place.run("plan", *words)
        assert code == 0, said
        return out, run_id_of(str(json.loads(out.read_bytes())["digest"]))

    return planned


def changes(place: Any, name: str) -> list[str]:
    """Return what was done to the HSM of that name."""
    rows = commands.log(place.folder / "lab")
    return [
        str(row["effect"])
        for row in rows
        if re.fullmatch(r"hsm\.\w+", str(row["effect"])) and name in json.dumps(row)
    ]


def killed_at(place: Any, effect: str, name: str, *words: object) -> None:
    """Carry out a command in a process of its own, and kill it once the lab logs that effect."""
    said = place.folder / "killed.log"
    environment = commands.env(place.folder / "lab")
    with (
        said.open("wb") as log,
        launcher.Command(
            launcher.command(*words), env=environment, stdout=log, stderr=log
        ) as process,
    ):
        while effect not in changes(place, name) and process.poll() is None:
            time.sleep(0.05)
        process.send_signal(signal.SIGKILL)
    assert process.returncode == -signal.SIGKILL, said.read_text()


GONE = ["hsm.create", "hsm.delete", "hsm.purge"]


def test_a_no_deletes_and_purges_the_hsm_that_was_created_meanwhile(place, incident):
    plan, run = incident("contoso--no")
    assert place.run("run", plan, "--no-copy")[0] == 5
    assert changes(place, "contoso--no") == ["hsm.create"]
    code, said = place.run("reject", run, "declare", *COMMANDER)
    assert code == 0
    assert "A reject ends this run: it deletes and purges the HSM" in said
    assert f"If it was a mistake, before anything else: drengine pause {run}" in said
    code, said = place.run("resume", run, "--no-copy")
    assert (code, changes(place, "contoso--no")) == (11, GONE)
    assert "rolled back: undone: create-early" in said
    assert "# reads what is still lost" in said


def test_the_evidence_judges_the_backup_by_the_objective_that_the_gates_use(place):
    code, said, plan = place.plan(target_hsm="contoso--rpo", rpo_ms="48h")
    assert (code, place.run("run", plan)[0]) == (0, 5), said
    run, out = run_id_of(str(json.loads(plan.read_bytes())["digest"])), place.folder / "rpo"
    place.run("report", run, "--out", out)
    assert "no older than 2d" in (out / "report.html").read_text()
    assert place.run("cancel", run, "--reason", "so", "--yes")[0] == 0


def test_a_no_by_mistake_is_taken_back_by_a_pause(place, incident):
    plan, run = incident("contoso--oops")
    assert place.run("run", plan, "--no-copy")[0] == 5
    assert place.run("reject", run, "declare", *COMMANDER)[0] == 0
    assert place.run("pause", run)[0] == 0
    place.run("resume", run, "--no-copy")
    assert place.run("continue", run)[0] == 0
    code, said = place.run("resume", run, "--no-copy")
    assert (code, changes(place, "contoso--oops")) == (5, ["hsm.create"])
    assert "declare: 0 of 1 approvals" in said
    assert place.run("cancel", run, "--reason", "so", "--yes")[0] == 0
    assert place.run("resume", run, "--no-copy")[0] == 11


def test_a_cancel_after_a_kill_during_the_creation_leaves_nothing(place, incident):
    plan, run = incident("contoso--kill")
    killed_at(place, "hsm.create", "contoso--kill", "run", plan, "--no-copy")
    assert place.run("cancel", run, "--reason", "so", "--yes")[0] == 0
    code, _ = place.run("resume", run, "--no-copy")
    assert (code, changes(place, "contoso--kill")) == (11, GONE)


def test_a_yes_continues_with_the_hsm_and_protects_it_before_it_gets_a_domain(place, incident):
    plan, run = incident("contoso--yes")
    killed_at(place, "hsm.create", "contoso--yes", "run", plan, "--no-copy")
    assert place.run("resume", run, "--no-copy")[0] == 5
    assert place.run("approve", run, "declare", *COMMANDER)[0] == 0
    code, said = place.run("resume", run, "--no-copy", "--verbose")
    assert (code, changes(place, "contoso--yes")) == (5, ["hsm.create", "hsm.update"])
    assert "protect-hsm: done" in said
    code, said = place.run("cancel", run, "--reason", "so", "--yes")
    assert (code, changes(place, "contoso--yes")) == (0, ["hsm.create", "hsm.update"])
    assert "Stays in Azure, create-early" in said


def test_no_hsm_is_created_early_that_the_operator_could_not_purge(without_purge):
    place, inputs = without_purge, without_purge.inputs(target_hsm="contoso--stays")
    plan = place.folder / "stays.json"
    words = ("mhsm-full-recovery", "--class", "incident", "--inputs", inputs, "--out", plan)
    assert place.run("plan", *words)[0] == 0
    code, said = place.run("run", plan, "--no-copy")
    assert (code, changes(place, "contoso--stays")) == (5, []), said
    assert "create-early: skipped: the run continues without it" in said


def test_where_a_policy_demands_purge_protection_the_hsm_is_created_after_the_yes(poor_place):
    place, name = poor_place, "contoso--late"
    inputs, plan = place.inputs(target_hsm=name), place.folder / "late.json"
    words = ("--class", "incident", "--inputs", inputs, "--input", "public_access=false")
    code, said = place.run("plan", "mhsm-full-recovery", *words, "--out", plan)
    assert code == 0, said
    assert "an Azure Policy would deny" not in said
    assert "an Azure Policy requires purge protection" in said
    code, said = place.run("run", plan, "--no-copy")
    assert (code, changes(place, name)) == (5, []), said
    assert "RequestDisallowedByPolicy" not in said
    run = run_id_of(str(json.loads(plan.read_bytes())["digest"]))
    assert place.run("approve", run, "declare", *COMMANDER)[0] == 0
    killed_at(place, "hsm.create", name, "resume", run, "--no-copy")


def test_where_azure_protects_no_empty_hsm_the_step_is_skipped_and_done_later(late_protection):
    place, name = late_protection, "contoso--later"
    inputs, plan = place.inputs(target_hsm=name), place.folder / "later.json"
    words = ("mhsm-full-recovery", "--class", "incident", "--inputs", inputs, "--out", plan)
    assert place.run("plan", *words)[0] == 0
    run = run_id_of(str(json.loads(plan.read_bytes())["digest"]))
    assert place.run("run", plan, "--no-copy")[0] == 5
    assert place.run("approve", run, "declare", *COMMANDER)[0] == 0
    code, said = place.run("resume", run, "--no-copy")
    assert "The Managed HSM is not activated" in said
    assert place.run("skip", run, "protect-hsm", "--reason", "after the upload")[0] == 0
    code, said = place.run("resume", run, "--no-copy")
    assert (code, changes(place, name)) == (5, ["hsm.create"]), said
    assert "restore-blob" in said
