"""A closure that an earlier version signed still counts. Never rewrite the sample."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from drengine.app.home import kit_copy_folder
from drengine.app.status.closures import valid_changes

SAMPLE = json.loads((Path(__file__).parent / "closures/signed.json").read_bytes())


@pytest.mark.parametrize(
    ("task", "status"), [("MT-3f9a1c", "closed"), ("MT-000000", "in progress")]
)
def test_a_signed_closure_closes_its_own_task_and_no_other(tmp_path, task, status):
    for name, text in SAMPLE["files"].items():
        file = kit_copy_folder(tmp_path, SAMPLE["kit"]) / "files" / name
        file.parent.mkdir(parents=True)
        file.write_bytes(text.encode())
    plan = {"summary": {"kit": {"id": SAMPLE["kit"]}}}
    store = SimpleNamespace(home=tmp_path, get_document=lambda *_: plan)
    (row,) = valid_changes(store, [{**SAMPLE["task"], "id": task}])
    assert row["status"] == status
