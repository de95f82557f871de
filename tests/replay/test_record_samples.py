"""A release's test record still verifies, and keeps what people added when it is written again."""

import json
import tarfile
from contextlib import closing

import pytest
from replay.promised.comparing import shape_breaches
from replay.promised.program import ROOT, Program
from replay.promised.record_samples import ARCHIVE, PURPOSE, SIGN_OFF, WITH_RECORD
from replay.promised.release import PLACE
from replay.promised.shapes import shape_of
from replay.promised.story import plain_environment
from support.forged_bundles import verify_standalone


def test_there_are_samples_of_the_first_release_with_test_records():
    assert "033d74b4" in WITH_RECORD


@pytest.mark.slow
@pytest.mark.tools("openssl")
@pytest.mark.parametrize("release", WITH_RECORD)
def test_a_record_is_written_again_with_its_purpose_and_sign_off(release, tmp_path):
    with tarfile.open(PLACE / release / ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="data")
    printed = json.loads((tmp_path / "printed.json").read_bytes())
    run = printed["run"]
    page = tmp_path / "home" / "records" / run / "record.html"
    page.unlink()
    env = {"DRENGINE_LAB": str(tmp_path / "lab"), "DRENGINE_HOME": str(tmp_path / "home")}
    env["PASSPHRASE"] = "correct horse battery"
    with closing(Program(ROOT, tmp_path, plain_environment(tmp_path) | env)) as program:
        assert shape_breaches(shape_of(printed), shape_of(program.json("report", run))) == []
        assert program.json("verify", page.parent / run, "--trust", "trust")["problems"] == []
        passphrase = ("--passphrase", "env:PASSPHRASE")
        program.json("key", "init", "new.key", *passphrase)
        program.json("key", "trust", "trust", "new", "--sealer", "--public", "new.pub.pem")
        program.json("report", run, "--package", "a.zip", "--key", "new.key", *passphrase)
        assert program.json("verify", "a.zip", "--trust", "trust")["problems"] == []
    script = verify_standalone(tmp_path / "a.zip", tmp_path / "trust")
    assert script.returncode == 0, script.stdout
    assert PURPOSE in page.read_text(encoding="utf-8")
    assert SIGN_OFF in page.read_text(encoding="utf-8")
