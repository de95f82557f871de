"""The record says that people have restored the keys only if no run may have."""

from types import SimpleNamespace

import pytest

from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.report.what_happened import describe_restore_by_hand


def run(hsm, *steps):
    rows = [SimpleNamespace(action=action, sends=sends, status="") for action, sends in steps]
    return SimpleNamespace(inputs={"target_hsm": hsm}, steps=rows, verdict=Verdict.RECOVERED)


@pytest.mark.parametrize(
    ("cancelled", "is_by_hand"),
    [
        (run("prod", ("hsm.create", 1), ("hsm.restore", 0)), True),
        (run("prod", ("hsm.create", 1), ("hsm.restore", 1)), False),
        (run("other", ("hsm.create", 1), ("hsm.restore", 0)), False),
        (run("prod", ("hsm.recover_deleted", 1)), False),
    ],
    ids=["never restored", "its restore was sent", "another HSM", "an undelete"],
)
def test_keys_in_an_hsm_that_a_rebuild_left_empty_were_restored_by_hand(cancelled, is_by_hand):
    account = SimpleNamespace(recovery=run("prod", ("sql.key_access", 0)), cancelled=[cancelled])
    story = " ".join(describe_restore_by_hand(account))
    assert ("someone restored them outside drengine" in story) is is_by_hand
