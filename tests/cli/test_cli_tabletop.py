"""A tabletop that an earlier version drove in earnest."""

import pytest

from drengine.engine.state.records import RecordType as R


@pytest.fixture
def began(story):
    """A tabletop whose create was sent, as a released version did."""
    first = story(run_class="tabletop").plans(run_class="tabletop")
    digest = first.store.get_document(first.run, "plan")["digest"]
    told = story(f"r-{digest[:12]}", run_class="tabletop").plans(run_class="tabletop")
    return told.tell(
        (R.STEP_BEGUN, {"step": "create-hsm", "attempt": 1, "generation": 0}),
        (R.PROBE_ABSENT, {"step": "create-hsm", "why": "not there"}),
        (R.GUARDS_HELD, {"step": "create-hsm", "findings": []}),
        (R.INTENT, {"step": "create-hsm", "action": "hsm.create", "attempt": 1}),
        (R.ANSWER_DONE, {"step": "create-hsm", "outputs": {}}),
    )


def test_a_tabletop_that_really_created_an_hsm_is_not_resumed(began, command):
    ended = command("resume", began.run)
    assert ended.code == 8
    assert "Create the new HSM: contoso-hsm2): it may have been done" in ended.err
    assert f"drengine cancel {began.run} --reason TEXT" in ended.err
