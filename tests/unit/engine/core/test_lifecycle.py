"""The lifecycles of a step and of a run allow what the engine records, and nothing unsafe."""

from copy import deepcopy
from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest

from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId
from drengine.engine.core.decide import _DECIDE_BY_STATUS
from drengine.engine.core.fold import RUN_CHANGES, preview
from drengine.engine.core.lifecycle import (
    RUN,
    STEP,
    STEP_RECORD,
    TRIGGERS,
    UNDO_TRANSITIONS,
    next_run_status,
    next_step_status,
    step_status_after_opening,
    transitions_of,
)
from drengine.engine.state.records import Draft, Head
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunState, RunStatus, StepState
from drengine.engine.state.run import StepStatus as S
from drengine.engine.state.run import UndoStatus as U
from drengine.runbook.types.runbook import RunClass

STEP_TABLE = {
    (R(row.trigger), S(row.source)): S(row.dest)
    for row in transitions_of(STEP)
    if row.trigger != R.RUN_OPENED
}
AFTER_OPENING = {
    status: step_status_after_opening(status)
    for status in S
    if step_status_after_opening(status) is not status
}


def test_a_fired_trigger_leads_where_the_printed_lifecycle_says():
    fired = {row: next_step_status(*row, step="x", seq=1) for row in STEP_TABLE}
    assert fired == STEP_TABLE


@pytest.mark.parametrize("machine", [STEP, RUN], ids=["step", "run"])
def test_a_machine_has_no_callback_that_could_act_before_a_record_is_durable(machine):
    callbacks = [*machine.prepare_event, *machine.finalize_event, *machine.on_final]
    callbacks += [*machine.before_state_change, *machine.after_state_change, *machine.on_exception]
    for state in machine.states.values():
        callbacks += [*state.on_enter, *state.on_exit]
    for transition in machine.get_transitions():
        callbacks += [*transition.prepare, *transition.before, *transition.after]
    assert callbacks == []


def test_a_record_leads_a_step_from_one_status_to_at_most_one_other():
    found = transitions_of(STEP)
    assert len(found) == len(STEP_TABLE) + len(AFTER_OPENING)
    assert not any(each.condition for each in found)


def test_every_status_can_be_reached_and_has_a_decision():
    reached = {S.PENDING, *STEP_TABLE.values()}
    assert reached == set(S)
    assert set(_DECIDE_BY_STATUS) == set(S)


def test_a_send_is_only_reached_through_an_intent_and_left_only_by_an_answer():
    into = {trigger for (trigger, _), dest in STEP_TABLE.items() if dest is S.SENDING}
    out = {trigger for (trigger, source) in STEP_TABLE if source is S.SENDING}
    assert into == {R.INTENT}
    assert out == {R.ANSWER_OPERATION, R.ANSWER_DONE, R.ANSWER_REFUSED, R.ANSWER_LOST}


def test_success_is_only_reached_by_a_verification_an_approval_or_a_delivery():
    into = {trigger for (trigger, _), dest in STEP_TABLE.items() if dest is S.SUCCEEDED}
    assert into == {R.STEP_SUCCEEDED, R.DELIVERY_ACCEPTED, R.STEP_ATTESTED}
    sources = {source for (trigger, source) in STEP_TABLE if trigger is R.STEP_SUCCEEDED}
    assert sources == {S.VERIFYING, S.AWAITING_APPROVAL}


def test_an_unknown_outcome_is_left_only_by_a_person_a_new_generation_or_a_manual_task():
    out = {trigger for (trigger, source) in STEP_TABLE if source is S.UNKNOWN}
    by_people = {R.OUTCOME_FOUND, R.OUTCOME_ABSENT, R.STEP_MARKED, R.STEP_ATTESTED}
    assert out == {*by_people, R.GENERATION_ENDED, R.STEP_SKIPPED}


def test_a_group_cannot_end_while_one_of_its_steps_is_sending():
    assert (R.GENERATION_ENDED, S.SENDING) not in STEP_TABLE


def test_an_opening_never_moves_a_step_that_may_have_sent():
    assert set(AFTER_OPENING) == {S.CHECKING, S.CLEARED}
    assert set(AFTER_OPENING.values()) == {S.PROBING}


@pytest.mark.parametrize("trigger", sorted(TRIGGERS))
def test_a_record_that_fits_no_row_is_refused_with_its_number(trigger):
    closed = [status for status in S if (trigger, status) not in STEP_TABLE]
    for status in closed:
        with pytest.raises(JournalDamaged, match="record 7"):
            next_step_status(trigger, status, step="x", seq=7)


