"""Evidence that a release wrote because of a bug. Never rewrite a sample.

`gate-bypassed`: a takeover's gate was rejected, but the step after it had been marked as done, and
so the run switched a protector. The gate was approved hours later, and the run was sealed.
"""

import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from replay.promised.samples import SECRET

from drengine.common.installation import template_folder
from drengine.engine.journal import codec
from drengine.engine.journal.archive import lines_in
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.verify_bundle import verify_bundle


@pytest.fixture
def bypass(tmp_path):
    with tarfile.open(Path(__file__).parent / "invalid" / "gate-bypassed.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    return tmp_path


def test_the_bypass_sends_a_protector_s_request_between_the_rejection_and_the_approval(bypass):
    records = [
        record
        for journal in (bypass / "bundle" / "journals").iterdir()
        for record in codec.records_of(lines_in(journal.read_bytes()))
    ]
    story = [
        (record.type, record.body["step"])
        for record in sorted(records, key=lambda record: record.at_ms)
        if record.type in (R.STEP_MARKED, R.GATE_REJECTED, R.GATE_APPROVED)
        or (record.type is R.INTENT and record.body["action"] == "sql.set_protector")
    ]
    assert story == [
        (R.STEP_MARKED, "mark-standby"),
        (R.GATE_REJECTED, "approve-takeover"),
        (R.INTENT, "switch-primary"),
        (R.GATE_APPROVED, "approve-takeover"),
    ]


@pytest.mark.tools("openssl")
def test_both_verifiers_refuse_each_request_of_the_bypass_and_nothing_else(bypass):
    report = verify_bundle(bypass / "bundle", read_trust(bypass / "trust"))
    script = [sys.executable, template_folder() / "verify.py", bypass / "bundle", bypass / "trust"]
    alone = subprocess.run(script, capture_output=True, text=True, check=False)
    failures = [line for line in alone.stdout.splitlines() if line.startswith("FAILED")]
    assert alone.returncode == 9
    for problems in (map(str, report.problems), failures):
        steps = [problem.partition(": step ")[2].split()[0] for problem in problems]
        assert steps == [
            *("mark-again", "closing-backup"),
            *("ask-primary", "switch-primary", "reevaluate"),
        ]


def test_the_bypass_has_its_trust_folder_and_no_secret(bypass):
    people = read_trust(bypass / "trust").register.people
    assert sorted(person.name for person in people) == ["ines", "olga"]
    files = [path for path in bypass.rglob("*") if path.is_file()]
    assert [path for path in files if SECRET.search(path.read_bytes())] == []
