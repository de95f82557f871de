"""Whoever ends a run that leaves an HSM is told how a new run can use it."""

import re

import pytest

from drengine.engine.state.records import RecordType as R
from drengine.recover.planner.find_documents import RecoveryDocuments
from drengine.runs.history.recoveries import list_runs

RUN = "r-0123456789ab"
INPUTS = {
    "target_hsm": "contoso-hsm2",
    "source_hsm": "contoso-hsm",
    "incident_at": "2026-11-18T11:00:00Z",
}


def sent(step):
    """Return the records of a step whose request has left."""
    begun = (R.STEP_BEGUN, {"attempt": 1}), (R.PROBE_ABSENT, {}), (R.GUARDS_HELD, {})
    return [(kind, {"step": step, **body}) for kind, body in (*begun, (R.INTENT, {"action": "a"}))]


@pytest.mark.parametrize(
    ("steps", "inputs", "offer"),
    [
        (("create-hsm",), {}, "contoso-hsm2"),
        ((), {}, ""),
        (("create-hsm", "restore"), {}, "contoso-hsm2, without a second ceremony or restore"),
        (("create-hsm",), {"source_hsm": "contoso-hsm2"}, "contoso-hsm2"),
    ],
    ids=["an HSM", "nothing", "one with keys", "one under the old name"],
)
def test_a_cancel_says_what_recover_will_do_next(command, story, steps, inputs, offer):
    given = {**INPUTS, **inputs}
    story(inputs=given).plans().tell(*(record for step in steps for record in sent(step)))

    cancelled = command("cancel", RUN, "--reason", "so", "--yes")

    assert re.findall(r"offers to continue on (.*)\.", cancelled.out) == ([offer] if offer else [])
    recover = f"Next: drengine recover --hsm {given['source_hsm']} --class drill"
    assert (recover in cancelled.out) is bool(offer)
    assert (recover in command("status", RUN).out) is bool(offer)


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_recover_knows_what_became_of_a_run_that_another_host_had(story, is_cancelled):
    told = story(inputs=INPUTS).plans()
    told.tell((R.RUN_CANCELLED, {"reason": "x"})) if is_cancelled else told.asks()
    lease = told.store.acquire(told.run, "an import")
    told.store.set_status(lease, "imported", None)
    told.store.release(lease)
    found = RecoveryDocuments("contoso-hsm")
    found.add_runs(told.store)
    (known,) = found.attempts
    assert (known.run, known.is_cancelled, known.is_over) == (told.run, is_cancelled, is_cancelled)


def test_a_cancel_whose_clean_up_was_a_rollback_is_a_cancel_for_recover(story):
    told = story(inputs=INPUTS).plans()
    told.tell((R.RUN_ROLLBACK, {"reason": "x"}), (R.RUN_ROLLED_BACK, {}))
    found = RecoveryDocuments("contoso-hsm")
    found.add_runs(told.store)
    assert [(run.run, run.is_cancelled) for run in found.attempts] == [(told.run, True)]


@pytest.mark.parametrize(
    ("runbook", "action", "is_recovery"),
    [("mhsm-full-recovery", "hsm.restore_check", False), ("ours", "hsm.restore", True)],
)
def test_recover_knows_an_earlier_run_by_its_steps_and_not_by_its_runbooks_name(
    story, runbook, action, is_recovery
):
    told = story(inputs=INPUTS, runbook={"name": runbook}, actions={"restore": action}).asks()
    found = RecoveryDocuments("contoso-hsm")
    found.add_runs(told.store)
    assert [known.run for known in found.attempts] == ([told.run] if is_recovery else [])
    assert list_runs(told.store) == []  # without a proof of keys, it is no incident
