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
_TEXTS: Final = ("step", "by", "role", "reason", "issued", "expires", "nonce")


@dataclass(frozen=True, slots=True)
class Standing:
    """One person's approval of a gate in all runs of a runbook that have the same inputs.

    Attributes:
        runbook: its `name`, and the `sha256` of its text.
        inputs: name -> value, compared without case; other inputs of the runs may be any.
        lab: whether it is for runs in a lab; it counts only there, or only outside one.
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
        """Return it as the decision about one gate request."""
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
        """Return why it says nothing about a gate request; empty if it does."""
        name, run = self.runbook["name"], terms.first_record
        if run.get("runbook") != self.runbook:
            # A journal from someone else may name no runbook.
            found = run.get("runbook") or {}  # type: ignore[unreachable]
            same = found.get("name") == name
            other = "another version of it" if same else str(found.get("name"))
            return f"the standing approval is for {name}, and the run follows {other}"
        if self.step != terms.asked.step:
            return f"the standing approval is for gate {self.step}"
        if self.lab != terms.asked.lab:
            return f"the standing approval is {'only' if self.lab else 'not'} for runs in a lab"
        given = run.get("inputs") or {}
        for each, value in self.inputs.items():
            if str(given.get(each)).lower() != str(value).lower():
                return f"the standing approval is for {each} {value}, not {given.get(each)}"
        if terms.warnings:
            warnings = "; ".join(terms.warnings)
            return f"a standing approval does not count where the gate finds something: {warnings}"
        return ""


def is_standing(doc: object) -> bool:
    """Whether a signed document says that it is a standing approval; nothing else is checked."""
    try:
        statement = parse_json(read_envelope(doc, IN_TOTO).payload)
    except ValueError:
        return False
    return isinstance(statement, dict) and statement.get("predicateType") == STANDING


def read_standing(doc: object) -> tuple[Envelope, Standing]:
    """Return envelope and statement of a standing approval, the signature not yet checked.

    Raises:
        ValueError: it is not valid, or not in canonical form.
    """
    envelope = read_envelope(doc, IN_TOTO)
    statement = parse_json(envelope.payload)
    if not isinstance(statement, dict) or statement.get("predicateType") != STANDING:
        raise ValueError("is not a standing approval")
    said: Any = statement.get("predicate")
    if not isinstance(said, dict) or said.keys() != {"runbook", "inputs", "lab", *_TEXTS}:
        raise ValueError("lacks a part of a standing approval, or has others")
    runbook, inputs = said["runbook"], said["inputs"]
    tables = (runbook, inputs)
    if not all(isinstance(one, dict) for one in tables) or runbook.keys() != {"name", "sha256"}:
        raise ValueError("names no runbook, or no inputs")
    texts = (*(said[name] for name in _TEXTS), *runbook.values(), *inputs.values())
    is_typed = type(said["lab"]) is bool and all(isinstance(one, str) for one in texts)
    if not inputs or not is_typed:
        raise ValueError("has fields of another type")
    if not _NONCE.fullmatch(said["nonce"]):
        raise ValueError("has a nonce that is not 32 hex digits")
    standing = Standing(
        runbook=runbook,
        step=said["step"],
        inputs=inputs,
        lab=said["lab"],
        by=said["by"],
        role=said["role"],
        reason=said["reason"],
        issued_ms=utc_ms(said["issued"]),
        expires_ms=utc_ms(said["expires"]),
        nonce=said["nonce"],
    )
    if standing.to_bytes() != envelope.payload:
        raise ValueError("is not in canonical form")
    return envelope, standing
