"""A colleague enables the key while the triage waits at its prompt; the run assigns the role."""

from pathlib import Path

import pytest
from support.lab_keys import ask_hsm
from support.without_kit import GATE, Recover, usual_answers

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

HSM = "contoso--hsm"


@pytest.fixture
def lab(start_lab):
    instance = InstanceSpec("mi", "westeurope", ("sales",), "tde")
    estate = EstateSpec(keys=(KeySpec("tde"),), groups=(), standalone=(instance,))
    yield from start_lab(estate=estate, speed=1)


@pytest.mark.parametrize("is_seen_waiting", [True, False])
def test_only_the_colleagues_repair_is_recorded_as_theirs(lab, tmp_path, is_seen_waiting):
    version = ask_hsm(lab.home, HSM, "GET", "keys/tde")["key"]["kid"].partition("/keys/")[2]
    commands.disaster(lab.home, "key-disabled")
    commands.disaster(lab.home, "access-revoked")
    commands.advance_clock(lab.home, 650)
    env = commands.env(lab.home) | {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "DRENGINE_HOME": str(tmp_path / "home"),
    }
    answers = usual_answers([])
    del answers[GATE]

    with Recover(env, tmp_path, answers, "--hsm", HSM, "--input", "soak=0s") as recover:
        recover.expect(GATE)
        ask_hsm(lab.home, HSM, "PATCH", f"keys/{version}", {"attributes": {"enabled": True}})
        if is_seen_waiting:
            commands.set_clock(lab.home, advance_seconds=30)
            recover.expect("Outside this run")
        recover.type("approve")
        recover.expect("Approved by")
        commands.set_clock(lab.home, speed=200)
        recover.finish()

    said = " ".join(recover.said.split())
    assert f"Outside this run, someone repaired the key {version} no later than" in said
    assert ("That was before any approval" in said) == is_seen_waiting
    assert "repaired the role" not in said
    assert "1 of 1 consumer has its key" in said
