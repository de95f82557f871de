"""`drengine recover` fails a group over whose primary is lost, if its secondary has its key."""

from __future__ import annotations

import json
import subprocess
from dataclasses import replace
from itertools import count

import pytest
from support import launcher
from support.without_kit import GATE, Recover, usual_answers

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, KeySpec, VaultSpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

LOST, SURVIVING = "northeurope", "westeurope"
DECLARE = "Is northeurope lost for longer"
PRIMARY = InstanceSpec("mi-a", LOST, ("sales",), "tde", vault="kv--ne")
SHARED_VAULT = EstateSpec(
    keys=(KeySpec("app"),),
    distinct_materials=1,
    standalone=(),
    groups=(GroupSpec("fog", PRIMARY, "mi-b", SURVIVING),),
    vaults=(VaultSpec("kv--ne", LOST, (KeySpec("tde"),)),),
)
TWO_VAULTS = replace(
    SHARED_VAULT, vaults=(*SHARED_VAULT.vaults, VaultSpec("kv--we", SURVIVING, copy_of="kv--ne"))
)
FORCED, PLANNED = "forcefailoverallowdataloss", "failover"
NO_SOAK = ("--input", "soak=0s")


class Estate:
    """A lab whose clock moves only while a command waits, and the operator's folder."""

    def __init__(self, folder, spec):
        self.folder, self.home = folder, folder / "lab"
        commands.up(self.home, estate=spec, skips_waits=True)
        self.env = commands.env(self.home) | {"DRENGINE_HOME": str(folder / "home")}

    def suffer(self, *disasters):
        for disaster in disasters:
            commands.disaster(self.home, *disaster.split())
        commands.advance_clock(self.home, 120)

    def recover(self, *words, without=()):
        answers = usual_answers(()) | {DECLARE: "y", "Fail back to": "y", "Cancel that run": "y"}
        answers["Who decides"] = ["ines", "ivan", "ida"]
        answers = {ask: text for ask, text in answers.items() if ask not in without}
        return Recover(self.env, self.folder, answers, *NO_SOAK, *words)

    def run(self, *words, **variables):
        return subprocess.run(
            launcher.command(*words),
            env=self.env | variables,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def approve_a_plan(self, region=LOST, run_class="incident"):
        """Start a run by hand, and give all its approvals; return its id."""
        plan = ("plan", "sqlmi-lost-primary", "--class", run_class, "--input", f"region={region}")
        planned = self.run(*plan, *NO_SOAK, "--out", "plan.json", "-o", "json")
        run = json.loads(planned.stdout)["run"]
        self.run("run", "plan.json", "--no-copy")
        for gate, name, role in (
            ("declare", "ines", "incident-commander"),
            ("approve-data-loss", "ivan", "database-owner"),
            ("approve-data-loss", "ida", "database-owner"),
        ):
            approval = self.run("approve", run, gate, "--as", name, "--role", role, "--yes")
            assert approval.returncode == 0, approval.stderr
        return run

    @property
    def failover_calls(self):
        return [call for call in commands.log(self.home) if call["effect"] == "sql.group.failover"]

    @property
    def failovers(self):
        paths = (call["path"].partition("?")[0] for call in self.failover_calls if call["method"])
        return [path.rpartition("/")[2].lower() for path in paths]


@pytest.fixture
def build(tmp_path):
    yield lambda spec: Estate(tmp_path, spec)
    commands.down(tmp_path / "lab")


def finish(operator, exit_code=0):
    with operator:
        assert operator.finish() == exit_code, operator.said
    print(operator.said)
    return " ".join(operator.said.split())


def test_a_group_with_two_vaults_fails_over_at_once_and_comes_home(build):
    estate = build(TWO_VAULTS)
    estate.suffer(f"region-lost {LOST}")
    began_ms = commands.status(estate.home)["clock"]["now_ms"]
    finish(estate.recover())
    assert estate.failovers == [FORCED]
    assert estate.failover_calls[0]["virtual_ms"] - began_ms < 60_000
    assert "no second copy" in finish(estate.recover(), exit_code=3)

    estate.suffer(f"region-back {LOST}")
    finish(estate.recover())
    assert estate.failovers == [FORCED, PLANNED]
    assert "Fail back" not in finish(estate.recover(), exit_code=3)


def test_a_vault_in_the_lost_region_must_respond_before_a_failover_is_offered(build):
    estate = build(SHARED_VAULT)
    estate.suffer(f"region-lost {LOST}")
    assert "only Microsoft" in finish(estate.recover(), exit_code=8)
    assert estate.failovers == []
    estate.suffer("vault-read-only kv--ne")
    finish(estate.recover())
    assert estate.failovers == [FORCED]


def test_nothing_is_forced_if_the_primary_responds_again_after_the_approvals(build):
    estate = build(TWO_VAULTS)
    estate.suffer(f"region-lost {LOST}")
    run = estate.approve_a_plan()
    estate.suffer(f"region-back {LOST}")
    resumed = estate.run("resume", run, "--wait")
    print(resumed.stdout, resumed.stderr)
    assert (resumed.returncode, estate.failovers) == (0, [])
    assert "written off" not in resumed.stdout


@pytest.mark.situations
def test_a_run_at_its_gate_can_be_cancelled_once_the_primary_responds_again(build):
    estate = build(TWO_VAULTS)
    estate.suffer(f"region-lost {LOST}")
    with estate.recover(without=[GATE]) as operator:
        operator.expect(GATE)
        operator.press_ctrl_c()
    estate.suffer(f"region-back {LOST}")
    assert "is cancelled" in finish(estate.recover())
    assert estate.failovers == []


@pytest.mark.situations
def test_a_secondary_that_loses_its_key_after_the_approvals_stays_the_secondary(build):
    estate = build(TWO_VAULTS)
    estate.suffer(f"region-lost {LOST}")
    run = estate.approve_a_plan()
    commands.disaster(estate.home, "access-revoked", "kv--we:mi-b")
    resumed = estate.run("resume", run, "--wait")
    print(resumed.stdout, resumed.stderr)
    assert resumed.returncode != 0
    assert estate.failovers == []


@pytest.mark.situations
def test_a_secondary_without_its_key_is_repaired_first_and_then_fails_over(build):
    estate = build(TWO_VAULTS)
    estate.suffer(f"region-lost {LOST}", "access-revoked kv--we:mi-b")
    finish(estate.recover(), exit_code=10)
    assert estate.failovers == []
    finish(estate.recover())
    assert estate.failovers == [FORCED]


@pytest.mark.situations
def test_another_consumers_declined_repair_does_not_block_the_failover(build):
    revoked = InstanceSpec("mi-x", SURVIVING, ("logs",), "tde", vault="kv--we")
    estate = build(replace(TWO_VAULTS, standalone=(revoked,)))
    estate.suffer("access-revoked kv--we:mi-x", f"region-lost {LOST}")
    operator = estate.recover()
    operator.answers["Start option"] = "n"
    finish(operator, exit_code=10)
    assert estate.failovers == [FORCED]


@pytest.mark.situations
def test_twelve_groups_fail_over_side_by_side(build):
    groups = tuple(
        GroupSpec(
            f"fog{number}", replace(PRIMARY, name=f"mi-a{number}"), f"mi-b{number}", SURVIVING
        )
        for number in range(12)
    )
    estate = build(replace(TWO_VAULTS, groups=groups))
    estate.suffer(f"region-lost {LOST}")
    finish(estate.recover())
    sent_ms = [call["virtual_ms"] for call in estate.failover_calls if call["method"]]
    assert estate.failovers == [FORCED] * 12
    assert max(sent_ms) - min(sent_ms) < 30_000  # before the first one has ended


def kill_during_a_failover(estate, write):
    """Kill the approved run at a journal write, and resume it; return whether it was killed."""
    region = (SURVIVING, LOST)[len(estate.failovers) % 2 == 0]  # where the primary is by now
    sent = len(estate.failovers)
    estate.suffer(f"region-lost {region}")
    run = estate.approve_a_plan(region, "drill")  # an incident refuses failpoints
    point = f"journal.after_sync:{write}:kill"
    is_killed = estate.run("resume", run, "--wait", DRENGINE_FAILPOINT=point).returncode != 0
    resumed = estate.run("resume", run, "--wait")
    assert resumed.returncode == 0, (write, resumed.stdout, resumed.stderr)
    assert estate.failovers[sent:] == [FORCED], write
    estate.suffer(f"region-back {region}")
    return is_killed


@pytest.mark.situations
@pytest.mark.timeout(3000)
def test_a_kill_at_any_journal_write_sends_one_failover(build):
    estate = build(TWO_VAULTS)
    writes = next(write for write in count(1) if not kill_during_a_failover(estate, write))
    print(f"killed at each of {writes - 1} writes")
    assert writes > 10
