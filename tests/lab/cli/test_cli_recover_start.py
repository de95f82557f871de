"""One command leads from a loss to sealed evidence, however often it is killed on the way."""

import json
import os
import pty
import select
import signal
import subprocess
import sys
import termios
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from support import kits, launcher

from drengine.engine.state.run import RunStatus
from drengine.engine.trust.keys import save_key
from drengine.estate.signed_estate import entries_to_sign
from drengine.kit.format.config import Config
from drengine.kit.identity import identity_with_key, save_identity
from drengine.kit.inventories import put_inventory
from drengine.kit.open_work import OpenWork, open_switches
from drengine.kit.production import production_hsm_name
from drengine.lab import commands
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec, SubscriptionSpec
from drengine.runs.status.view import read_run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]

HSM, STANDBY, PASS = "contoso--hsm", "contoso--hsm-standby", "correct horse battery"
ROLES = ("incident-commander", "security-officer", "hsm-administrator", "database-owner")
KILLED = -signal.SIGKILL
# An incident refuses failpoints, so the process kills itself in place of a named function.
MAIN = """
import os, runpy, unittest.mock
if place := os.environ["KILL_AT"]:
    unittest.mock.patch(f"drengine.{place}", lambda *a, **k: os.kill(os.getpid(), 9)).start()
runpy.run_module("drengine", run_name="__main__")
"""


@dataclass
class Night:
    """Each machine has a home of its own, and ines approves whatever waits there."""

    lab: Path
    folder: Path
    site: kits.Site | None = None

    def start(self, machine, *words, kill_at="", **streams):
        env = commands.env(self.lab) | {
            "PYTHONPATH": str(Path(__file__).parents[3]),
            "DRENGINE_HOME": str(self.folder / "homes" / machine),
            "DRENGINE_AUTH": "environment",
            "KILL_AT": kill_at,
            "PASS": PASS,
            "TERM": "dumb",
        }
        line = launcher.code_command(MAIN, *words)
        return subprocess.Popen(line, env=env, cwd=self.folder, start_new_session=True, **streams)

    def views(self, machine):
        with self.site.home(machine).open() as store:
            return [read_run(store, row.run) for row in reversed(store.roots(routine=False))]

    def gates(self, machine):
        for view in (one for one in self.views(machine) if one.owner):
            for (run, step), request in view.requests.items():
                if view.asks(run, step):
                    yield request["digest"], run, step, "--role", request["roles"][0]

    def recover(self, machine, answers, *more, kill_at="", verb="approve"):
        """Run it at a terminal, and answer each question once; return exit code and output.

        Without a `verb` for ines, it is killed at the first gate.
        """
        terminal, inside = pty.openpty()
        termios.tcsetwinsize(terminal, (35, 100))
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), inside)
        process = self.start(
            machine, "recover", "--input", "soak=0s", *more, kill_at=kill_at, **streams
        )
        os.close(inside)
        said, left, approved = b"", {"Your passphrase": PASS, **answers}, set()
        key = ("--as", "ines", "--key", "ines.key", "--passphrase", "env:PASS")
        key += ("--valid", "99h") if verb == "approve" else ()
        try:
            while True:
                if select.select([terminal], [], [], 1)[0]:
                    said += (data := os.read(terminal, 65536))
                    sys.stdout.write(data.decode(errors="replace"))
                    for question in [one for one in left if one.encode() in said]:
                        os.write(terminal, f"{left.pop(question)}\n".encode())
                    continue
                for gate in set(self.gates(machine)) - approved:
                    approved.add(gate)
                    if not verb:
                        process.kill()
                        break
                    commands.set_clock(self.lab, speed=1)
                    words = (verb, *gate[1:], *key, "--reason", "a test", "--yes")
                    assert self.start(machine, *words, stdout=subprocess.DEVNULL).wait() == 0
                    commands.set_clock(self.lab, speed=60)
        except OSError:  # the process has closed the terminal
            return process.wait(), said.decode()
        finally:
            process.kill()
            process.wait()
            os.close(terminal)


@pytest.fixture
def lab(start_lab, request):
    instances = (InstanceSpec("mi", "westeurope", ("sales",), "tde"),)
    estate = EstateSpec(
        keys=(KeySpec("tde"),),
        groups=(),
        standalone=instances,
        subscriptions=(SubscriptionSpec("pay"),),
    )
    estate = replace(estate, **getattr(request, "param", {}))
    settings = {"autoheal_window": 86_400, "heal_within": 60, "graph_lag": 40_000}
    yield from start_lab(estate=estate, speed=1, settings=settings)


