"""Submit decisions that were signed on another machine, or with a passkey on a page."""

from dataclasses import dataclass
from typing import Any

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import JournalError
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.records import Signal
from drengine.engine.trust.approval import DELIVER, NOTE, ApprovalStatement
from drengine.engine.trust.dsse import Envelope
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter
from drengine.host.store import find_run
from drengine.runs.approvers import current_approvers
from drengine.runs.decisions.note import refuse_if_sealed, wait_until_recorded
from drengine.runs.decisions.submit import ignored_signal_error, new_signal, why_ignored
from drengine.runs.status.view import read_run


@dataclass(frozen=True, slots=True)
class ImportedDecision:
    """The result of submitting a signed decision.

    Attributes:
        why: why the run will not accept it; empty if it will, or if it is a repeat.
        is_repeated: it was submitted before, and changes nothing.
    """

    run: RunId
    why: str
    is_repeated: bool


def submit_signed(
    home: Home,
    store: JournalStore,
    envelope: Envelope,
    signed: ApprovalStatement,
    reporter: Reporter = SILENT,
    unsigned: JsonObject | None = None,
) -> ImportedDecision:
    """Submit a signed decision, even one that will not count: the journal records every attempt.

    The result's `why` says whether the run will accept it.

    Parameters:
        unsigned: what is recorded but not signed, such as the machine that served the page.

    Raises:
        InputError: the run does not exist or is over; for a note: the run's evidence is sealed.
    """
    run = find_run(store, signed.asked.run)
    body: dict[str, Any] = {
        **(unsigned or {}),
        "step": signed.asked.step,
        "reason": signed.reason,
        "role": signed.role,
        "envelope": envelope.to_json(),
    }
    if signed.decision == DELIVER:
        body |= {"kind": signed.asked.facts["kind"], **signed.asked.facts["file"]}
    elif signed.decision == NOTE:
        refuse_if_sealed(store, run)
        body = {**signed.asked.facts, **body}
    else:
        body |= {"request_seq": signed.asked.seq, "digest": signed.asked.digest}
    if signed.break_glass:
        body["break_glass"] = True
    actor = _signer_actor(store, run, envelope.signatures[0].keyid, signed)
    signal = new_signal(home, run, signed.decision, actor, body, signed.nonce)
    return _put_in_inbox(home, store, signal, reporter)


def _put_in_inbox(
    home: Home, store: JournalStore, signal: Signal, reporter: Reporter
) -> ImportedDecision:
    """Put a signal into the inbox even if the run will ignore it, so that it is recorded.

    Raises:
        DrError: the run would ignore it and is over or rolling back; nothing was submitted.
    """
    view = read_run(store, signal.run, home.clock())
    ignored = why_ignored(home, store, view, signal)
    if ignored and (view.states[signal.run].status.is_over or view.rolls_back):
        raise ignored_signal_error(signal, ignored)
    in_inbox = {earlier.id for earlier in view.inbox}
    is_repeated = signal.id in in_inbox or signal.id in view.states[signal.run].signals
    store.put_signal(signal)
    if signal.kind == NOTE:  # a note is recorded without a resume
        wait_until_recorded(home, store, signal, reporter)
    why = "" if is_repeated or ignored is None else ignored.why
    return ImportedDecision(signal.run, why, is_repeated)


def _signer_actor(store: JournalStore, run: RunId, keyid: str, signed: ApprovalStatement) -> str:
    """Return the journal's name for the owner of a key, from the run's trust folder.

    For an unknown key, this is the name in the statement; the engine refuses such a decision.
    """
    try:
        register = current_approvers(store, run)
    except JournalError:
        return f"approver:{signed.by}"
    person_and_key = register.owner_of(keyid)
    return person_and_key[0].actor if person_and_key else f"approver:{signed.by}"
