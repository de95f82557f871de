"""Work out from a run's journal what it needs from people, and sign that as its call."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from drengine.app.approvers import current_approvers
from drengine.app.decisions.offline import request_document
from drengine.app.decisions.question import Question
from drengine.app.decisions.request import exchange_certificate
from drengine.app.kit.kit import Kit
from drengine.app.kit.messages import newest_call, open_calls, queue_call
from drengine.app.kit.run_link import CALL_FILE, exchange_folder
from drengine.app.status.next_commands import ANSWERS
from drengine.app.status.view import RunView, read_run
from drengine.app.status.waits import ceremonies_of, waits_of
from drengine.files import replace_file
from drengine.journal.store import JournalStore
from drengine.kit.call import Call, CeremonyCall, GateCall
from drengine.kit.people import custodians
from drengine.kit.version import People
from drengine.model.ids import RunId
from drengine.model.plan import Plan
from drengine.text import one_line
from drengine.trust.signatures import Signer


def call_of(kit: Kit, store: JournalStore, plan: Plan, view: RunView) -> Call:
    """Return the approvals and ceremonies that a root run and its child runs now wait for."""
    title = str(plan.summary.get("title", plan.root.runbook_name))
    gates, ceremonies = (
        tuple(_gate_calls(kit, store, view)),
        tuple(_ceremony_calls(store, plan, view)),
    )
    return Call(view.root_run, str(plan.run_class), title, gates, ceremonies)


def announce(kit: Kit, call: Call, signer: Signer) -> None:
    """Sign a run's requests, queue them for the kit, and write them to the exchange folder.

    Nothing is written if neither this call nor the previous one asks for anything.
    """
    previous = newest_call(kit, call.run)
    if not (call.is_open or (previous and previous.is_open)):
        return
    # An open call is signed again by each process, which also repairs a deleted or damaged one.
    write_call_file(kit, call.run, queue_call(kit, call, signer))


def write_call_file(kit: Kit, run: str, data: bytes) -> None:
    """Write a root run's signed requests to its exchange folder, for offline transfer."""
    file = exchange_folder(kit.home.folder, RunId(run)) / CALL_FILE
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(file, data, "the request to carry")


def close_ended_calls(kit: Kit, store: JournalStore, signer: Signer) -> None:
    """Withdraw the open requests of this machine's runs that have ended.

    `drengine cancel` can't do this itself, because it opens no key.
    """
    for call in open_calls(kit):
        run = RunId(call.run)
        if store.exists(run) and read_run(store, run).root.status.is_over:
            announce(kit, Call(call.run, call.run_class, call.title), signer)


def contacts_for(people: People, call: Call, is_news: Callable[[str], bool]) -> list[str]:
    """Return a line with the contact of each person who is asked to approve or to attend.

    The people who gave no contact share the last line.

    Parameters:
        is_news: `Reporter.is_news`, so that each person is named only once.
    """
    custodian_names = sorted(custodian.name for custodian in custodians(people).values())
    names = [name for gate in call.gates for name in gate.people]
    if call.ceremonies:
        names += custodian_names
    lines = []
    without_contact = []
    for name in dict.fromkeys(names):
        who = f"{name} (custodian)" if name in custodian_names else name
        contact = people.contacts.get(name)
        if not is_news(f"the contact of {name}: {contact}"):
            continue
        if contact:
            lines.append(one_line(f"To reach {who}: {contact}"))
        else:
            without_contact.append(who)
    if without_contact:
        lines.append(one_line(f"{', '.join(without_contact)} gave no contact when joining."))
    return lines


def _gate_calls(kit: Kit, store: JournalStore, view: RunView) -> Iterator[GateCall]:
    """Yield a request for each gate that lacks approvals, with the people who can give them."""
    kit_people = kit.content.people
    now_ms = kit.home.clock().now_ms()
    # A run that doesn't follow the kit has its own list of people, but the kit can revoke keys.
    people = []
    for person in current_approvers(store, view.root_run).people:
        valid_keys = tuple(key for key in person.keys if not kit_people.refuses(key.keyid, now_ms))
        people.append(replace(person, keys=valid_keys))
    # An unread response may still be refused, so a request stays until the journal has recorded it.
    inbox = [signal for signal in view.inbox if signal.kind not in ANSWERS]
    for wait in waits_of(replace(view, approvers=people, inbox=inbox, now_ms=now_ms)):
        if wait.approvals_missing:
            question = Question(view, wait.run, str(wait.step))
            yield GateCall(request_document(question, store), wait.people)


def _ceremony_calls(store: JournalStore, plan: Plan, view: RunView) -> Iterator[CeremonyCall]:
    for ceremony in ceremonies_of(plan, view):
        pem = ""
        if ceremony.exchange:
            pem = exchange_certificate(store, view.states[ceremony.run], ceremony.exchange)
        yield CeremonyCall(
            ceremony.run, ceremony.step, ceremony.target, ceremony.domain, pem, ceremony.rejected
        )
