"""Sign and read the call of a person whose key isn't an operator's.

Such a call brings the person's request to join, whose code they read to the approvers. Once two
admitted people have passed a gate for that key, the call also brings their approvals. Only those
let it call the custodians, because anyone who can write to the kit can sign the rest.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from drengine.kit.call import Call, UnverifiedCaller
from drengine.kit.join_request import read_request
from drengine.kit.records import dated_name
from drengine.kit.signed import file_bytes, is_signed, read_unverified, sign_document, untrusted
from drengine.kit.version import People, has_end
from drengine.model.canonical import JsonObject, digest
from drengine.model.ids import RunId, root_of
from drengine.model.times import DAY_MS, describe_clock_ahead
from drengine.model.unverified import TWO_PEOPLE, unverified_operator
from drengine.trust.approval import Approval, read_approval
from drengine.trust.check_approval import signer_in
from drengine.trust.signatures import Signer

UNVERIFIED_CALLS: Final = "unverified"

_UNVERIFIED_KIND: Final = "unverified-call"
_CEREMONY_MS: Final = 7 * DAY_MS
"""How long after the confirming approvals an unverified person may call the custodians."""


def caller_folder(run: str, keyid: str) -> str:
    """Return the folder of one key's calls for a run. No key can replace the calls of another."""
    return f"{UNVERIFIED_CALLS}/{run}/{keyid[:32]}"


def sign_unverified_call(
    kit_id: str,
    call: Call,
    join_request: bytes,
    confirmation: JsonObject | None,
    at_ms: int,
    signer: Signer,
) -> tuple[str, bytes]:
    """Sign the call of a person who isn't an operator, and return its file's name and content.

    Parameters:
        join_request: the person's request to join, whose code they read to the approvers.
        confirmation: the gate request (`shown`) that two people approved for this key, and their
            `approvals`; None until they have.
    """
    doc: dict[str, Any] = {"kit": kit_id, "at_ms": at_ms, "body": call.to_json()}
    doc |= {"join": join_request.decode(), "confirmation": confirmation}
    envelope = sign_document(_UNVERIFIED_KIND, doc, signer)
    return dated_name(caller_folder(call.run, signer.keyid), at_ms, envelope), file_bytes(envelope)


def is_unverified_call(data: bytes) -> bool:
    """Return whether a file claims to be an unverified person's call; nothing else is checked."""
    try:
        with untrusted():
            read_unverified(_UNVERIFIED_KIND, data)
    except ValueError:
        return False
    return True


def read_unverified_call(data: bytes, kit_id: str, people: People, now_ms: int) -> tuple[str, Call]:
    """Read the call of a person who isn't an operator; return its name in the kit, and the call.

    Anyone who can write to the kit can sign such a call. Its ceremonies are therefore dropped
    unless admitted people have recently approved a gate of the run for the caller's key.

    Raises:
        ValueError: the whole call is refused. The message says why.
    """
    with untrusted():
        envelope, doc = read_unverified(_UNVERIFIED_KIND, data)
        request = read_request(doc["join"].encode())
        at_ms = int(doc["at_ms"])
        keyid = request.key.keyid
        if not is_signed(envelope, [request.key]):
            raise ValueError("it isn't signed with the key that it contains")
        if doc["kit"] != kit_id:
            raise ValueError("it belongs to another kit")
        # A wrong time zone must not hide a request, but a later date would never let it expire.
        if at_ms > now_ms + DAY_MS:
            raise ValueError(describe_clock_ahead(request.name, at_ms, now_ms))
        owner_and_key = people.register.owner_of(keyid)
        if owner_and_key and has_end(owner_and_key[1]):
            raise ValueError("its key was retired")
        call = Call.from_json(doc["body"], f"{request.name} (unverified)", at_ms)
        if any(_root_of_gate(gate.request) != call.run for gate in call.gates):
            raise ValueError("it asks about another run")
        approvals = _confirming_approvals(doc["confirmation"], call, keyid, people, now_ms)
        context = doc["confirmation"]["shown"].get("context", {}) if approvals else {}
        target = str(context.get("target", "")).lower()
        source = str(context.get("source", target)).lower()
    if not any(now_ms - approval.issued_ms <= _CEREMONY_MS for approval in approvals):
        call = replace(call, ceremonies=())
    confirmed_by = tuple(sorted(approval.by for approval in approvals))
    confirmed_ms = max((approval.issued_ms for approval in approvals), default=0)
    caller = UnverifiedCaller(
        request.name, keyid, request.digest, confirmed_by, confirmed_ms, source, target
    )
    name = dated_name(caller_folder(call.run, keyid), at_ms, envelope)
    return name, replace(call, unverified=caller)


def _root_of_gate(request: Any) -> str:
    return root_of(RunId(request["asked"]["run"]))


def _confirming_approvals(
    confirmation: Any, call: Call, keyid: str, people: People, now_ms: int
) -> list[Approval]:
    """Return the approval of each person who confirmed this key for this run.

    The list is empty unless two people did, or one person used a permitted break-glass approval.
    """
    if confirmation is None:
        return []
    gate_request = confirmation["shown"]
    operator = unverified_operator(gate_request)
    if operator is None or operator.keyid != keyid:
        return []
    expected = ("approve", call.run, call.run_class, digest(gate_request))
    by_person: dict[str, Approval] = {}
    for signed_approval in confirmation["approvals"]:
        envelope, approval = read_approval(signed_approval)
        asked = approval.asked
        actual = (approval.decision, root_of(RunId(asked.run)), asked.run_class, asked.digest)
        if actual != expected:
            continue
        signer = signer_in(envelope, asked, people.register)
        if isinstance(signer, str):  # the reason why the signature doesn't count
            continue
        person, key = signer
        # The key must be valid now: whoever has a retired key could backdate an approval.
        if approval.by == person.name and not key.refuses(now_ms):
            by_person[person.name] = approval
    approvals = list(by_person.values())
    if len(approvals) >= TWO_PEOPLE:
        return approvals
    allows_break_glass = gate_request.get("break_glass") is True
    if allows_break_glass and any(approval.break_glass for approval in approvals):
        return approvals
    return []
