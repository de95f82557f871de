"""A release's incident folder, signed closure and `drengine.lock` still count."""

import json
import shutil
import tarfile
from types import SimpleNamespace

import pytest
from replay.promised.incident_samples import ARCHIVE, CLOSING_NOTE, WITH_INCIDENT
from replay.promised.release import PLACE
from replay.promised.samples import SECRET

from drengine.evidence.operations.verify import verify_incident
from drengine.host.home import kit_copy_folder
from drengine.kit.format.chain import verify_chain
from drengine.kit.lock import read_lock
from drengine.runs.history.task_closures import read_changes


@pytest.fixture(scope="module", params=WITH_INCIDENT)
def files(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("incident")
    with tarfile.open(PLACE / request.param / ARCHIVE) as archive:
        archive.extractall(folder, filter="data")
    return folder


@pytest.fixture
def printed(files):
    return json.loads((files / "printed.json").read_bytes())


def test_there_are_samples_of_the_first_release_with_incident_folders():
    assert "2d533f87" in WITH_INCIDENT


def test_no_sample_holds_a_secret(files):
    paths = [path for path in files.rglob("*") if path.is_file()]
    assert [path for path in paths if SECRET.search(path.read_bytes())] == []


def test_the_lock_verifies_with_the_words_of_the_kit(files, printed):
    lock = read_lock(files / "drengine.lock")
    verified = verify_chain(lock.versions, words=printed["people"]["words"])
    newest = verified.chain[-1]
    assert (lock.problem, verified.unused, verified.outdated) == ("", {}, "")
    assert (newest.number, newest.kit_id) == (len(lock.versions), lock.kit_id)
    assert "security-officer" in newest.content.people.find_person("ines").roles


def test_the_signed_closure_closes_its_task_on_another_machine(files, printed, tmp_path):
    kit_id = read_lock(files / "drengine.lock").kit_id
    copy = kit_copy_folder(tmp_path, kit_id) / "files"
    shutil.copytree(files / "closures", copy / "closures")
    (copy / "versions").mkdir()
    lines = (files / "drengine.lock").read_bytes().splitlines()
    for number, version in enumerate((line for line in lines if line.startswith(b"{")), start=1):
        (copy / "versions" / f"{number:06}.json").write_bytes(version)
    plan = {"summary": {"kit": {"id": kit_id}}}
    (change,) = read_changes(SimpleNamespace(home=tmp_path, get_document=lambda *_: plan))
    assert (change.task, change.note) == (printed["task"]["id"], CLOSING_NOTE)
    assert (change.status, change.by, change.flaw) == ("closed", "olga", "")


@pytest.mark.slow
def test_the_incident_s_folder_verifies_by_the_measure_of_its_time(files):
    check = verify_incident(files / "incident", files / "trust")
    assert check.problems == []
    assert [run.sealer for run in check.runs.values()] == ["olga", "olga"]
    for folder, run in check.runs.items():
        assert run.facts.measure == json.loads((folder / "facts.json").read_bytes())["measure"] >= 3