@pytest.fixture
def night(lab, tmp_path):
    night, status, file = Night(lab.home, tmp_path), lab.status, tmp_path / "inventory.json"
    commands.disaster(lab.home, "standby-built")
    url = "https://{account}.blob.core.windows.net/{container}".format_map(status["storage"])
    given = ("--sd-file", status["security_domain"]["file"], "--container-url", url)
    assert night.start("job", "inventory", "--hsm", HSM, *given, "--out", file).wait() == 0
    doc = json.loads(file.read_bytes())
    config = Config(hsm=doc["hsm"]["id"], container_url=url, standby=STANDBY)
    objectives = {"rto": "90h", "rpo": "90h"}
    config = replace(config, storage_identity=status["identity"]["id"], objectives=objectives)
    content = kits.first_content(
        config=config, domain=doc["security_domain"], known=entries_to_sign(doc), is_lab=True
    )
    night.site = site = kits.Site(tmp_path, kits.with_person(content, "ines", *ROLES), lab=lab.home)
    site.write_config()
    for name in ("ines", "olga"):
        save_key(kits.private_key(name), tmp_path / f"{name}.key", PASS.encode())
    olga = identity_with_key("olga", tmp_path / "olga.key", kits.private_key("olga"))
    for machine in ("first", "second", "third"):
        save_identity(site.home(machine), olga)
        night.views(machine)
    with site.open() as kit:
        put_inventory(kit, HSM, file.read_bytes(), kits.signer("job"))
        assert kit.flush()
    file.unlink()
    commands.set_clock(lab.home, advance_seconds=43_200)
    return night


