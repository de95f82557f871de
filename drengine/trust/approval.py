"""Write and read the statement that an approver signs about a gate.

The statement contains the hash of the gate's record, which covers all earlier records. So no
one can rewrite the journal before a gate without the keys of everyone who approved there.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from drengine.model.canonical import Json, JsonObject, canonical, digest
from drengine.model.first_record import FirstRecord
from drengine.model.times import utc_ms, utc_text
from drengine.trust.approvers import Approver
from drengine.trust.dsse import IN_TOTO, STATEMENT, Envelope, parse_json, read_envelope

APPROVAL: Final = "urn:drengine:approval:v1"
DELIVER: Final = "deliver"
"""The decision with which a person signs the delivery of a file, if it is signed at all."""
NOTE: Final = "note"
"""The decision with which a person signs a note on a web page. It decides nothing."""
REQUEST_SCHEMA: Final = "drengine/approval-request/v1"
DECISIONS: Final = ("approve", "reject", "withdraw", DELIVER)
_NONCE: Final = re.compile(r"[0-9a-f]{32}", re.ASCII)
_SHA256: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)


@dataclass(frozen=True, slots=True)
class Asked:
    """The part of a gate request that a decision applies to.

    Attributes:
        seq: the number of the request's journal record.
        digest: the digest of what the request shows.
        sha256: the hash of the record's line.
        lab: whether the run acts in a lab.
    """

    run: str
    plan: str
    run_class: str
    lab: bool
    step: str
    seq: int
    digest: str
    sha256: str
    facts: JsonObject

    def to_json(self) -> dict[str, Json]:
        """Return the request as a statement contains it."""
        return {
            "run": self.run,
            "plan": self.plan,
            "class": self.run_class,
            "lab": self.lab,
            "step": self.step,
            "request": {"seq": self.seq, "digest": self.digest, "sha256": self.sha256},
            "facts": dict(self.facts),
        }

    @staticmethod
    def from_json(doc: Any) -> Asked:
        """Return the request that `doc` describes.

        Raises:
            ValueError: `doc` is not a gate request.
        """
        _require_exact_keys(
            doc, {"run", "plan", "class", "lab", "step", "request", "facts"}, "a gate request"
        )
        request = doc["request"]
        _require_exact_keys(request, {"seq", "digest", "sha256"}, "the request record")
        texts = (doc["run"], doc["plan"], doc["class"], doc["step"])
        if not all(isinstance(text, str) for text in texts) or type(doc["lab"]) is not bool:
            raise ValueError("a gate request has fields of another type")
        if type(request["seq"]) is not int or not isinstance(doc["facts"], dict):
            raise ValueError("a gate request has fields of another type")
        digests = (doc["plan"], request["digest"], request["sha256"])
        if not all(isinstance(text, str) and _SHA256.fullmatch(text) for text in digests):
            raise ValueError("a digest in a gate request is not a SHA-256")
        return Asked(
            run=doc["run"],
            plan=doc["plan"],
            run_class=doc["class"],
            lab=doc["lab"],
            step=doc["step"],
            seq=request["seq"],
            digest=request["digest"],
            sha256=request["sha256"],
            facts=doc["facts"],
        )


def asked_to_deliver(
    run: str,
    first_record: FirstRecord,
    request: JsonObject,
    place: tuple[int, str],
    file: JsonObject,
) -> Asked:
    """Return what a person signs to deliver a file: the delivery request and the file.

    Parameters:
        first_record, request: the bodies of the run's record 0 and of the request's record.
        place: the number and hash of the request's record.
        file: the file's `sha256` and `size`.
    """
    return Asked(
        run=run,
        plan=str(first_record["plan"]),
        run_class=str(first_record["class"]),
        lab=first_record["cloud"].get("lab") is True,
        step=str(request["step"]),
        seq=place[0],
        digest=digest(request),
        sha256=place[1],
        facts={"expects": request["expects"], "file": file, "kind": request["kind"]},
    )


def asked_to_note(
    run: str, first_record: FirstRecord, first_sha256: str, text: str, note: JsonObject
) -> Asked:
    """Return what a person signs to add a note. A note has no request, so record 0 stands in.

    Parameters:
        first_record, first_sha256: the body and hash of the run's record 0.
        note: has the keys `sha256`, `size` and `file` if a file is attached.
    """
    file = {name: note[name] for name in ("sha256", "size", "file") if name in note}
    return Asked(
        run=run,
        plan=str(first_record["plan"]),
        run_class=str(first_record["class"]),
        lab=first_record["cloud"].get("lab") is True,
        step="",
        seq=0,
        digest=digest(first_record),
        sha256=first_sha256,
        facts={"text": text, **file},
    )


@dataclass(frozen=True, slots=True)
class Approval:
    """One person's decision about a gate request.

    Attributes:
        decision: approve, reject, withdraw, deliver or note.
        expires_ms: the decision cannot be used after this time.
        break_glass: fewer approvals than the gate asks for are enough, for the given reason.
    """

    asked: Asked
    decision: str
    by: str
    role: str
    reason: str
    issued_ms: int
    expires_ms: int
    nonce: str
    break_glass: bool = False

    def to_bytes(self) -> bytes:
        """Return the statement that is signed."""
        return canonical(
            {
                "_type": STATEMENT,
                "subject": [
                    {"name": "plan", "digest": {"sha256": self.asked.plan}},
                    {"name": "gate-request", "digest": {"sha256": self.asked.sha256}},
                ],
                "predicateType": APPROVAL,
                "predicate": {
                    "asked": self.asked.to_json(),
                    "decision": self.decision,
                    "by": self.by,
                    "role": self.role,
                    "reason": self.reason,
                    "issued": utc_text(self.issued_ms),
                    "expires": utc_text(self.expires_ms),
                    "nonce": self.nonce,
                    "break_glass": self.break_glass,
                },
            }
        )


@dataclass(frozen=True, slots=True)
class Terms:
    """What a gate requires of a decision.

    Attributes:
        roles: the approver needs one of these roles; empty if any approver may decide.
        break_glass: whether the runbook allows a break-glass approval at this gate.
        first_record: the run's record 0.
        at_ms: when the decision is used.
        warnings: the gate's warnings. If there are any, no standing approval counts.
        begun_by: who counts as having started the run, besides the initiator in record 0.
        kit_version: the version of the kit whose people count; 0 for the register of record 0.
        takes_any_role: the approval can be that of the second person, who needs none of `roles`.
    """

    asked: Asked
    roles: Sequence[str]
    break_glass: bool
    first_record: FirstRecord
    at_ms: int
    warnings: Sequence[str] = ()
    begun_by: frozenset[str] = frozenset()
    kit_version: int = 0
    takes_any_role: bool = False


@dataclass(frozen=True, slots=True)
class Judged:
    """The result of checking a signed decision.

    Attributes:
        why: why the decision is not accepted; empty if it is.
        stands: it is a standing approval. Its nonce recurs in many runs, and it covers no record.
        page: the address of the page on which a passkey signed; empty for any other key.
    """

    why: str = ""
    approval: Approval | None = None
    person: Approver | None = None
    keyid: str = ""
    stands: bool = False
    page: str = ""


_APPROVAL_KEYS: Final = {
    "asked",
    "decision",
    "by",
    "role",
    "reason",
    "issued",
    "expires",
    "nonce",
    "break_glass",
}


def read_approval(doc: object) -> tuple[Envelope, Approval]:
    """Return the envelope and statement of a signed approval, without checking the signature.

    Raises:
        ValueError: the approval is malformed, or not in canonical form.
    """
    envelope = read_envelope(doc, IN_TOTO)
    return envelope, read_statement(envelope.payload)


def read_statement(payload: bytes) -> Approval:
    """Return the decision that a statement contains.

    Raises:
        ValueError: the statement is malformed, or not in canonical form.
    """
    statement = parse_json(payload)
    _require_exact_keys(
        statement, {"_type", "subject", "predicateType", "predicate"}, "an in-toto statement"
    )
    if statement["_type"] != STATEMENT or statement["predicateType"] != APPROVAL:
        raise ValueError("is not a statement about a gate request")
    predicate = statement["predicate"]
    _require_exact_keys(predicate, _APPROVAL_KEYS, "an approval")
    texts = (predicate["by"], predicate["role"], predicate["reason"])
    if (
        not all(isinstance(text, str) for text in texts)
        or type(predicate["break_glass"]) is not bool
    ):
        raise ValueError("an approval has fields of another type")
    if predicate["decision"] not in (*DECISIONS, NOTE):
        raise ValueError(f"decides {str(predicate['decision'])[:20]!r}, expected {DECISIONS}")
    if not isinstance(predicate["nonce"], str) or not _NONCE.fullmatch(predicate["nonce"]):
        raise ValueError("its nonce is not 32 hex digits")
    approval = Approval(
        asked=Asked.from_json(predicate["asked"]),
        decision=predicate["decision"],
        by=predicate["by"],
        role=predicate["role"],
        reason=predicate["reason"],
        issued_ms=utc_ms(predicate["issued"]),
        expires_ms=utc_ms(predicate["expires"]),
        nonce=predicate["nonce"],
        break_glass=predicate["break_glass"],
    )
    # This also checks the subjects, because the same values always give the same bytes.
    if approval.to_bytes() != payload:
        raise ValueError("the statement is not in canonical form")
    return approval


def _require_exact_keys(doc: object, expected: set[str], what: str) -> None:
    if not isinstance(doc, dict) or doc.keys() != expected:
        raise ValueError(f"{what} must have exactly the keys {', '.join(sorted(expected))}")
