"""An approver loses their key during a rebuild, and the run follows the owner's changes."""

import shutil
import subprocess
import sys

import pytest
from support.night import ROLES, Night

from drengine.engine.state.records import is_version_note

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

LAST_ROLE = "hsm-administrator"
SECRET = ("--passphrase", "env:PASS")


class NightOfTheLostKey(Night):
    """Ines loses her machine after the first gate, and gets the last gate's role at that gate."""

    def operator(self):
        self.terminal = super().operator()
        return self.terminal

    def approve(self, runbook, call):
        if self.commands["approve"] == 1:
            self.replace_key()
        if self.commands["approve"] == 2:
            self.give_role()
        self.commands["approve"] += 1
        super().approve(runbook, call)

    def replace_key(self):
        shutil.rmtree(self.folder / "ines")
        code = self.join("ines", self.kit, "--words", self.do("olga", "people")["words"])
        self.do("olga", "people", "--admit", code, *SECRET)

    def give_role(self):
        self.terminal.expect(rf"(?s)Too few people.*An owner \(olga\).*NAME={LAST_ROLE}")
        self.do("olga", "people", "--role", f"ines={LAST_ROLE}", *SECRET)
        while not self.do("ines", "approve")["waiting"]:
            assert self.terminal.keep_reading()


@pytest.mark.parametrize("as_child", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_new_key_and_a_new_role_count_in_the_open_run(tmp_path, as_child):
    with NightOfTheLostKey.in_lab(tmp_path) as night:
        options = night.with_recovery_as_child() if as_child else ()
        night.protect("connected", *options, roles=ROLES.replace(f",{LAST_ROLE}", ""))
        night.recover()
        night.counts()
        night.do("olga", "people", "--export", tmp_path / "people")
        view = night.views()[0]
        with night.home.open() as store:
            records = [record for run in view.states for record in store.read(run)]

    assert "The run starts, but will wait for more approvers" in night.terminal.said
    assert "failed verification" not in night.terminal.said
    approvals = [record for record in records if record.type == "gate.approved"]
    old_key, second_key, third_key = [record.body["signer"] for record in approvals]
    assert old_key != second_key == third_key
    assert (approvals[0].run != view.root_run) == as_child
    notes = [record for record in records if is_version_note(record)]
    for run in (view.root_run, approvals[0].run):
        assert [note.body["kit_version"]["number"] for note in notes if note.run == run] == [
            2,
            3,
            4,
        ]
    bundle = night.home.folder / "evidence" / view.root_run
    verifier = [sys.executable, bundle / "verify.py", bundle, tmp_path / "people/trust"]
    subprocess.run(verifier, check=True)
