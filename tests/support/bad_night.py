"""A purge-protected HSM, a failover group and a lone instance lose their region.

SQL then refuses the key on the rebuilt HSM. People do only what the screens say.
"""

import json
import re
import shutil
from contextlib import ExitStack, contextmanager

from drengine.engine.state.records import RecordType
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, KeySpec
from support.ceremony_people import AtTerminal
from support.night import PASS, Night
from support.refused_key import type_in_shell
from support.without_kit import usual_answers

LOST, WORKING = "westeurope", "northeurope"
ESTATE = EstateSpec(
    location=LOST,
    purge_protection=True,
    keys=(KeySpec("tde"),),
    groups=(GroupSpec("fog", InstanceSpec("mi-we", LOST, ("sales",), "tde"), "mi-ne", WORKING),),
    standalone=(InstanceSpec("mi-lone", LOST, ("hr",), "tde"),),
)
SETTINGS = {"key_linked_after_loss": "refuse", "outage_buffer": 600, "heal_within": 60}
SETTINGS["mi_update"] = 900  # a restore lasts longer than the approval of the next one
WAITING = 5
ANSWERS = {
    "longer than you can wait": "y",
    "lost, too": "y",
    "Your passphrase": PASS,
    "Start the geo-restore": "y",
    "Continue it": "y",
}


class BadNight(Night):
    """With a kit, ines and cleo own the databases. Without one, people decide at the terminal."""

    def __init__(self, folder, stack, has_kit) -> None:
        super().__init__(folder, stack)
        self.has_kit, self.terminal, self.typed = has_kit, None, set()

    @classmethod
    @contextmanager
    def after_loss(cls, folder, *, has_kit):
        with ExitStack() as stack:
            lab = folder / "lab"
            stack.callback(commands.down, lab)
            pace = {"fast": True, "speed": 1} if has_kit else {"skips_waits": True}
            commands.up(lab, estate=ESTATE, settings=SETTINGS, **pace)
            night = cls(folder, stack, has_kit)
            night.prepare()
            commands.disaster(lab, "region-lost", LOST)
            commands.advance_clock(lab, 1300)  # until the cached key is gone
            yield night

    def prepare(self):
        if self.has_kit:
            self.protect("connected")
            self.do("olga", "people", "--role", "cleo=database-owner", "--passphrase", "env:PASS")
            return
        domain = commands.status(self.lab)["security_domain"]["file"]
        shutil.copy(domain, self.place("olga")[1])
        self.do(
            "olga", "inventory", "--hsm", ESTATE.source_hsm, "--sd-file", domain, "--out", "i.json"
        )

    def run_recover(self, *more, **answers):
        """Run `recover` to its end, and return its exit code and its screen."""
        keys = commands.status(self.lab)["security_domain"]["keys"][:2]
        usual = usual_answers(keys, WORKING) | {"Who decides": [f"person{n}" for n in range(20)]}
        words = () if self.has_kit or self.views() else ("--hsm", ESTATE.source_hsm)
        self.terminal = self.open(
            AtTerminal,
            "olga",
            "recover",
            *words,
            *more,
            "--input",
            "soak=0s",
            answers=usual | ANSWERS | answers,
        )
        code = self.answer_waits(self.terminal).finish()
        self.create_instances()
        return code, self.terminal.said

    def restore_everything(self):
        """Run `recover` again for as long as it stops for a new instance."""
        while True:
            commands.advance_clock(self.lab, 1000)  # until the new instances are ready
            code, screen = self.run_recover()
            if code != WAITING:
                return code, screen

    def list_restore_times(self):
        """Return when each restore was sent, and when each of their runs has ended."""
        runs = [
            view for view in self.views() if "source_instance" in view.root.first_record["inputs"]
        ]
        children = [run for view in runs for run in view.states if run != view.root_run]
        with self.home.open(only_reads=True) as store:
            records = [record for run in children for record in store.read(run)]
        return [
            [record.at_ms for record in records if record.type is kind]
            for kind in (RecordType.INTENT, RecordType.RUN_FINISHED)
        ]

    def delete(self, path):
        """Delete something below the SQL provider of the estate's resource group."""
        place = self.az("sql mi show -n mi-ne")["id"].removesuffix("/managedInstances/mi-ne")
        url = f"{place}/{path}?api-version=2021-11-01"
        typed = type_in_shell(self.lab, f"az rest --method delete --url '{url}'")
        assert typed.returncode == 0, typed.stderr
        commands.advance_clock(self.lab, 1000)

    def continue_with_new_hsm(self):
        """After the region's return, keep the new HSM, and do without the failover group."""
        answers = {"Type 1.* to do that": "2", "Fail back": "n"}
        self.run_recover(**answers)
        missing = ",".join(item.id for item in self.views()[0].protection.missing)
        self.run_recover("--input", f"accept_missing={missing}", **answers)

    def follow_the_check(self):
        """Do what the check asks of the kit's people, and of the backups beside the new HSM."""
        domain = commands.status(self.lab)["security_domain"]
        kit = (self.kit, "--words", self.do("olga", "people")["words"])
        key = ("--custodian-key", domain["keys"][2], "--acknowledge", "--sd-file", domain["file"])
        people = ("--admit", self.join("dora", *kit, *key), "--role", "cleo=security-officer")
        self.do("olga", "people", *people, "--passphrase", "env:PASS")
        self.az("storage account update -n contoso-restore-points --sku Standard_RAGRS")

    def approve(self, _runbook, _call):
        answers = {"Approve as": "y", "Your passphrase": PASS, "Keep waiting": "n"}
        answers["blob's words"] = self.blob_words
        for name in ("ines", "cleo"):
            self.open(AtTerminal, name, "approve", answers=answers).finish()

    def create_instances(self):
        """Type each printed command that creates an instance, with the surviving subnet."""
        whole_lines = self.terminal.said.rpartition("\n")[0]
        for line in set(re.findall(r"az sql mi create .*", whole_lines)) - self.typed:
            self.typed.add(line)
            subnet = self.az("sql mi show -n mi-ne")["subnetId"]
            typed = type_in_shell(self.lab, f"{line.replace('SUBNET_ID', subnet)} --no-wait")
            assert typed.returncode == 0, typed.stderr

    def az(self, words):
        typed = type_in_shell(self.lab, f"az {words} -g {ESTATE.resource_group}")
        assert typed.returncode == 0, typed.stderr
        return json.loads(typed.stdout or "null")