# A record that fits no row would end the run permanently: every record that a performer
# may write must therefore have a row in every status in which `decide` commands it.
MAY_RECORD = {
    (S.PROBING, "probe"): {
        R.PROBE_ABSENT,
        R.PROBE_PRESENT,
        R.PROBE_IN_PROGRESS,
        R.PROBE_BUSY,
        R.PROBE_UNDECIDABLE,
        R.GENERATION_ENDED,
        R.STEP_FAILED,
    },
    (S.PROBING, "check"): {R.GUARDS_HELD, R.GUARDS_REFUSED, R.STEP_FAILED},
    (S.CHECKING, "check"): {R.GUARDS_HELD, R.GUARDS_REFUSED, R.STEP_FAILED},
    (S.CLEARED, "send"): {R.INTENT, R.STEP_HELD, R.STEP_FAILED},
    (S.CLEARED, "observe"): {R.ANSWER_DONE, R.STEP_FAILED},
    (S.SENDING, "answer"): {
        R.ANSWER_OPERATION,
        R.ANSWER_DONE,
        R.ANSWER_REFUSED,
        R.ANSWER_LOST,
    },
    (S.IN_DOUBT, "probe"): {
        R.PROBE_ABSENT,
        R.PROBE_PRESENT,
        R.PROBE_IN_PROGRESS,
        R.PROBE_BUSY,
        R.OUTCOME_UNKNOWN,
        R.GENERATION_ENDED,
        R.DOUBT_CLEARED,
    },
    (S.RUNNING, "poll"): {
        R.OPERATION_POLLED,
        R.OPERATION_SUCCEEDED,
        R.OPERATION_FAILED,
        R.OPERATION_LOST,
        R.STEP_FAILED,
    },
    (S.VERIFYING, "verify"): {
        R.VERIFY_MISSED,
        R.PART_DONE,
        R.STEP_SUCCEEDED,
        R.STEP_FAILED,
    },
    (S.PENDING, "request gate"): {R.GATE_REQUESTED, R.STEP_FAILED},
    (S.FAILED, "request gate"): {R.GATE_REQUESTED, R.STEP_FAILED},
    (S.REFUSED, "request gate"): {R.GATE_REQUESTED, R.STEP_FAILED},
}


@pytest.mark.parametrize(("status", "performer"), sorted(MAY_RECORD))
def test_whatever_a_performer_may_record_has_a_row(status, performer):
    missing = {kind for kind in MAY_RECORD[status, performer] if (kind, status) not in STEP_TABLE}
    assert missing == set()


UNDO_MAY_RECORD = {
    "undo": ({U.NONE, U.REFUSED, U.CHECKING}, {R.UNDO_KEPT, R.UNDO_REFUSED, R.UNDO_INTENT}),
    "answer": ({U.SENDING}, {R.UNDO_ANSWERED, R.UNDO_REFUSED}),
    "poll": ({U.RUNNING}, {R.UNDO_POLLED, R.UNDO_REFUSED}),
    "look": ({U.SENDING, U.CHECKING}, {R.UNDO_POLLED, R.UNDO_DONE, R.UNDO_REFUSED}),
}


@pytest.mark.parametrize("performer", sorted(UNDO_MAY_RECORD))
def test_whatever_a_rollback_may_record_has_a_row(performer):
    statuses, kinds = UNDO_MAY_RECORD[performer]
    missing = {(k, s) for k in kinds for s in statuses if s not in UNDO_TRANSITIONS[k][0]}
    assert missing == set()


def run_in(status: RunStatus, **flags: bool) -> RunState:
    steps = {"a": StepState("a")}
    state = RunState(RunId("r"), RunClass.DRILL, {}, Head(0, ""), status, steps)
    return replace(state, **flags)


def after(state: RunState, kind: R) -> RunStatus:
    return preview(state, Draft(kind, "engine", {"step": "a", "attempt": 1}, 5, 5)).status


@pytest.mark.parametrize(
    ("status", "flags", "kind", "expected"),
    [
        ("stopped", {}, R.RUN_OPENED, "running"),
        ("stopped", {"paused": True}, R.RUN_OPENED, "paused"),
        ("stopped", {"rolling_back": True}, R.RUN_OPENED, "rolling back"),
        ("stopped", {"paused": True, "rolling_back": True}, R.RUN_OPENED, "paused"),
        ("finished", {}, R.RUN_OPENED, "finished"),
        ("cancelled", {"paused": True}, R.RUN_OPENED, "cancelled"),
        ("paused", {"paused": True}, R.RUN_CONTINUED, "running"),
        ("paused", {"paused": True, "rolling_back": True}, R.RUN_CONTINUED, "rolling back"),
        ("waiting", {}, R.STEP_BEGUN, "running"),
        ("paused", {"paused": True}, R.STEP_BEGUN, "paused"),
    ],
)
def test_a_pause_a_rollback_and_an_end_outlast_later_records(status, flags, kind, expected):
    assert after(run_in(RunStatus(status), **flags), kind) == expected


@pytest.mark.parametrize("trigger", list(RUN.events))
def test_the_fold_moves_a_run_exactly_as_its_machine_does_when_triggered(trigger):
    machine = deepcopy(RUN)
    machine.ignore_invalid_triggers = True
    kind = R.STEP_BEGUN if trigger == STEP_RECORD else R(trigger)
    for status, paused, rolling_back in product(RunStatus, (False, True), (False, True)):
        model = SimpleNamespace(paused=paused, rolling_back=rolling_back)
        machine.add_model(model, initial=str(status))
        model.trigger(trigger)
        machine.remove_model(model)
        state = run_in(status, paused=paused, rolling_back=rolling_back)
        assert after(state, kind) == next_run_status(trigger, state) == model.state


def test_only_the_records_of_the_machine_change_the_status_of_a_run():
    assert set(RUN_CHANGES) - set(RUN.events) == {R.NOTE, R.RUN_HANDED_OVER, R.RUN_IMPORTED}
