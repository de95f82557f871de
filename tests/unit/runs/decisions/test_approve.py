"""Approvals, rejections and withdrawals, without the command line."""

from __future__ import annotations

import pytest

from drengine.common.errors import GuardError, InputError
from drengine.engine.state.records import RecordType as R
from drengine.host.home import Home
from drengine.runs.decisions.approve import GateAnswer, check_answer, decide, withdraw
from drengine.runs.decisions.question import read_question
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.status.view import read_run

APPROVAL = GateAnswer("approve", ActingPerson("ada", "security-officer"), "checked")


def question_of(place):
    return read_question(Home(place.store.home), place.store, place.chain.run, "agree")


def inbox(place):
    return list(place.store.peek_signals(place.chain.run))


def test_the_engine_accepts_the_approval_that_is_submitted(home, place):
    sent = decide(home, place.store, question_of(place), APPROVAL, place.people[0].signer)
    assert (sent.ignored, inbox(place)) == (None, [sent.signal])
    record = place.record_signals()
    assert (record.type, record.actor) == (R.GATE_APPROVED, "approver:ada")


def test_an_approval_that_is_recorded_while_the_run_is_read_is_not_missed(home, place, monkeypatch):
    decide(home, place.store, question_of(place), APPROVAL, place.people[0].signer)
    peek_signals = place.store.peek_signals

    def peek_after_the_engine(run):
        monkeypatch.undo()
        place.record_signals()
        return peek_signals(run)

    monkeypatch.setattr(place.store, "peek_signals", peek_after_the_engine)
    view = read_run(place.store, place.chain.run)
    assert (view.root.steps["agree"].gate.approvers, view.inbox) == (("approver:ada",), [])


def test_checking_an_answer_submits_nothing(home, place):
    assert check_answer(home, place.store, question_of(place), APPROVAL, has_signer=True) is None
    assert inbox(place) == []


def test_a_run_with_a_register_refuses_an_unsigned_approval(home, place):
    with pytest.raises(GuardError, match="only signed"):
        check_answer(home, place.store, question_of(place), APPROVAL, has_signer=False)
    with pytest.raises(GuardError, match="only signed"):
        decide(home, place.store, question_of(place), APPROVAL)
    assert inbox(place) == []


def test_an_approval_with_the_key_of_another_person_is_not_submitted(home, place):
    with pytest.raises(GuardError) as refused:
        decide(home, place.store, question_of(place), APPROVAL, place.people[1].signer)
    assert "--as bruno" in refused.value.hint
    assert inbox(place) == []


def test_an_answer_to_an_earlier_request_is_not_submitted(home, place):
    shown = question_of(place)
    place.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "facts changed"})
    place.ask()
    with pytest.raises(GuardError):
        decide(home, place.store, shown, APPROVAL, place.people[0].signer)
    assert inbox(place) == []


def test_an_approval_can_be_withdrawn(home, place):
    ada = place.people[0]
    decide(home, place.store, question_of(place), APPROVAL, ada.signer)
    place.record_signals()
    assert place.gate.approvers == ("approver:ada",)
    withdraw(
        home, place.store, question_of(place), ActingPerson("ada"), "doubts", lambda: ada.signer
    )
    record = place.record_signals()
    assert (record.type, record.actor, place.gate) == (R.GATE_VOIDED, "approver:ada", None)


def test_no_key_is_opened_to_withdraw_an_approval_that_was_never_given(home, place):
    def open_signer():
        pytest.fail("asked for a passphrase")

    with pytest.raises(InputError, match="no approval to take back"):
        withdraw(home, place.store, question_of(place), ActingPerson("ada"), "doubts", open_signer)
