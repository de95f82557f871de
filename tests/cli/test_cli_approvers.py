"""The people that a run is started with, held against the gates it will come to."""

import re
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.soft_passkey import PAGE, SoftPasskey

from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import GuardError
from drengine.engine.trust.keys import make_key, public_pem
from drengine.engine.trust.passkeys import fingerprint, short_code
from drengine.engine.trust.trust_folder import read_trust
from drengine.host.runbooks.library import Library, catalogue, find_document
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import RunClass
from drengine.runs.approvers import check_gates

pytestmark = pytest.mark.expensive

GUIDE = Path(__file__).parents[2] / "docs/reference/without-a-kit.md"
GATES = ("declare", "approve-upload", "approve-restore", "repoint/approve-repoint")


def part_of(name: str, **children: PlanPart) -> PlanPart:
    text = find_document(name, None).text.decode()
    return PlanPart(name, text, sha256_hex(text.encode()), {}, children=children)


@pytest.fixture
def world():
    """What is known of a full recovery when its run is about to begin."""
    root = part_of("mhsm-full-recovery", repoint=part_of("sqlmi-repoint"))
    cloud = CloudIdentity("AzureCloud", "t", "s", "p", lab=False)
    summary = {"gates": [{"step": step} for step in GATES]}
    plan = Plan(RunClass.INCIDENT, "2026-12-01T09:58:00.000Z", "0", cloud, root, summary)
    clock = SimpleNamespace(now_ms=lambda: 1_800_000_000_000)
    return SimpleNamespace(plan=plan, clock=clock, load=Library(catalogue()).from_part)


@pytest.fixture
def enter(command, tmp_path, monkeypatch):
    """Enter ada into the folder `trust` of an own working directory."""
    monkeypatch.chdir(tmp_path)
    Path("ada.pub.pem").write_text(public_pem(make_key()))

    def entered(*arguments: str):
        assert command("key", "trust", *arguments).code == 0
        return read_trust(Path("trust")).register

    return entered


def test_the_approvers_of_the_guide_can_pass_every_gate_of_a_recovery(enter, world):
    told = re.search(r"\$ drengine key trust (.*?)(?:#|\$ )", GUIDE.read_text(), re.DOTALL)
    register = enter(*shlex.split(told[1].replace("\\\n", " ")))
    check_gates(register, Path("trust"), world, "operator:olga")


def test_a_run_is_refused_where_nobody_holds_the_role_of_a_later_gate(enter, world):
    register = enter("trust", "ada", "--public", "ada.pub.pem", "--role", "incident-commander")
    with pytest.raises(GuardError) as refused:
        check_gates(register, Path("trust"), world, "operator:olga")
    assert "gate declare" not in refused.value.message
    for gate in GATES[1:]:
        assert f"gate {gate} needs 1 approver with the role" in refused.value.message
    roles = "--role security-officer --role hsm-administrator --role database-owner"
    assert refused.value.hint.startswith(f"drengine key trust trust NAME --public FILE {roles}")


def test_who_begins_a_run_does_not_count_as_its_approver(enter, world):
    roles = ("security-officer", "hsm-administrator", "database-owner", "incident-commander")
    options = [word for role in roles for word in ("--role", role)]
    register = enter("trust", "ada", "--public", "ada.pub.pem", "--account", "root", *options)
    with pytest.raises(GuardError, match="ada starts the run and cannot approve it"):
        check_gates(register, Path("trust"), world, "operator:root")


def test_a_passkey_that_counts_nowhere_in_an_incident_passes_no_gate(command, enter, world):
    enter("trust", "olga", "--public", "ada.pub.pem")
    passkey = SoftPasskey()
    Path("ada.passkey").write_text(passkey.text)
    options = ("--role", "incident-commander")
    told = command("key", "trust", "trust", "ada", "--passkey", "ada.passkey", *options)
    assert short_code(passkey.der) in told.out
    assert "drengine key trust-address trust https://NAME" in told.out
    world.plan.summary["gates"][1:] = []
    assert command("key", "trust-address", "trust", "http://localhost:8400").code == 0
    with pytest.raises(GuardError, match="has none"):
        check_gates(read_trust(Path("trust")).register, Path("trust"), world, "operator:olga")
    assert command("key", "trust-address", "trust", PAGE).code == 0
    check_gates(read_trust(Path("trust")).register, Path("trust"), world, "operator:olga")


@pytest.mark.parametrize("end", [" \n", "\r", "\n\n  "])
def test_a_passkey_is_entered_though_a_mail_changed_its_lines(command, tmp_path, end):
    passkey = SoftPasskey()
    (tmp_path / "ada").write_text(passkey.text.replace("\n", end))
    done = command("key", "trust", str(tmp_path / "t"), "ada", "--passkey", str(tmp_path / "ada"))
    assert fingerprint(passkey.text) in done.out, done.err


def test_a_damaged_passkey_is_not_entered_as_a_plain_key(command, tmp_path):
    (tmp_path / "ada").write_text(f"> {SoftPasskey().text}")
    done = command("key", "trust", str(tmp_path / "t"), "ada", "--public", str(tmp_path / "ada"))
    assert "is not a passkey's file" in done.err
