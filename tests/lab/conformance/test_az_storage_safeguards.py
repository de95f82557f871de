"""The commands that protect the backups and the kit from a deletion, run by the unmodified az."""

import json
import shlex
import shutil
import subprocess
from contextlib import contextmanager

import pytest
from support import launcher

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ESTATE = EstateSpec(keys=(KeySpec("tde"),), groups=(), standalone=(), unprotected_storage=True)
KIT = "https://contoso-restore-points.blob.core.windows.net/drengine-kit"


@pytest.fixture(scope="module")
def lab(start_lab):
    with contextmanager(start_lab)(estate=ESTATE) as running:
        yield running


def test_after_the_printed_commands_the_findings_end_and_the_group_cannot_be_deleted(
    lab, az, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    shutil.copy(lab.status["security_domain"]["file"], "sd.json")
    environment = commands.env(lab.home) | {
        "DRENGINE_HOME": str(tmp_path / "home"),
        "PHRASE": "a long passphrase",
    }

    def drengine(*words):
        line = launcher.command(*words, "-o", "json")
        done = subprocess.run(line, env=environment, capture_output=True, check=False)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def storage_findings():
        findings = drengine("check")["findings"]
        return [finding for finding in findings if finding["rule"].startswith("storage-")]

    created = drengine("init", "--kit", KIT, "--name", "olga", "--passphrase", "env:PHRASE")
    printed = [line for missing in created["missing"] for line in missing["command"]]
    assert created["result"] == "created"
    assert [line.split()[1] for line in printed[-4:]] == ["storage", "storage", "lock", "lock"]
    advised = [finding["advice"].partition(": ")[2] for finding in storage_findings()]
    assert advised == printed[-4:]

    for line in advised:
        result = az.run(shlex.split(line)[1:])
        assert result.code == 0, (line, result.err)

    assert storage_findings() == []
    assert "ScopeLocked" in az.run(["group", "delete", "-n", ESTATE.resource_group, "--yes"]).err
