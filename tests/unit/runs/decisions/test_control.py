"""Pausing and cancelling a run, without the command line."""

from types import SimpleNamespace

import pytest

from drengine.common.errors import InputError
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunStatus
from drengine.runs.decisions.control import cancel_run, pause_run
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.status.view import RunView, read_run

DANA = ActingPerson("dana")


def test_a_pause_is_recorded_with_its_operator_and_reason(home, gated_run):
    pause_run(home, gated_run.store, gated_run.chain.run, DANA, "lunch")
    record = gated_run.record_signals()
    assert (record.type, record.actor) == (R.RUN_PAUSED, "operator:dana")
    assert record.body["reason"] == "lunch"


def test_a_cancel_is_left_to_the_process_that_drives_the_run(home, gated_run):
    cancelled = cancel_run(home, gated_run.store, gated_run.chain.run, DANA, "false alarm")
    assert list(gated_run.store.peek_signals(gated_run.chain.run)) == [cancelled.sent.signal]
    assert not read_run(gated_run.store, gated_run.chain.run).root.status.is_over


@pytest.mark.parametrize("has_root_changed", [False, True])
def test_a_cancel_rolls_back_for_a_child_s_clean_up_only_if_that_undoes_nothing_else(
    has_root_changed,
):
    def state(*, has_changed, must_clean_up):
        steps = {"step": SimpleNamespace(may_have_changed=has_changed)}
        return SimpleNamespace(steps=steps, must_clean_up=must_clean_up, status=RunStatus.WAITING)

    view = RunView("r-1")
    view.states["r-1"] = state(has_changed=has_root_changed, must_clean_up=False)
    view.states["r-1/rebuild"] = state(has_changed=True, must_clean_up=True)
    assert view.cleans_up_if_cancelled != has_root_changed


def test_a_run_that_no_process_drives_is_cancelled_at_once_and_only_once(home, gated_run):
    run = gated_run.chain.run
    gated_run.store.release(gated_run.chain._lease)
    cancelled = cancel_run(home, gated_run.store, run, DANA, "false alarm")
    assert (cancelled.sent, cancelled.remaining_changes) == (None, [])
    assert read_run(gated_run.store, run).root.status is RunStatus.CANCELLED
    with pytest.raises(InputError, match="is cancelled"):
        cancel_run(home, gated_run.store, run, DANA, "again")
