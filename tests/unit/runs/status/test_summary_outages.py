"""Whoever looks at a run sees what it waits for, since when and until when."""

import pytest
from support.two_step_run import RUN, TwoStepRun

from drengine.cli.screen import render
from drengine.common.errors import AzureError, StoreFailed
from drengine.engine.state.records import RecordType as R
from drengine.runs.status.summary import view_json
from drengine.runs.status.view import RunView, read_run


@pytest.fixture
def view() -> RunView:
    """A run that does not reach the cloud, in the middle of its wait."""
    gone = AzureError("reading the HSM: connection refused", transient=True)
    small = TwoStepRun(unreadable=gone, dies_at=(R.STEP_FAILED, 7))
    with pytest.raises(StoreFailed):
        small.drive()
    found = read_run(small.store, RUN)
    found.owner = "somebody"
    return found


def test_status_says_what_is_tried_again_since_when_and_until_when(view):
    began_ms = view.root.created_ms
    told = view_json(view, began_ms + 60_000)["runs"][0]["steps"][0]["tried_again"]
    assert told == {
        "for": "reading the HSM: connection refused",
        "since_ms": began_ms,
        "until_ms": began_ms + 20 * 60_000,
    }


def test_the_board_shows_a_wait_and_no_failure(view):
    lines = "\n".join(render(view, view.root.created_ms + 60_000, 240))
    assert "tried again" in lines
    assert "19 min" in lines
    assert "✗" not in lines
