"""Let a person without an operator's key call people for a run.

They use an ordinary personal key and request to join, so an owner can admit them afterwards.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from drengine.app.home import Home
from drengine.app.kit.identity import Identity, read_identity, save_identity
from drengine.app.kit.join import request_name
from drengine.app.kit.kit import Kit
from drengine.app.kit.messages import call_file
from drengine.app.kit.people import waiting
from drengine.app.kit.unsigned_recoveries import newest_call_by, unverified_calls
from drengine.app.runs.calls import write_call_file
from drengine.app.runs.options import KitAccess
from drengine.app.status.recoveries import recovery_of
from drengine.app.status.view import RunView, read_run
from drengine.engine.chain import ENGINE, append, draft
from drengine.engine.core.scope import confirms_operator
from drengine.errors import DrError, InputFileError, UsageError
from drengine.journal.store import JournalStore
from drengine.kit.call import Call, Stage, caller_folder, sign_unverified_call
from drengine.kit.people import JoinRequest, read_request
from drengine.kit.version import OPERATOR, has_end
from drengine.model.canonical import JsonObject, plain
from drengine.model.ids import RunId
from drengine.model.records import RecordType
from drengine.model.run import StepStatus
from drengine.trust.signatures import Signer

_ASKED_AGAIN: Final = "an unverified person continues the run, whom the approvers must confirm"


def open_personal_key(kit: Kit, access: KitAccess, name: str) -> tuple[Identity, Signer]:
    """Open the key of the person who has joined on this machine; offer a new one if that fails.

    Parameters:
        name: the name to suggest if nobody has joined here.

    Raises:
        DrError: they gave no passphrase, or want no new key.
    """
    me = read_identity(kit.home)
    problem: DrError
    if me is None:
        hint = "To create a key, use a terminal, or add --passphrase env:NAME, file:PATH or fd:N."
        problem = UsageError("you haven't joined the kit on this machine", hint=hint)
    elif _is_retired(kit, me):
        hint = "Create a new one: drengine join --new-key"
        problem = UsageError(f"this key of {me.name} was retired", hint=hint)
    else:
        try:
            return me, access.open_key(me)
        except InputFileError as error:  # the passphrase is wrong, or the file is gone
            error.hint = error.hint or "If the passphrase is lost: drengine join --new-key"
            problem = error
    created = access.create_key(me, name, problem.message)
    if created is None:
        raise problem
    namesake = kit.content.people.named(created.name)
    created = replace(created, name=namesake.name if namesake else created.name, kit=kit.address)
    save_identity(kit.home, created)
    return created, access.open_key(created)


def _is_retired(kit: Kit, me: Identity) -> bool:
    person_and_key = kit.content.people.register.owner_of(me.key.keyid)
    return person_and_key is not None and has_end(person_and_key[1])


def ask_gates_again(home: Home, store: JournalStore, run: RunId, keyid: str) -> None:
    """Void the open approval requests, except those made for the person who continues a run.

    Parameters:
        keyid: the key of that unverified person; empty if they have none.
    """
    for state in read_run(store, run).states.values():
        for step in state.steps.values():
            if step.gate is None or step.status is not StepStatus.AWAITING_APPROVAL:
                continue
            if step.gate.unverified_keyid == keyid:
                continue
            body = {"step": step.id, "why": _ASKED_AGAIN}
            # Not `locked_run`: the last holder's folder for a copy may not exist on this machine.
            lease = store.acquire(state.run, home.process_name())
            try:
                voided = draft(home.clock(), RecordType.GATE_VOIDED, body, ENGINE)
                append(store, lease, state, voided)
            finally:
                store.release(lease)


@dataclass(frozen=True, slots=True)
class UnverifiedSender:
    """Signs a run's requests with a personal key that isn't an operator's.

    The person also requests to join the kit, so that an owner can admit them afterwards.
    """

    signer: Signer
    join_request: bytes

    @classmethod
    def asking_to_join(cls, kit: Kit, me: Identity, signer: Signer) -> UnverifiedSender:
        """Return a sender with the person's request to join, and queue one if none is waiting.

        A waiting request is reused, so that the person's code stays the same.
        """
        for request in reversed(waiting(kit)):
            if request.key.keyid != signer.keyid:
                continue
            stored = kit.unverified(request_name(request))
            if stored:
                kit.local.keep(request_name(request), stored)
                return cls(signer, stored)
        request = JoinRequest(me.name, me.key, kit.home.clock().now_ms(), (OPERATOR,))
        data = request.signed(signer)
        kit.put_file(request_name(read_request(data)), data)
        return cls(signer, data)

    @property
    def code(self) -> str:
        """The words that the person reads to the approvers, and later to an owner."""
        return read_request(self.join_request).code

    def last_call(self, kit: Kit, run: str) -> Call | None:
        """Return the newest call that this key has signed for a root run, or None."""
        return newest_call_by(kit, run, self.signer.keyid)

    def is_call_damaged(self, kit: Kit, run: str) -> bool:
        """Return whether the kit lacks this key's newest call for a root run."""
        name = next(kit.local.files.names(caller_folder(run, self.signer.keyid)), None)
        return name is not None and kit.lacks(name)

    def can_call_custodians(self, view: RunView) -> bool:
        """Return whether two people have passed a gate of the run for this key."""
        return any(confirms_operator(step, self.signer.keyid) for step in view.steps)

    def with_stage(self, store: JournalStore, view: RunView, call: Call) -> Call:
        """Return `call` with the run's progress; unchanged until two people confirm this key."""
        if not self.can_call_custodians(view):
            return call
        state = view.root
        if recovery := recovery_of(store, state):
            stage = Stage.RECOVERED if recovery == state.run else Stage.FOLLOWING_UP
        elif state.status.is_over:
            stage = Stage.ENDED
        elif "incident_at" in state.first_record["inputs"]:
            stage = Stage.RECOVERING
        else:
            stage = Stage.WORKING
        return replace(call, stage=stage)

    def announce(self, kit: Kit, store: JournalStore, view: RunView, call: Call) -> None:
        """Sign a run's requests, queue them for the kit, and write them to the exchange folder.

        Nothing is written if neither this call nor the previous one asks for anything, unless
        two people have confirmed this key.
        """
        call = self.with_stage(store, view, call)
        previous = self.last_call(kit, call.run)
        confirmation = next(self._confirmations(store, view), None)
        was_open = previous is not None and previous.is_open
        if not (call.is_open or confirmation or was_open):
            return
        at_ms = max(kit.home.clock().now_ms(), previous.at_ms + 1 if previous else 0)
        name, data = sign_unverified_call(
            kit.id, call, self.join_request, confirmation, at_ms, self.signer
        )
        kit.put_file(name, data)
        write_call_file(kit, call.run, call_file(kit, data))

    def close_ended_calls(self, kit: Kit, store: JournalStore) -> None:
        """Withdraw this key's requests for runs that have ended; `drengine cancel` opens no key."""
        for call in unverified_calls(kit):
            is_own = call.unverified and call.unverified.keyid == self.signer.keyid
            seems_open = call.is_open or call.stage in (Stage.RECOVERING, Stage.WORKING)
            if is_own and seems_open and store.exists(RunId(call.run)):
                view = read_run(store, RunId(call.run))
                if view.root.status.is_over:
                    self.announce(kit, store, view, Call(call.run, call.run_class, call.title))

    def _confirmations(self, store: JournalStore, view: RunView) -> Iterator[JsonObject]:
        """Yield the request and approvals of each gate at which two people confirmed this key."""
        for state in view.states.values():
            for step in state.steps.values():
                if step.gate is None or not confirms_operator(step, self.signer.keyid):
                    continue
                records = iter(store.read(state.run, step.gate.seq - 1))
                request = next(records).body
                approvals = (
                    record.body["envelope"]
                    for record in records
                    if record.type is RecordType.GATE_APPROVED
                    and record.body["request_seq"] == step.gate.seq
                )
                shown = {name: request[name] for name in request.keys() - {"digest", "exchanges"}}
                signed = list(islice(approvals, len(step.gate.approvers)))
                yield {"shown": plain(shown), "approvals": plain(signed)}
