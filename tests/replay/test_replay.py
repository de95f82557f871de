"""Journals of every released version are read, verified and decided upon as they were then.

A folder per version holds the journals of one lab drill (`drengine drill`), its plan, and the
heads of its chains. `damaged/` holds a journal with one changed record: it must be refused.
A release adds its folder; none is ever changed or removed.
"""

import gzip
import json
from pathlib import Path

import pytest
from support.journal_chains import verify_lines

from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId
from drengine.engine.core.decide import DriverSession, decide
from drengine.engine.core.fold import apply, fold, initial_state
from drengine.engine.journal import codec
from drengine.engine.journal.archive import split_lines
from drengine.engine.journal.verify import verify_folder
from drengine.engine.state.records import Head
from drengine.engine.state.run import RunStatus
from drengine.runbook.loading.loader import load_planned
from drengine.runbook.planning.plan_file import read_plan

pytestmark = pytest.mark.expensive

HERE = Path(__file__).parent
VERSIONS = sorted(path.name for path in HERE.iterdir() if (path / "heads.json").exists())
SPECS = {name: action.spec for name, action in REGISTRY.actions.items()}


def _unpacked(version: str, to: Path) -> Path:
    for packed in (HERE / version).glob("*.jsonl.gz"):
        (to / packed.name.removesuffix(".gz")).write_bytes(gzip.decompress(packed.read_bytes()))
    return to


def _heads(version: str) -> dict[RunId, Head]:
    doc = json.loads((HERE / version / "heads.json").read_text())
    return {RunId(run): Head(head["seq"], head["sha256"]) for run, head in doc.items()}


def test_there_is_a_journal_of_a_released_version():
    assert "0.1.0" in VERSIONS


@pytest.mark.parametrize("version", VERSIONS)
def test_it_verifies_to_the_heads_it_had(tmp_path, version):
    folder = _unpacked(version, tmp_path)
    assert verify_folder(folder) == []
    heads = {}
    for file in folder.iterdir():
        with file.open("rb") as stream:
            state = fold(codec.records_of(split_lines(stream)))
        heads[state.run] = state.head
    assert heads == _heads(version)


@pytest.mark.parametrize("version", VERSIONS)
def test_every_chain_folds_to_a_finished_run(tmp_path, version):
    for file in _unpacked(version, tmp_path).iterdir():
        with file.open("rb") as stream:
            state = fold(codec.records_of(split_lines(stream)))
        assert state.status is RunStatus.FINISHED, file.name
        assert all(step.status.is_done for step in state.steps.values()), file.name


@pytest.mark.parametrize("version", VERSIONS)
def test_a_decision_can_be_made_at_every_record_and_none_at_the_end(tmp_path, version):
    plan = read_plan(gzip.decompress((HERE / version / "plan.json.gz").read_bytes()))
    for file in _unpacked(version, tmp_path).iterdir():
        with file.open("rb") as stream:
            records = list(codec.records_of(split_lines(stream)))
        state = initial_state(records[0])
        part = plan.part(state.first_record["path"])
        runbook = load_planned(part.runbook_text, part.derived, CATALOGUE)
        for record in records[1:]:
            if not state.status.is_over:
                decision = decide(runbook, part, SPECS, state, DriverSession(), record.at_ms)
                assert decision.commands or decision.stop_reason or decision.wake_at_ms is not None
            state = apply(state, record)
        at_the_end = decide(runbook, part, SPECS, state, DriverSession(), records[-1].at_ms)
        assert at_the_end.commands == ()


def test_a_damaged_journal_is_refused_at_its_record(tmp_path):
    record = int((HERE / "damaged" / "record").read_text())
    (file,) = _unpacked("damaged", tmp_path).iterdir()
    with file.open("rb") as stream, pytest.raises(JournalDamaged, match=f"record {record}: prev"):
        verify_lines(split_lines(stream))
    assert verify_folder(tmp_path) != []
