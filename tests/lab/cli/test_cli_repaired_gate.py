"""A check that is repaired while its gate waits needs only one approval."""

import time
from pathlib import Path

import pytest
from support.without_kit import GATE, Recover, usual_answers

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture
def lab(start_lab):
    estate = EstateSpec(keys=(KeySpec("tde"),), groups=(), standalone=(), unprotected_storage=True)
    yield from start_lab(estate=estate, speed=120)


def test_a_resource_group_that_is_created_at_the_gate_is_read_before_the_approval(lab, tmp_path):
    path = "subscriptions/{subscription}/resourceGroups/{resource_group}".format(**lab.status)
    group = f"https://management.azure.com/{path}?api-version=2021-04-01"
    assert lab.call("DELETE", group)[0] == 202
    while lab.call("GET", group)[0] != 404:
        time.sleep(0.2)
    env = commands.env(lab.home) | {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "DRENGINE_HOME": str(tmp_path / "home"),
    }
    answers = usual_answers([])
    del answers[GATE], answers["To approve anyway"]

    with Recover(env, tmp_path, answers, "--hsm", "contoso--hsm", "--verbose") as recover:
        recover.expect(GATE)
        recover.type("approve")
        recover.expect("To approve anyway")  # nothing is repaired yet
        recover.type("")
        recover.expect(GATE)
        lab.call("PUT", group, {"location": "westeurope"})
        recover.type("approve")
        recover.expect("requested again")
        recover.expect(GATE)
        recover.type("approve")
        recover.expect(r"recover:? +done")

    assert recover.said.count("Approved by") == 1
    assert recover.said.count("To approve anyway") == 1
    assert "no longer valid" not in recover.said
