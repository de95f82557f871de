"""Approvals, rejections and withdrawals, without the command line."""

from dataclasses import replace

import pytest

from drengine.common.errors import GuardError, InputError
from drengine.engine.state.records import RecordType as R
from drengine.host.home import Home
from drengine.runs.decisions.approve import (
    GateAnswer,
    check_answer,
    decide,
    decision_signal,
    withdraw,
)
from drengine.runs.decisions.question import read_question
from drengine.runs.decisions.submit import ActingPerson
from drengine.runs.status.view import read_run

APPROVAL = GateAnswer("approve", ActingPerson("ada", "security-officer"), "checked")


def question_of(gated_run):
    return read_question(Home(gated_run.store.home), gated_run.store, gated_run.chain.run, "agree")


def inbox(gated_run):
    return list(gated_run.store.peek_signals(gated_run.chain.run))


def test_the_engine_accepts_the_approval_that_is_submitted(home, gated_run):
    sent = decide(
        home, gated_run.store, question_of(gated_run), APPROVAL, gated_run.people[0].signer
    )
    assert (sent.ignored, inbox(gated_run)) == (None, [sent.signal])
    record = gated_run.record_signals()
    assert (record.type, record.actor) == (R.GATE_APPROVED, "approver:ada")


def test_an_approval_that_is_recorded_while_the_run_is_read_is_not_missed(
    home, gated_run, monkeypatch
):
    decide(home, gated_run.store, question_of(gated_run), APPROVAL, gated_run.people[0].signer)
    peek_signals = gated_run.store.peek_signals

    def peek_after_the_engine(run):
        monkeypatch.undo()
        gated_run.record_signals()
        return peek_signals(run)

    monkeypatch.setattr(gated_run.store, "peek_signals", peek_after_the_engine)
    view = read_run(gated_run.store, gated_run.chain.run)
    assert (view.root.steps["agree"].gate.approvers, view.inbox) == (("approver:ada",), [])


def test_checking_an_answer_submits_nothing(home, gated_run):
    assert (
        check_answer(home, gated_run.store, question_of(gated_run), APPROVAL, has_signer=True)
        is None
    )
    assert inbox(gated_run) == []


def test_a_run_with_a_register_refuses_an_unsigned_approval(home, gated_run):
    with pytest.raises(GuardError, match="only signed"):
        check_answer(home, gated_run.store, question_of(gated_run), APPROVAL, has_signer=False)
    with pytest.raises(GuardError, match="only signed"):
        decide(home, gated_run.store, question_of(gated_run), APPROVAL)
    assert inbox(gated_run) == []


def test_an_approval_with_the_key_of_another_person_is_not_submitted(home, gated_run):
    with pytest.raises(GuardError) as refused:
        decide(home, gated_run.store, question_of(gated_run), APPROVAL, gated_run.people[1].signer)
    assert "--as bruno" in refused.value.hint
    assert inbox(gated_run) == []


def test_an_answer_to_an_earlier_request_is_not_submitted(home, gated_run):
    shown = question_of(gated_run)
    gated_run.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "facts changed"})
    gated_run.ask()
    with pytest.raises(GuardError):
        decide(home, gated_run.store, shown, APPROVAL, gated_run.people[0].signer)
    assert inbox(gated_run) == []


def test_an_approval_can_be_withdrawn(home, gated_run):
    ada = gated_run.people[0]
    decide(home, gated_run.store, question_of(gated_run), APPROVAL, ada.signer)
    gated_run.record_signals()
    assert gated_run.gate.approvers == ("approver:ada",)
    withdraw(
        home,
        gated_run.store,
        question_of(gated_run),
        ActingPerson("ada"),
        "doubts",
        lambda: ada.signer,
    )
    record = gated_run.record_signals()
    assert (record.type, record.actor, gated_run.gate) == (R.GATE_VOIDED, "approver:ada", None)


def test_no_key_is_opened_to_withdraw_an_approval_that_was_never_given(home, gated_run):
    def open_signer():
        pytest.fail("asked for a passphrase")

    with pytest.raises(InputError, match="no approval to take back"):
        withdraw(
            home,
            gated_run.store,
            question_of(gated_run),
            ActingPerson("ada"),
            "doubts",
            open_signer,
        )


@pytest.mark.parametrize("is_recorded", [False, True])
@pytest.mark.parametrize(
    ("typed", "actor"),
    [(" ADA ", "approver:ada"), ("Ines", "approver:ines"), ("Bo", "approver:Bo")],
)
def test_an_unsigned_name_in_another_spelling_is_the_same_person(
    home, gated_run, is_recorded, typed, actor
):
    decide(home, gated_run.store, question_of(gated_run), APPROVAL, gated_run.people[0].signer)
    if is_recorded:
        gated_run.record_signals()
    question = question_of(gated_run)  # ines has started the run, and ada has approved
    unsigned = replace(
        question.state, first_record={**question.state.first_record, "approvers": ""}
    )
    question.view.states[question.run] = unsigned
    answer = replace(APPROVAL, person=ActingPerson(typed, "security-officer"))
    assert decision_signal(home, question, answer).actor == actor
