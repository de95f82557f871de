"""A release's repairs of vaults still open, verify and continue."""

import json
import tarfile
from contextlib import closing
from types import SimpleNamespace

import pytest
from replay.promised.comparing import shape_breaches
from replay.promised.program import ROOT, Program
from replay.promised.release import PLACE, older_ones_long, released_code, why_not
from replay.promised.shapes import shape_of
from replay.promised.story import plain_environment
from replay.promised.vault_samples import (
    ARCHIVE,
    DELETED,
    GATE,
    REVOKED,
    WITH_VAULTS,
    approve,
    begin_repair,
    told_with_vaults,
)
from support.lab_speed import fast_once_resumed
from support.snapshots import PIPE, screen_text

from drengine.cli.decisions.request_text import render_request
from drengine.engine.journal.sqlite import SqliteStore
from drengine.runs.decisions.offline import parse_request, request_document
from drengine.runs.decisions.question import StepQuestion
from drengine.runs.status.view import read_run


@pytest.fixture(scope="module", params=WITH_VAULTS)
def kept(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("vaults")
    with tarfile.open(PLACE / request.param / ARCHIVE) as archive:
        archive.extractall(folder, filter="data")
    printed = json.loads((folder / "printed.json").read_bytes())
    env = {"DRENGINE_LAB": str(folder / "lab"), "DRENGINE_HOME": str(folder / "home")}
    with closing(Program(ROOT, folder, plain_environment(folder) | env)) as program:
        yield SimpleNamespace(printed=printed, folder=folder, say=program.json)


def test_there_are_samples_of_the_first_release_that_repairs_vaults():
    assert "8caab9ba" in WITH_VAULTS


@pytest.mark.slow
@pytest.mark.parametrize(("name", "status"), [("ended", "finished"), ("waiting", "waiting")])
def test_a_repair_has_the_status_that_its_release_printed(kept, name, status):
    before = kept.printed[name]
    now = kept.say("status", before["run"])
    assert (now["status"], now["runs"][0]["head"]) == (status, before["runs"][0]["head"])
    assert shape_breaches(shape_of(before), shape_of(now)) == []
    kept.say("journal", "verify", before["run"])


@pytest.mark.slow
def test_a_waiting_request_names_the_vault_and_its_consumers(kept):
    run = kept.printed["waiting"]["run"]
    with SqliteStore(kept.folder / "home") as store:
        question = StepQuestion(read_run(store, run), run, GATE)
        request = parse_request(request_document(question, store), "the request")
    screen = screen_text(render_request(request, PIPE, question.describe_present()))
    assert request.asked.digest == question.request["digest"]
    assert [name for name in (REVOKED, "mi-b", "data-b") if name not in screen] == []


@pytest.mark.slow
def test_the_sealed_repair_verifies_and_its_record_is_written_again(kept):
    verified = kept.say("verify", "bundle", "--trust", "trust")
    assert verified["problems"] == []
    assert verified["verdict"] == kept.printed["verification"]["verdict"]
    before = kept.printed["report"]
    assert shape_breaches(shape_of(before), shape_of(kept.say("report", before["run"]))) == []


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize("vault", [DELETED, REVOKED])
@pytest.mark.parametrize("release", older_ones_long(WITH_VAULTS))
def test_a_repair_continues_with_the_approval_that_a_release_recorded(release, vault, tmp_path):
    if reason := why_not(release):
        pytest.skip(reason)
    with released_code(release) as root, told_with_vaults(root, tmp_path) as old:
        run = begin_repair(old, vault)
        approve(old, run)
    with (
        told_with_vaults(ROOT, tmp_path) as new,
        fast_once_resumed(tmp_path / "lab", new.home, run, 30),
    ):
        assert new.operator.json("resume", run)["status"] == "finished"
