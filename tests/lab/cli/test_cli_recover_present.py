"""`recover` starts and ends with a reading of the whole tenant, and drops no input."""

import json
import subprocess

import pytest
from support import launcher
from support.without_kit import GATE, Recover, usual_answers

from drengine.lab import commands
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec, VaultSpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

WEST = "westeurope"
ESTATE = EstateSpec(
    keys=(KeySpec("app"),),
    distinct_materials=1,
    groups=(),
    vaults=tuple(VaultSpec(f"kv--{name}", WEST, (KeySpec("tde"),)) for name in ("a", "b", "vm")),
    standalone=(
        InstanceSpec("mi-a", WEST, ("sales",), "tde", vault="kv--a"),
        InstanceSpec("mi-a2", WEST, ("hr",), "tde", vault="kv--a"),
        InstanceSpec("mi-b", WEST, ("crm",), "tde", vault="kv--b"),
    ),
    disk_encryption_sets=(ConsumerSpec("disks", WEST, "tde", vault="kv--vm"),),
)


class Team:
    def __init__(self, folder):
        self.folder, self.lab = folder, folder / "lab"
        commands.up(self.lab, estate=ESTATE, skips_waits=True)
        self.env = commands.env(self.lab) | {"DRENGINE_HOME": str(folder / "home")}

    def suffer(self, *disasters):
        for disaster in disasters:
            commands.disaster(self.lab, *disaster.split())
        commands.advance_clock(self.lab, 660)

    def recover(self, *words, without=(), **more):
        answers = {ask: text for ask, text in usual_answers(()).items() if ask not in without}
        return Recover(self.env, self.folder, answers | more, "--input", "soak=0s", *words)

    def stop_at_the_gate(self):
        with self.recover(without=[GATE]) as operator:
            operator.expect(f"{GATE}: ")
            operator.press_ctrl_c()

    def json_of(self, *words):
        line = launcher.command(*words, "-o", "json")
        options = {"env": self.env, "cwd": self.folder, "stdin": subprocess.DEVNULL}
        return json.loads(
            subprocess.run(line, stdout=subprocess.PIPE, check=False, **options).stdout
        )

    def count_grants(self):
        return [row["effect"] for row in commands.log(self.lab)].count("vault.policies")


@pytest.fixture
def team(tmp_path):
    yield Team(tmp_path)
    commands.down(tmp_path / "lab")


def stores_of(document):
    return [(row["store"], row["elsewhere"]) for row in document["present"]["outages"]]


def test_plain_recover_finds_what_the_scan_calls_broken_and_a_named_store_hides_nothing(team):
    team.suffer("vault-deleted kv--vm")

    assert stores_of(team.json_of("scan")) == [("kv--vm", False)]
    plan = team.json_of("recover", "--out", "plan.json")
    assert (plan["schema"], stores_of(plan)) == ("drengine/plan-made/v1", [("kv--vm", False)])
    refusal = team.json_of("recover", "--vault", "kv--a")
    assert (refusal["exit_code"], stores_of(refusal)) == (8, [("kv--vm", True)])


def test_an_open_repair_names_a_second_outage_and_its_result_leads_there(team):
    team.suffer("access-revoked kv--a:mi-a")
    team.stop_at_the_gate()
    team.suffer("access-revoked kv--b:mi-b")

    with team.recover(without=[GATE]) as operator:
        operator.expect("second terminal:")
        assert team.count_grants() == 0
        operator.answers[GATE] = "approve"
        operator.type("")  # the question may have appeared before
        following = operator.expect(r"Next: .*drengine recover (--vault \S+)")
        assert operator.finish() == 10

    with team.recover(*following.split()) as operator:
        assert operator.finish() == 0
    assert stores_of(team.json_of("scan")) == []


def test_a_new_exclusion_stops_a_script_and_replaces_the_run_at_a_terminal(team):
    team.suffer("access-revoked kv--a:mi-a", "access-revoked kv--a:mi-a2")
    team.stop_at_the_gate()
    exclusion = ("--input", "exclude_consumers=mi-a2")

    assert team.json_of("recover", "--start", *exclusion)["exit_code"] == 8
    with team.recover("--input", "parallel=2", without=[GATE]) as operator:
        assert operator.expect(r"without your value for (\w+)") == "parallel"
        operator.expect(f"{GATE}: ")
        operator.press_ctrl_c()
    with team.recover(*exclusion, **{"plan again": "y"}) as operator:
        assert operator.finish() == 10

    (outage,) = team.json_of("scan")["present"]["outages"]
    assert [consumer.rpartition("/")[2] for consumer in outage["consumers"]] == ["mi-a2"]
