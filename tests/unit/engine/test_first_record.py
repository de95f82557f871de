"""A record 0 without `actions` gets them when it is read, and stays as it was stored."""

import pytest
from support.memory_store import MemoryStore

from drengine.common.canonical_json import digest, sha256_hex
from drengine.common.ids import RunId
from drengine.engine.run_state import read_history, read_state
from drengine.engine.state.records import Draft
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.approval import asked_to_note
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import RunClass

RUNBOOK = """
apiVersion: drengine/v1
kind: Runbook
name: ours
title: Ours
steps:
  - {id: recover, title: Undelete, action: hsm.recover_deleted}
  - {id: prove, title: Prove, action: proof.keys}
"""
CLOUD = CloudIdentity("AzureCloud", "t", "s", "p", lab=True)


def stored_run(run: str, runbook: str, *, has_plan: bool, **members):
    store = MemoryStore()
    body = {"class": "incident", "plan": run, "cloud": CLOUD.to_json(), "path": [], **members}
    body |= {"runbook": {"name": runbook}, "steps": ["recover", "prove"]}
    store.create(RunId(run), "", "incident", Draft(R.RUN_CREATED, "engine", body, 0, 0))
    if has_plan:
        part = PlanPart(runbook, RUNBOOK, sha256_hex(RUNBOOK.encode()), {})
        plan = Plan(RunClass.INCIDENT, "2026-11-18T12:00:00.000Z", "0", CLOUD, part, {})
        store.put_document(RunId(run), "plan", plan.to_json())
    return store, body


@pytest.mark.parametrize(
    ("run", "runbook", "has_plan", "members", "expected"),
    [
        (
            "r-00000000000a",
            "ours",
            True,
            {},
            {"recover": "hsm.recover_deleted", "prove": "proof.keys"},
        ),
        ("r-00000000000b", "mhsm-recover-deleted", False, {}, {"recover": "hsm.recover_deleted"}),
        ("r-00000000000c", "ours", False, {}, {}),
        ("r-00000000000d", "ours", True, {"actions": {"prove": "own"}}, {"prove": "own"}),
    ],
    ids=["from its plan", "from shipped names", "unknown", "recorded"],
)
def test_every_reader_gets_the_same_actions(run, runbook, has_plan, members, expected):
    store, _ = stored_run(run, runbook, has_plan=has_plan, **members)
    ((replayed, _),) = read_history(store, run)
    read = store.first_record(run), read_state(store, run).first_record, replayed.first_record
    assert [first_record["actions"] for first_record in read] == [expected] * 3


def test_a_note_is_signed_for_the_stored_record():
    run = RunId("r-00000000000e")
    store, body = stored_run(run, "ours", has_plan=True)
    assert store.first_record(run)["actions"]
    assert asked_to_note(store.record(run, 0), "Back", {}).digest == digest(body)
