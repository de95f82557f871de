"""While a follow-up run is open, `recover` tells a new outage from copies that await reseeding."""

import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from support import launcher

from drengine.common.times import instant_ms
from drengine.host.home import Home
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, KeySpec
from drengine.runs.status.view import read_run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]

HSM = "contoso--hsm"
KEY_CHECK_SECONDS = 650


@dataclass
class Machine:
    lab: Path
    folder: Path

    def start(self, *words):
        env = commands.env(self.lab) | {
            "PYTHONPATH": str(Path(__file__).parents[3]),
            "DRENGINE_HOME": str(self.folder / "home"),
            "DRENGINE_AUTH": "environment",
        }
        line = launcher.command(*words)
        return launcher.Command(line, env=env, cwd=self.folder, stdin=subprocess.DEVNULL)

    def views(self):
        with Home(self.folder / "home", self.lab).open() as store:
            return [read_run(store, row.run) for row in reversed(store.roots(routine=False))]

    def recover_until(self, last_gate):
        """Run `recover` and approve each gate before this one; return the run that waits there."""
        process = self.start("recover", "--hsm", HSM, "--start", "--no-copy", "--input", "soak=0s")
        try:
            while process.poll() is None:
                time.sleep(0.5)
                for view in (view for view in self.views() if view.owner):
                    gates = [gate for gate in view.requests if view.asks(*gate)]
                    if (view.root_run, last_gate) in gates:
                        return view
                    for gate in gates:
                        self.approve(*gate, view.requests[gate]["roles"][0])
            pytest.fail(f"recover ended with {process.returncode} before {last_gate}")
        finally:
            commands.set_clock(self.lab, speed=1)
            process.terminate()
            process.wait()

    def approve(self, run, step, role):
        commands.set_clock(self.lab, speed=1)
        assert self.start("approve", run, step, "--as", "ada", "--role", role, "--yes").wait() == 0
        commands.set_clock(self.lab, speed=60)

    def let_pass(self, seconds):
        commands.advance_clock(self.lab, seconds)


@pytest.fixture
def lab(start_lab):
    primary = InstanceSpec("mi-a", "westeurope", ("sales",), "tde")
    groups = (GroupSpec("fog", primary, "mi-b", "northeurope"),)
    estate = EstateSpec(keys=(KeySpec("tde"),), groups=groups, standalone=())
    yield from start_lab(estate=estate, speed=1, fast=False)


def test_a_primary_that_is_down_again_comes_before_the_reseeding_and_has_its_own_deadline(
    lab, tmp_path
):
    machine, status = Machine(lab.home, tmp_path), lab.status
    url = "https://{account}.blob.core.windows.net/{container}".format_map(status["storage"])
    given = ("--sd-file", status["security_domain"]["file"], "--container-url", url)
    assert machine.start("inventory", "--hsm", HSM, *given, "--out", "inventory.json").wait() == 0
    machine.let_pass(600)
    commands.disaster(lab.home, "hsm-deleted")
    machine.let_pass(KEY_CHECK_SECONDS)
    machine.let_pass(3600)

    follow_up = machine.recover_until("approve-reseed")
    assert machine.recover_until("approve-reseed").root_run == follow_up.root_run

    machine.let_pass(3600)
    commands.disaster(lab.home, "key-disabled")
    machine.let_pass(KEY_CHECK_SECONDS)
    triage = machine.recover_until("approve-access")

    assert triage.root.first_record["runbook"]["name"] == "tde-inaccessible-triage"
    findings = triage.requests[triage.root_run, "approve-access"]["findings"]
    outage, earlier = (finding for finding in findings if finding["rule"] == "T02")
    outage = outage["facts"]
    assert "mi-b/sales" in earlier["message"]
    assert list(outage["inaccessible"]) == ["mi-a/sales"]
    assert instant_ms(outage["key_lost_at"]) > follow_up.root.created_ms
    assert instant_ms(triage.root.first_record["inputs"]["incident_at"]) > follow_up.root.created_ms
