"""`recover` finds an instance that can't reach its HSM, although its databases are online."""

import subprocess
from pathlib import Path

import pytest
from support import launcher

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def lab(start_lab):
    instance = InstanceSpec("mi-a", "westeurope", ("sales", "new"), "tde", restoring=("new",))
    estate = EstateSpec(keys=(KeySpec("tde"),), groups=(), standalone=(instance,))
    yield from start_lab(estate=estate, speed=1)


def test_the_triage_is_planned_for_an_instance_that_is_cut_off(lab, tmp_path):
    commands.disaster(lab.home, "network-cut")
    environment = commands.env(lab.home) | {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "DRENGINE_HOME": str(tmp_path / "home"),
        "DRENGINE_AUTH": "environment",
    }
    words = ("recover", "--hsm", "contoso--hsm", "--input", "incident_at=now", "--out", "plan.json")
    process = launcher.Command(
        launcher.command(*words), env=environment, cwd=tmp_path, stdin=subprocess.DEVNULL
    )
    assert process.wait() == 0
    plan = (tmp_path / "plan.json").read_text()
    assert "tde-inaccessible-triage" in plan
    assert not [call for call in commands.log(lab.home) if str(call["path"]).endswith("/canary")]