def test_a_takeover_survives_kills_and_lost_machines_and_a_second_loss_is_a_new_one(night):
    commands.disaster(night.lab, "hsm-purged")
    code, said = night.recover("first", {"Start option 1": "2", "Start option 2": ""})
    assert (code, night.views("first")) == (0, [])
    screen = said.partition("[y/N]")[0].split("\r\n")
    assert sum(len(line.rpartition("\r")[2]) // 101 + 1 for line in screen) <= 35
    assert sum(line.startswith("Deadline") for line in screen) == 1
    ways = json.loads((night.folder / "plan.json").read_bytes())["summary"]["ways"]
    assert [one["chosen"] for one in ways] == [False, True, False]

    assert night.recover("first", {"Start option": "y"}, verb="")[0] == KILLED
    (run,) = (view.root_run for view in night.views("first"))
    sealing = "evidence.bundle.seal.write_files"
    assert night.recover("second", {"type its id": run}, kill_at=sealing)[0] == KILLED
    creating = "runs.drive.create.create_run"
    assert night.recover("third", {"Continue here?": "y"}, kill_at=creating)[0] == KILLED
    code, said = night.recover("third", {})
    assert (code, said.count("Your passphrase")) == (0, 1)
    assert night.recover("third", {"Try again?": ""})[0] == 0

    recovery, follow_up = night.views("third")
    assert (recovery.root_run, recovery.protection.run) == (run, follow_up.root_run)
    assert "signed and verified for 2 runs" in said
    assert (night.site.home("third").folder / "evidence" / run / "reports/report.html").exists()
    with night.site.open() as kit:
        assert production_hsm_name(kit) == STANDBY

    commands.disaster(night.lab, "hsm-deleted", STANDBY)
    assert night.recover("third", {"Start option": "n"})[0] == 0
    plan = json.loads((night.folder / "plan.json").read_bytes())
    assert plan["root"]["runbook"]["name"] == "mhsm-recover-deleted"


@pytest.mark.long
def test_after_a_rejection_another_way_leads_through_four_runbooks(night):
    backup = ("plan", "mhsm-backup-readiness", "--class", "routine")  # newer than the standby
    commands.set_clock(night.lab, speed=60)
    assert night.start("job", *backup).wait() == 0
    night.start("job", "run", "plan.json", "--no-copy").wait()
    commands.set_clock(night.lab, speed=1, advance_seconds=3600)
    commands.disaster(night.lab, "instance-added", "pay/late")  # Resource Graph lacks it
    commands.disaster(night.lab, "hsm-purged")
    assert night.recover("first", {}, "--start", verb="reject")[0] == 4
    assert night.start("first", "recover", "--start", stdin=subprocess.DEVNULL).wait() == 8
    way = ("--start", "--way", "mhsm-standby-catch-up")
    _, said = night.recover("first", {"continue or cancel": "cancel"}, *way)
    roots = [view.root for view in night.views("first")]
    assert [(one.first_record["runbook"]["name"], one.status) for one in roots] == [
        ("mhsm-standby-takeover", "cancelled"),
        ("mhsm-standby-catch-up", "finished"),
        ("mhsm-standby-takeover", "finished"),
        ("sqlmi-repoint", "finished"),
        ("mhsm-protect-again", "finished"),
    ]
    assert (said.count("Your passphrase"), said.count("verified for 5 runs")) == (1, 1)
    words = " ".join(said.split())  # the length of the kit's path decides where its line breaks
    assert words.count("Using drengine.yaml") + words.count("Kit: ") == 1
    script = night.start("first", "recover", *way, "-o", "json", stdout=subprocess.PIPE)
    assert json.loads(script.communicate()[0])["evidence"].keys() == {one.run for one in roots}


@pytest.mark.parametrize("lab", [{"purge_protection": True}], indirect=True)
def test_an_hsm_that_responds_again_is_one_choice_away_from_production(night):
    def end_outage_at_the_gate(machine, gates=night.gates):
        waiting = list(gates(machine))
        if waiting:
            commands.clear_faults(night.lab)
        return waiting

    night.gates = end_outage_at_the_gate
    host = f"{HSM}.managedhsm.azure.net"
    commands.add_fault(night.lab, kind="status", host=host, count=0, retry_after="0")
    answers = {"Is that region lost": "y", "Are the instances": "n", "Start option": "y"}
    answers |= {"Type 1 or 2": "2"}
    more = ("--input", "incident_at=now", "--way", "mhsm-standby-takeover")
    finishing = "actions.sql.prove_databases.ProveDatabases.verify"
    code, said = night.recover("first", answers, *more, kill_at=finishing)
    assert (code, said.count(f"{HSM} responds again, although")) == (KILLED, 1)

    code, said = night.recover("first", {"Type 1 or 2": "1"}, "--new")
    assert (code, f"update-hsm --hsm-name {STANDBY}" in said) == (0, True)
    takeover, back = night.views("first")
    assert (takeover.root.status, back.root.status) == (RunStatus.CANCELLED, RunStatus.FINISHED)
    assert back.root.first_record["approvers"]
    assert (night.site.home("first").folder / "evidence" / takeover.root_run).exists()
    with night.site.open() as kit:
        assert production_hsm_name(kit) == HSM
        assert {switch.target for switch in open_switches(kit)} == {STANDBY}  # still backed up
        assert not OpenWork.read(kit).accepted
        assert not OpenWork.read(kit).incidents(HSM)


EVERY_KIND = {
    "purge_protection": True,
    "keys": (KeySpec("tde"), KeySpec("app")),
    "sql_servers": (InstanceSpec("shop", "westeurope", ("orders",), "tde"),),
    "disk_encryption_sets": (ConsumerSpec("disks", "westeurope", "tde"),),
    "storage_accounts": (ConsumerSpec("files", "westeurope", "tde"),),
}


@pytest.mark.parametrize("lab", [EVERY_KIND], indirect=True)
@pytest.mark.long
def test_after_terraform_destroy_a_triage_replaces_the_undelete_in_the_same_incident(night):
    commands.disaster(night.lab, "key-deleted", "app")
    commands.disaster(night.lab, "destroyed", "tde")
    commands.advance_clock(night.lab, 660)
    code, said = night.recover("first", {}, "--start", "--way", "mhsm-recover-deleted")
    assert (code, "permanently lost" in said) == (5, False)
    assert f"drengine recover --hsm {HSM}" in said

    answers = {"Start option": "y"}
    between_runs = "runs.drive.create.create_run"
    assert night.recover("first", answers, "--hsm", HSM, kill_at=between_runs)[0] == KILLED
    _, said = night.recover("first", answers)

    undelete, triage, _ = night.views("first")
    assert (undelete.root.status, triage.root.status) == (RunStatus.CANCELLED, RunStatus.FINISHED)
    times = {view.root.first_record["inputs"]["incident_at"] for view in (undelete, triage)}
    assert len(times) == 1
    assert "4 of 4 consumers have their key" in said
    assert "signed and verified for 3 runs" in said
    (other_key,) = (item for item in triage.protection.missing if item.kind == "key-versions")
    assert "app/" in other_key.what
    (report,) = (night.site.home("first").folder / "incidents").glob("*/report.html")
    assert f"{HSM} is soft-deleted" in report.read_text("utf-8")
