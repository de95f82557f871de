"""Approve or reject the request of a gate, and withdraw an approval.

`decide` is the main path. A command first calls `check_answer`, so that a person is not asked
to confirm an answer, or to type a passphrase, if the run would not accept it.

A decision is bound to the request that was shown, so it can't approve anything that has changed
since. A run that was started with a register of approvers accepts only signed decisions. The
docstring of this package lists where a decision is checked.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from drengine.app.decisions.question import Question
from drengine.app.decisions.sign import VALID_MS, require_signer, signed_decision
from drengine.app.decisions.submit import (
    Person,
    Sent,
    new_signal,
    refusal,
    require_accepted,
    submit,
    why_ignored,
)
from drengine.app.home import Home
from drengine.app.status.planned import runbook_of
from drengine.engine.core.signals import Reason
from drengine.errors import InputError
from drengine.journal.store import JournalStore
from drengine.model.records import Signal
from drengine.shell import command
from drengine.trust.signatures import Signer


@dataclass(frozen=True, slots=True)
class Answer:
    """What an approver decides.

    Attributes:
        kind: `approve` or `reject`.
        break_glass: in an emergency, this one approval is to be enough.
    """

    kind: str
    person: Person
    reason: str = ""
    break_glass: bool = False


def decide(
    home: Home,
    store: JournalStore,
    question: Question,
    answer: Answer,
    signer: Signer | None = None,
    valid_ms: int = VALID_MS,
) -> Sent:
    """Sign an approval or rejection, check it against the current state, and submit it.

    Parameters:
        question: the request as the person saw it.
        signer: None for an unsigned decision.

    Raises:
        InputError: the step is not waiting for a decision.
        GuardError: the person may not decide this, the request has changed, or the signature
            would not be accepted.
    """
    # 1. Bind the answer to the record number and digest of the request that was shown.
    signal = decision_signal(home, question, answer)

    # 2. Sign it. The statement covers the request's facts, the role, the reason and an expiry.
    require_signer(question.state, has_signer=signer is not None)
    if signer is not None:
        signal = signed_decision(signal, question.asked(), signer, valid_ms)

    # 3. Read the run again, apply the engine's checks, and put the signal into the run's inbox.
    # The process that drives the run checks it once more, and records it.
    return submit(home, store, signal)


def check_answer(
    home: Home, store: JournalStore, question: Question, answer: Answer, *, has_signer: bool
) -> Sent | None:
    """Check an answer before the approver confirms it or types a passphrase.

    Returns:
        None if it can be submitted; the final result if it would change nothing.

    Raises:
        InputError: the step is not waiting for a decision.
        GuardError: the person may not decide this, or must sign.
    """
    signal = decision_signal(home, question, answer)
    ignored = why_ignored(home, store, question.view, signal)
    if ignored is None:
        require_signer(question.state, has_signer=has_signer)
        return None
    if ignored.reason is Reason.NO_CHANGE:
        return Sent(signal, question.view, ignored)
    raise refusal(signal, ignored)


def decision_signal(home: Home, question: Question, answer: Answer) -> Signal:
    """Return the unsigned signal for an answer.

    Raises:
        InputError: the run has no such step.
    """
    gate = question.gate
    body: dict[str, Any] = {
        "step": question.step,
        "request_seq": gate.seq if gate else -1,
        "digest": gate.digest if gate else "",
        "reason": answer.reason,
        "role": answer.person.role,
    }
    if answer.break_glass:
        body["break_glass"] = True
    return new_signal(home, question.run, answer.kind, answer.person.actor("approver"), body)


def withdraw(
    home: Home,
    store: JournalStore,
    question: Question,
    by: Person,
    reason: str,
    open_signer: Callable[[], Signer | None],
) -> Sent:
    """Withdraw a person's approval, if the run has not used it yet.

    Parameters:
        open_signer: may ask for a passphrase, so it is called only after the other checks.

    Raises:
        InputError: there is no such approval, or this version can't tell whether it was used.
        GuardError: the withdrawal is not allowed, or must be signed.
    """
    view, run = question.view, question.run
    if runbook_of(store, question.state) is None:
        raise InputError(
            f"withdrawing an approval of {run}: this version cannot read the run's plan, so"
            " it is not known whether the approval was already used; nothing was sent",
            hint=command("drengine pause {}   # then the run sends nothing new", view.root_run),
        )
    body = {"step": question.step, "reason": reason, "role": ""}
    signal = new_signal(home, run, "withdraw", by.actor("approver"), body)
    require_accepted(home, store, view, signal)
    signer = open_signer()
    require_signer(question.state, has_signer=signer is not None)
    if signer is not None:
        signal = signed_decision(signal, question.asked(), signer, VALID_MS)
    return submit(home, store, signal)
