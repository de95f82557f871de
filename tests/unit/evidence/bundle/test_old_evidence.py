"""Evidence that is seven years old: everybody moved on, and it verifies as on its first day."""

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore

from drengine.evidence.bundle.seal import SealRequest, seal

ROOT = Path(__file__).resolve().parents[4]
OFFICER = "security-officer"
YEARS = 7
LATER = f"""
import time
ahead = {YEARS * 365 * 24 * 3600}
seconds, nanoseconds = time.time, time.time_ns
time.time = lambda: seconds() + ahead
time.time_ns = lambda: nanoseconds() + ahead * 10**9
"""


@pytest.fixture
def officers(forging, tmp_path):
    """Approvers who decide in a role, and the folder that trusts them."""

    class Officers(forging.Signers):
        def sign(self, *about, **other):
            return super().sign(*about, **{"role": OFFICER, **other})

    return Officers(tmp_path / "trust", roles=(OFFICER,))


@pytest.fixture
def later(tmp_path):
    """Run a later version of drengine, in which sentences and pages changed, seven years on."""
    root = tmp_path / "later"
    for name in ("drengine", "runbooks", "templates"):
        shutil.copytree(ROOT / name, root / name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", root)
    for name, old, new in (
        ("drengine/__init__.py", r'__version__ = ".*"', '__version__ = "9.9.9"'),
        ("drengine/evidence/facts/collect.py", "This was a drill: it", "This was an exercise: it"),
        ("templates/report.html.j2", "Every number on", "Each number on"),
        ("templates/bundle-readme.txt", "Compare it with", "Hold it against"),
    ):
        text, changed = re.subn(old, new, (root / name).read_text())
        assert changed, name
        (root / name).write_text(text)
    (root / "sitecustomize.py").write_text(LATER)
    env = {"PATH": os.environ["PATH"], "PYTHONPATH": str(root), "HOME": str(tmp_path)}

    def run(*words, program=("-m", "drengine")):
        return subprocess.run(
            [sys.executable, *map(str, (*program, *words))],
            env=env,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
        )

    return run


def test_evidence_verifies_seven_years_on(officers, make_authority, later, tmp_path):
    authority = make_authority(tmp_path)
    store, trust = MemoryStore(), officers.trust
    begun = int(time.time()) * 1000 - 180_000
    story = recovery_stories.recover(Story(store, make_plan(), cast=officers, start=begun))
    bundle = seal(store, SealRequest(story.run, tmp_path / "b", officers.sealer))
    authority.run_out_in(3)
    ends = time.time() + 4
    (bundle / "attestation.tsr").write_bytes(authority.stamp(bundle / "attestation.dsse.json"))
    (tmp_path / "root.pem").write_text(authority.root)

    def done(*words):
        found = later(*words)
        assert found.returncode == 0, found.stdout + found.stderr
        return found.stdout

    done("key", "trust-tsa", trust, "--root", tmp_path / "root.pem")
    for name in ("alice", "bob"):
        key = ("--public", trust / "approvers" / f"{name}.pem")
        done("key", "trust", trust, name, *key, "--drop-role", OFFICER, "--account", "dana")
        done("key", "trust", trust, name, *key, "--until", "2031-01-01T00:00:00Z")
    engine = ("key", "trust", trust, "engine", "--public", trust / "engine.pem", "--sealer")
    done(*engine, "--until", "2031-01-01T00:00:00Z", "--revoked", "2032-01-01T00:00:00Z")
    time.sleep(max(0.0, ends - time.time()))

    told = done("verify", bundle, "--trust", trust)
    assert "alice signed: approve" in told
    assert "attestation.tsr: stamped" in told
    assert f"alice: roles {OFFICER}, now none; alice: accounts none, now dana" in told
    assert "this is 9.9.9: of facts.json and reports/report.html numbers" in told
    assert "you rely on the sealer" not in told
    for script in (bundle / "verify.py", tmp_path / "later" / "templates" / "verify.py"):
        alone = later(bundle, trust, program=(script,))
        assert alone.returncode == 0, alone.stdout + alone.stderr
        assert "time stamp covers" not in alone.stdout
    (stamp_command,) = re.findall(
        r"^ +(openssl ts .*)$", (bundle / "README.txt").read_text(), re.MULTILINE
    )
    by_hand = stamp_command.replace("../trust", str(trust))
    by_hand = subprocess.run(["bash", "-c", by_hand], cwd=bundle, capture_output=True, check=False)
    assert b"Verification: OK" in by_hand.stdout + by_hand.stderr, by_hand
