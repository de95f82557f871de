"""Runs that were held without signatures of approvers, and trust folders that expect some."""

import os
import subprocess
import sys

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore

from drengine.common.installation import template_folder
from drengine.engine.trust.enroll import KeyToEnrol, enrol
from drengine.engine.trust.keys import make_key, public_pem
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.seal import SealRequest, seal
from drengine.evidence.bundle.verify_bundle import verify_bundle


@pytest.fixture(scope="module")
def unsigned(signers, tmp_path_factory):
    """A sealed bundle of a run that was held without `--approvers`."""
    store = MemoryStore()
    story = recovery_stories.recover(Story(store, make_plan()))
    out = tmp_path_factory.mktemp("unsigned") / story.run
    return seal(store, SealRequest(story.run, out, signers.sealer))


@pytest.fixture(scope="module")
def sealer_only(signers, tmp_path_factory):
    """A trust folder that names nobody who approves."""
    folder = tmp_path_factory.mktemp("sealer") / "trust"
    enrol(folder, KeyToEnrol("engine", "p256", public_pem(signers.sealing), sealer=True))
    return folder


def test_a_folder_that_names_nobody_expects_no_signature(unsigned, sealer_only, verify_standalone):
    report = verify_bundle(unsigned, read_trust(sealer_only))
    assert [str(problem) for problem in report.problems] == []
    assert "4 decisions are not signed." in report.notes
    done = verify_standalone(unsigned, sealer_only)
    assert done.returncode == 0, done.stdout
    assert done.stdout.count("the approval is not signed") == 4


def test_a_folder_that_names_people_wants_to_be_told_that_none_of_them_signed(
    unsigned, signers, verify_standalone
):
    trust = read_trust(signers.trust)
    (problem,) = map(str, verify_bundle(unsigned, trust).problems)
    assert "its approvals aren't signed" in problem
    assert "verify with --unsigned-decisions" in problem
    assert problem in verify_standalone(unsigned, signers.trust).stdout
    assert verify_bundle(unsigned, trust, takes_unsigned=True).holds
    assert verify_standalone(unsigned, signers.trust, "--unsigned-decisions").returncode == 0


def test_the_option_does_not_excuse_a_decision_of_a_run_that_has_a_register(forger):
    records = forger.records()
    for doc in records:
        if doc["type"] == "gate.approved":
            del doc["body"]["envelope"]
    forger.rechain(records)
    forger.rebuild()
    report = verify_bundle(forger.path, read_trust(forger.cast.trust), takes_unsigned=True)
    assert any("is not signed" in str(problem) for problem in report.problems)
    done = forger.alone("--unsigned-decisions")
    assert done.returncode == 9
    assert "is not signed" in done.stdout


def test_a_run_that_asked_nobody_needs_no_register(signers, verify_standalone, tmp_path):
    store = MemoryStore()
    story = Story(store, make_plan()).create().reads("preflight")
    out = tmp_path / story.run
    seal(store, SealRequest(story.run, out, signers.sealer))
    assert verify_bundle(out, read_trust(signers.trust)).holds
    assert verify_standalone(out, signers.trust).returncode == 0


@pytest.mark.parametrize(
    ("person_roles", "gate", "needs_option"),
    [
        ((), {"roles": ["security-officer"]}, False),
        ((), {}, True),
        ((), {"roles": ["security-officer"], "break_glass": True}, True),
        (("security-officer",), {"roles": ["security-officer"]}, True),
        (("database-owner",), {"roles": ["a-role-that-a-forger-chose"]}, True),
    ],
)
def test_a_person_without_a_role_is_an_approver_only_if_a_gate_accepts_them(
    signers, verify_standalone, tmp_path, person_roles, gate, needs_option
):
    store = MemoryStore()
    story = Story(store, make_plan()).create().reads("preflight").ask("approve-create", **gate)
    story.approve("approve-create").passed("approve-create")
    bundle = seal(store, SealRequest(story.run, tmp_path / story.run, signers.sealer))
    enrol(
        tmp_path / "trust",
        KeyToEnrol("engine", "p256", public_pem(signers.sealing), sealer=True),
        KeyToEnrol("ines", "p256", public_pem(make_key()), roles=person_roles),
    )
    report = verify_bundle(bundle, read_trust(tmp_path / "trust"))
    script = verify_standalone(bundle, tmp_path / "trust")
    assert (report.holds, script.returncode) == ((False, 9) if needs_option else (True, 0))
    assert any("not signed" in note for note in report.notes)
    assert "the approval is not signed" in script.stdout


@pytest.mark.tools("openssl")
def test_the_script_keeps_its_exit_code_if_nobody_reads_its_output(unsigned, signers):
    reader, writer = os.pipe()
    os.close(reader)
    script = [sys.executable, template_folder() / "verify.py", unsigned, signers.trust]
    done = subprocess.run(script, stdout=writer, stderr=subprocess.PIPE, check=False)
    os.close(writer)
    assert (done.returncode, done.stderr) == (9, b"")
