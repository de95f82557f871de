"""The commands that people repeat during an incident import only what they need."""

from __future__ import annotations

import json
import subprocess
import sys
import time

import pytest
from support.gated_run import GatedRun, Person

from drengine.common.keyfiles import encryption
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.trust.approvers import Approver, TrustedPublicKey
from drengine.engine.trust.keys import keyid_of, make_key, public_pem, save_key
from drengine.engine.trust.trust_folder import ApproverRegister

PASSPHRASE = "five words nobody would guess"
ROLE = "security-officer"
HEAVY = {"drengine.actions.registry", "pydantic", "jinja2", "azure", "aiohttp", "requests", "rich"}
PROGRAM = """
import json, sys
from drengine.cli.main import run
code = run(sys.argv[1:])
print(json.dumps([code, list(sys.modules)]))
"""


def run_in_new_process(*words):
    """Return a command's exit code, its output, and the heavy modules that it has imported."""
    program = [sys.executable, "-c", PROGRAM, *map(str, words)]
    process = subprocess.run(program, capture_output=True, text=True, check=True)
    output, _, last_line = process.stdout.rstrip().rpartition("\n")
    code, modules = json.loads(last_line)
    return code, output, HEAVY.intersection(modules)


@pytest.fixture
def waiting(home, tmp_path, monkeypatch):
    """A run that waits at a gate, which ada can approve with the file ada.key."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(encryption, "ROUNDS", 1000)
    monkeypatch.setenv("PASSPHRASE", PASSPHRASE)
    key = make_key()
    save_key(key, tmp_path / "ada.key", PASSPHRASE.encode())
    public = public_pem(key)
    ada = Approver("ada", (ROLE,), (TrustedPublicKey("p256", keyid_of(public), public),))
    register = ApproverRegister((ada, Person("bruno", ROLE).entry))
    with SqliteStore(home) as store:
        place = GatedRun(store=store, register=register, now=time.time_ns() // 1_000_000)
        store.put_document(place.chain.run, "approvers", register.to_json())
        yield place


def test_status_reads_the_runbook_without_the_actions(waiting):
    _, output, heavy = run_in_new_process("status", waiting.chain.run)

    assert "Agree" in output
    assert heavy == {"pydantic"}


def test_approve_signs_without_the_actions(waiting):
    run = waiting.chain.run
    signer = ("--as", "ada", "--key", "ada.key", "--passphrase", "env:PASSPHRASE")
    reason = ("--role", ROLE, "--reason", "checked")

    code, _, heavy = run_in_new_process("approve", run, "agree", *signer, *reason, "--yes")

    assert [signal.kind for signal in waiting.store.peek_signals(run)] == ["approve"]
    assert (code, heavy) == (0, {"pydantic"})


@pytest.mark.usefixtures("home")
def test_shipped_runbooks_are_listed_without_checking_their_steps(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "drengine.yaml").write_text("kit: elsewhere\n")

    code, output, heavy = run_in_new_process("runbooks")

    assert "an HSM was deleted, and not purged yet" in output
    assert (code, heavy) == (0, set())
