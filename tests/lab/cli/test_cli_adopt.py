"""A plan takes over the HSM that a cancelled run left, and needs no second ceremony for it."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from support.lab_approvals import COMMANDER, OFFICER, approve, hold_ceremony

from drengine.common.ids import run_id_of
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

LEFT = "contoso--left"


def planned(place: Any, **inputs: object) -> tuple[Path, str]:
    """Plan a recovery into the HSM; return the plan and its run."""
    code, said, plan = place.plan(target_hsm=LEFT, protects_sql=False, **inputs)
    assert code == 0, said
    return plan, run_id_of(str(json.loads(plan.read_bytes())["digest"]))


@pytest.fixture(scope="module")
def left(place: Any) -> str:
    """A run that was cancelled after it had given its HSM the security domain."""
    commands.set_clock(place.folder / "lab", speed=900)
    plan, run = planned(place)
    assert place.run("run", plan)[0] == 5
    approve(place, run, "declare", COMMANDER)
    code, said, _ = place.plan(target_hsm=LEFT, adopt=run)
    assert (code, "that run is waiting, and can still use it" in said) == (3, True), said
    hold_ceremony(place, run)
    place.run("resume", run)
    assert "approve-restore" in approve(place, run, "approve-upload", OFFICER)
    code, said = place.run("cancel", run, "--reason", "so", "--yes")
    assert (code, f"continue on {LEFT}, without a second ceremony" in said) == (0, True), said
    return run


@pytest.mark.parametrize(
    ("inputs", "why"),
    [
        ({"adopt": "r-000000000000"}, "there is no run 'r-000000000000'"),
        ({"target_hsm": "contoso--other"}, "has no HSM of that name"),
        ({"location": "westeurope"}, "the input location is westeurope"),
        ({"sd_file": "another"}, "the security domain of another file"),
    ],
)
def test_what_is_not_the_hsm_of_that_run_is_refused_by_the_plan(place, left, inputs, why):
    before = len(place.changes())
    if "sd_file" in inputs:
        other = place.folder / "other-domain.json"
        text = Path(place.lab["security_domain"]["file"]).read_text()
        other.write_text(f"{text}\n")
        inputs = {"sd_file": str(other)}
    code, said, out = place.plan(**{"target_hsm": LEFT, "adopt": left, **inputs})
    assert (code, why in said, out.exists()) == (3, True, False), said
    assert len(place.changes()) == before


def test_recover_offers_the_hsm_in_place_of_another_new_one(place, left, tmp_path):
    words = ("recover", "--hsm", "contoso--hsm", "--class", "drill", "--out", tmp_path / "p.json")
    code, said = place.run(*words, "--files", Path(place.lab["security_domain"]["file"]).parent)
    assert code == 0, said
    inputs = json.loads((tmp_path / "p.json").read_bytes())["root"]["inputs"]
    assert (inputs["target_hsm"], inputs["adopt"]) == (LEFT, left)


def adopts(place: Any, left: str) -> str:
    """Begin a run that adopts the HSM, and let it come to its restore."""
    plan, run = planned(place, adopt=left)
    path = [leg["step"] for leg in json.loads(plan.read_bytes())["summary"]["critical_path"]]
    assert path[:4] == ["await-candidate", "approve-adoption", "adopt-hsm", "read-rights"]
    before = len(place.changes())
    assert place.run("run", plan)[0] == 5
    approve(place, run, "declare", COMMANDER)
    assert place.changes()[before:] == []
    assert "approve-restore" in approve(place, run, "approve-adoption", OFFICER)
    return run


def test_the_next_run_adopts_the_hsm_and_recovers_without_a_ceremony(place, left):
    before = len(place.changes())
    given_up = adopts(place, left)
    assert place.run("rollback", given_up, "--reason", "so")[0] == 0
    code, said = place.run("resume", given_up)
    assert (code, "because another run created it" in said) == (11, True), said
    run = adopts(place, given_up)
    approve(place, run, "approve-restore", ("cleo", "hsm-administrator"))
    code, said = place.run("status", run, "--verbose")
    # The run ends, but protects_sql=false leaves the instances on the lost HSM.
    assert re.findall(r"^  (\w\d) (?:does not hold|not shown)", said, re.MULTILINE) == ["U1"], said
    assert place.run("report", run, "--out", place.folder / "report")[0] == 0
    report = (place.folder / "report" / "report.html").read_text()
    assert re.search(r"Declared</\w+>.*?by the approval of ada", report, re.DOTALL)
    changes = place.changes()[before:]
    assert changes.count("hsm.restore") == 1
    assert not {"hsm.create", "hsm.delete", "hsm.domain.upload"} & {*changes}
    code, said, _ = place.plan(target_hsm=LEFT, adopt=run)
    assert (code, "no cancelled rebuild" in said) == (3, True), said


def test_an_incident_uses_the_empty_hsm_that_was_created_early_for_another(place):
    def run(**inputs: object) -> str:
        given = place.inputs(target_hsm="contoso--early", **inputs)
        plan = given.with_suffix(".plan")
        words = ("mhsm-full-recovery", "--class", "incident", "--inputs", given, "--out", plan)
        code, said = place.run("plan", *words)
        assert code == 0, said
        assert place.run("run", plan, "--no-copy")[0] == 5
        found = run_id_of(str(json.loads(plan.read_bytes())["digest"]))
        approve(place, found, "declare", COMMANDER)
        return found

    first = run()
    assert place.run("cancel", first, "--reason", "so", "--yes")[0] == 0
    before = len(place.changes())
    second = run(adopt=first)
    assert "restore-blob" in approve(place, second, "approve-adoption", OFFICER)
    assert [each for each in place.changes()[before:] if "done" not in each] == ["hsm.update"]
    place.run("cancel", second, "--reason", "end of the test", "--yes")
