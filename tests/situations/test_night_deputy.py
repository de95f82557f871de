"""A deputy who has never joined rebuilds the HSM, and an owner admits them afterwards."""

import json
import re
import subprocess
import sys
from base64 import b64decode

import pytest
from support.ceremony_people import WORDS, AtTerminal
from support.night import PASS, Night

from drengine.engine.state.run import NOT_INDEPENDENT
from drengine.host.home import Home

pytestmark = [pytest.mark.slow, pytest.mark.situations, pytest.mark.timeout(900)]

TARGET = "contoso--new"


class DeputyNight(Night):
    """Dora operates from an empty machine, and cleo is the second person."""

    def hand_to_deputy(self):
        self.home = Home(self.place("dora")[1] / "home", self.lab)
        self.card = ("--kit", self.kit, "--words", self.do("olga", "people")["words"])
        self.code = ""

    def operator(self):
        answers = {"Start option": "y", "Create a new key": "y", "Your name": "dora"}
        answers |= {"passphrase": PASS}
        words = ("recover", *self.card, "--input", f"target_hsm={TARGET}", "--input", "soak=0s")
        self.terminal = self.open(AtTerminal, "dora", *words, answers=answers)
        self.code = self.terminal.expect(rf"can admit you:\s+{WORDS}")
        assert "a second team member (this machine has no" in " ".join(self.terminal.said.split())
        return self.terminal

    def approve(self, runbook, call):
        signed = json.loads(b64decode(json.loads(call.read_bytes())["call"]["payload"]))
        if not signed["body"]["gates"][0]["request"]["shown"].get("second_person"):
            super().approve(runbook, call)
            return
        for name in ("ines", "cleo"):
            assert self.do("ada", "ceremony")["waiting"] == []
            answers = {"their code aloud": self.code, r"Approve.*\?": "y", "Your passphrase": PASS}
            answers["Keep waiting"] = "n"
            approver = self.open(AtTerminal, name, "approve", answers=answers)
            assert approver.finish() == 0
            assert "Sent by dora (unverified)" in approver.said


def test_a_deputy_without_a_key_rebuilds_and_the_estate_is_protected_once_admitted(tmp_path):
    with DeputyNight.in_lab(tmp_path) as night:
        night.protect("connected")
        night.hand_to_deputy()
        night.recover()
        recovery, follow_up = night.views()
        run = recovery.root_run

        for gate in ("declare", "approve-upload", "approve-restore"):
            assert recovery.root.steps[gate].gate.approvers == ("approver:ines", "approver:cleo")
        assert [missing.kind for missing in recovery.protection.missing] == ["unsigned-journal"]
        assert night.do("olga", "journal", "import")["runs"] == []
        assert "; protected" not in said(night)
        assert re.findall(r"journal copy (\S+)", said(night)) == [run]
        assert "evidence seal" not in said(night)
        before = night.do("olga", "check", codes=range(20))
        assert f"dora has driven the incident {run} without an operator's key" in json.dumps(before)
        assert before["hsm"] == "contoso--hsm"

        secret = ("--passphrase", "env:PASS")
        night.do("olga", "people", "--admit", night.code, "--role", "dora=operator", *secret)
        printed = re.search(r"Next: An owner.*?runs: drengine (journal copy \S+)", said(night))
        night.do("dora", *printed[1].split(), *secret)
        signed = night.views()[0].protection
        assert signed.is_protected
        assert signed.found.at_ms > recovery.protection.found.at_ms
        after = night.do("olga", "check", codes=range(20))
        assert after["hsm"] == TARGET
        assert "not protected since" not in json.dumps(after)
        assert "without an operator's key" not in json.dumps(after)

        ended = night.do("dora", "recover", "--start", *night.card, *secret)
        assert ended["protection"] == "protected"
        assert sorted(ended["evidence"]) == sorted([run, follow_up.root_run])
        bundle = night.home.folder / "evidence" / run
        assert NOT_INDEPENDENT in night.do("olga", "verify", bundle)["notes"]
        night.do("olga", "people", "--export", tmp_path / "people")
        line = [sys.executable, bundle / "verify.py", bundle, tmp_path / "people/trust"]
        standalone = subprocess.run(line, capture_output=True, text=True, check=False)
        assert (standalone.returncode, NOT_INDEPENDENT in standalone.stdout) == (0, True), (
            standalone
        )
        assert "not shown: no admitted" in (bundle / "reports/report.html").read_text()


def said(night):
    return " ".join(night.terminal.said.split())
