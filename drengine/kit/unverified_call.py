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

_KIND: Final = "unverified-call"
_CEREMONY_MS: Final = 7 * DAY_MS
"""For how long after their approvals two people let an unverified person call the custodians."""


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
    """Return the name and content of a call's file.

    Parameters:
        confirmation: the request that two people approved as `shown`, and their `approvals`.
    """
    doc: dict[str, Any] = {"kit": kit_id, "at_ms": at_ms, "body": call.to_json()}
    doc |= {"join": join_request.decode(), "confirmation": confirmation}
    envelope = sign_document(_KIND, doc, signer)
    return dated_name(caller_folder(call.run, signer.keyid), at_ms, envelope), file_bytes(envelope)


def is_unverified_call(data: bytes) -> bool:
    """Return whether a signed file says that it is such a call; nothing else is checked."""
    try:
        with untrusted():
            read_unverified(_KIND, data)
    except ValueError:
        return False
    return True


def read_unverified_call(data: bytes, kit_id: str, people: People, now_ms: int) -> tuple[str, Call]:
    """Return the name that a call has in the kit, and as much of the call as counts.

    Raises:
        ValueError: says why none of it counts.
    """
    with untrusted():
        envelope, doc = read_unverified(_KIND, data)
        request, at_ms = read_request(doc["join"].encode()), int(doc["at_ms"])
        keyid = request.key.keyid
        if not is_signed(envelope, [request.key]):
            raise ValueError("it isn't signed with the key that it contains")
        if doc["kit"] != kit_id:
            raise ValueError("it belongs to another kit")
        # A wrong time zone must not hide a request, but a later date would never let it expire.
        if at_ms > now_ms + DAY_MS:
            raise ValueError(describe_clock_ahead(request.name, at_ms, now_ms))
        known = people.register.owner_of(keyid)
        if known and has_end(known[1]):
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
    """Return one approval for each person who confirmed this key for this run; none if too few."""
    if confirmation is None:
        return []
    shown = confirmation["shown"]
    operator = unverified_operator(shown)
    if operator is None or operator.keyid != keyid:
        return []
    expected = ("approve", call.run, call.run_class, digest(shown))
    by_person: dict[str, Approval] = {}
    for signed_approval in confirmation["approvals"]:
        envelope, approval = read_approval(signed_approval)
        asked = approval.asked
        if (
            approval.decision,
            root_of(RunId(asked.run)),
            asked.run_class,
            asked.digest,
        ) != expected:
            continue
        signer = signer_in(envelope, asked, people.register)
        if isinstance(signer, str):
            continue
        person, key = signer
        # Whoever has a retired key could backdate an approval.
        if approval.by == person.name and not key.refuses(now_ms):
            by_person[person.name] = approval
    approvals = list(by_person.values())
    breaks_glass = shown.get("break_glass") is True and any(a.break_glass for a in approvals)
    return approvals if breaks_glass or len(approvals) >= TWO_PEOPLE else []
