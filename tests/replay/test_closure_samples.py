"""A closure that an earlier version signed still counts. Never rewrite the sample."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from drengine.host.home import kit_copy_folder
from drengine.runs.history.task_closures import read_changes

SAMPLE = json.loads((Path(__file__).parent / "closures/signed.json").read_bytes())


@pytest.mark.parametrize(
    "own_tasks", [[SAMPLE["task"]], []], ids=["where it was signed", "elsewhere"]
)
def test_a_closure_without_a_status_closes_its_task(tmp_path, own_tasks):
    for name, text in SAMPLE["files"].items():
        file = kit_copy_folder(tmp_path, SAMPLE["kit"]) / "files" / name
        file.parent.mkdir(parents=True)
        file.write_bytes(text.encode())
    (tmp_path / "corrective.json").write_text(json.dumps({"actions": [], "tasks": own_tasks}))
    plan = {"summary": {"kit": {"id": SAMPLE["kit"]}}}
    store = SimpleNamespace(home=tmp_path, get_document=lambda *_: plan)
    (change,) = read_changes(store)
    assert (change.task, change.run) == ("MT-3f9a1c", "r-000000000001")
    assert (change.status, change.by, change.flaw) == ("closed", "olga", "")
