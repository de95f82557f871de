"""A region takes no new HSM, and `recover` continues in another one."""

from pathlib import Path

import pytest
from support.without_kit import GATE, Recover, usual_answers

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]


@pytest.fixture
def lab(start_lab):
    instances = (InstanceSpec("mi", "westeurope", ("sales",), "tde"),)
    estate = EstateSpec(keys=(KeySpec("tde"),), groups=(), standalone=instances)
    yield from start_lab(estate=estate, speed=1)


@pytest.mark.parametrize("is_early", [True, False], ids=["before the approval", "after it"])
def test_another_region_is_offered_as_soon_as_the_creation_is_refused(lab, tmp_path, is_early):
    domain = lab.status["security_domain"]
    commands.set_clock(lab.home, advance_seconds=7200)
    commands.disaster(lab.home, "hsm-purged")
    commands.add_fault(lab.home, name="no-capacity")
    env = commands.env(lab.home) | {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "DRENGINE_HOME": str(tmp_path / "home"),
    }
    answers = usual_answers(domain["keys"][:2])
    inputs = ("--input", f"sd_file={domain['file']}", "--input", "target_hsm=contoso--new")
    if is_early:
        inputs += ("--input", "create_early=true")
        del answers[GATE], answers["To approve anyway"]

    with Recover(env, tmp_path, answers, *inputs) as recover:
        assert recover.finish() == 4, recover.said

    assert "Azure has no capacity in westeurope. The same geography has" in recover.said
    assert [row["status"] for row in commands.log(lab.home) if row["method"] == "PUT"] == [503, 503]
    assert "northeurope has no capacity" in " ".join(recover.said.split())
