"""Write and read a standing approval: one signature for all runs of a runbook, until it ends.

It names the runbook by the digest of its text, its gate, and the inputs that a run must have, so it
counts for nothing else. A gate that shows a warning or a mark asks a person all the same.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, Final

from drengine.model.canonical import JsonObject, canonical
from drengine.model.times import utc_ms, utc_text
from drengine.trust.approval import Approval, Terms
from drengine.trust.dsse import IN_TOTO, STATEMENT, Envelope, parse_json, read_envelope

STANDING: Final = "urn:drengine:standing-approval:v1"
_NONCE: Final = re.compile(r"[0-9a-f]{32}", re.ASCII)
_STANDING_TEXT_KEYS: Final = ("step", "by", "role", "reason", "issued", "expires", "nonce")


@dataclass(frozen=True, slots=True)
class Standing:
    """One person's approval of a gate in all runs of a runbook that have the same inputs.

    The approval names the runbook by the digest of its text, the gate, and the inputs that a run
    must have, so it counts for nothing else. A gate that shows a warning, a failed check or a mark
    still asks a person.

    Attributes:
        runbook: the runbook's `name`, and the `sha256` of its text.
        inputs: name -> value, compared without case. A run's other inputs can have any value.
        lab: if True, the approval counts only in a lab; if False, only outside a lab.
        expires_ms: no run may use it after this time.
    """

    runbook: JsonObject
    step: str
    inputs: JsonObject
    lab: bool
    by: str
    role: str
    reason: str
    issued_ms: int
    expires_ms: int
    nonce: str

    def to_bytes(self) -> bytes:
        """Return the statement that is signed."""
        return canonical(
            {
                "_type": STATEMENT,
                "subject": [
                    {
                        "name": self.runbook["name"],
                        "digest": {"sha256": self.runbook["sha256"]},
                    }
                ],
                "predicateType": STANDING,
                "predicate": {
                    "runbook": dict(self.runbook),
                    "step": self.step,
                    "inputs": dict(self.inputs),
                    "lab": self.lab,
                    "by": self.by,
                    "role": self.role,
                    "reason": self.reason,
                    "issued": utc_text(self.issued_ms),
                    "expires": utc_text(self.expires_ms),
                    "nonce": self.nonce,
                },
            }
        )

    def applied_to(self, terms: Terms) -> Approval:
        """Return the standing approval as an approval of the gate request in `terms`."""
        return Approval(
            asked=terms.asked,
            decision="approve",
            by=self.by,
            role=self.role,
            reason=self.reason,
            issued_ms=self.issued_ms,
            expires_ms=self.expires_ms,
            nonce=self.nonce,
        )

    def why_not(self, terms: Terms) -> str:
        """Return why the standing approval doesn't apply to a gate request; empty if it does."""
        name = self.runbook["name"]
        first_record = terms.first_record
        if first_record.get("runbook") != self.runbook:
            # A journal from someone else may name no runbook.
            run_runbook = first_record.get("runbook") or {}  # type: ignore[unreachable]
            run_runbook_name = run_runbook.get("name")
            other = "another version of it" if run_runbook_name == name else str(run_runbook_name)
            return f"the standing approval is for {name}, and the run follows {other}"
        if self.step != terms.asked.step:
            return f"the standing approval is for gate {self.step}"
        if self.lab != terms.asked.lab:
            return f"the standing approval is {'only' if self.lab else 'not'} for runs in a lab"
        run_inputs = first_record.get("inputs") or {}
        for input_name, approved in self.inputs.items():
            actual = run_inputs.get(input_name)
            if str(actual).lower() != str(approved).lower():
                return f"the standing approval is for {input_name} {approved}, not {actual}"
        if terms.warnings:
            warnings = "; ".join(terms.warnings)
            return f"a standing approval does not count where the gate finds something: {warnings}"
        return ""


def is_standing(doc: object) -> bool:
    """Return whether a document claims to be a standing approval; nothing else is checked."""
    try:
        statement = parse_json(read_envelope(doc, IN_TOTO).payload)
    except ValueError:
        return False
    return isinstance(statement, dict) and statement.get("predicateType") == STANDING


def read_standing(doc: object) -> tuple[Envelope, Standing]:
    """Return the envelope and statement of a standing approval, without checking the signature.

    Raises:
        ValueError: the approval is malformed, or not in canonical form.
    """
    envelope = read_envelope(doc, IN_TOTO)
    statement = parse_json(envelope.payload)
    if not isinstance(statement, dict) or statement.get("predicateType") != STANDING:
        raise ValueError("is not a standing approval")
    predicate: Any = statement.get("predicate")
    if not isinstance(predicate, dict) or predicate.keys() != {
        "runbook",
        "inputs",
        "lab",
        *_STANDING_TEXT_KEYS,
    }:
        raise ValueError("lacks a part of a standing approval, or has others")
    runbook = predicate["runbook"]
    inputs = predicate["inputs"]
    names_runbook = isinstance(runbook, dict) and runbook.keys() == {"name", "sha256"}
    if not names_runbook or not isinstance(inputs, dict):
        raise ValueError("names no runbook, or no inputs")
    texts = (
        *(predicate[name] for name in _STANDING_TEXT_KEYS),
        *runbook.values(),
        *inputs.values(),
    )
    is_typed = type(predicate["lab"]) is bool and all(isinstance(text, str) for text in texts)
    if not inputs or not is_typed:
        raise ValueError("has fields of another type")
    if not _NONCE.fullmatch(predicate["nonce"]):
        raise ValueError("has a nonce that is not 32 hex digits")
    standing = Standing(
        runbook=runbook,
        step=predicate["step"],
        inputs=inputs,
        lab=predicate["lab"],
        by=predicate["by"],
        role=predicate["role"],
        reason=predicate["reason"],
        issued_ms=utc_ms(predicate["issued"]),
        expires_ms=utc_ms(predicate["expires"]),
        nonce=predicate["nonce"],
    )
    if standing.to_bytes() != envelope.payload:
        raise ValueError("is not in canonical form")
    return envelope, standing
