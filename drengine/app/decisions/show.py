"""Read a decision file on the approver's own machine, and check who signed it."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from drengine.app.decisions.offline import MAX_DECISION_BYTES
from drengine.app.decisions.prose import describe_request
from drengine.app.decisions.question import request_lines
from drengine.errors import GuardError, InputFileError
from drengine.files import read_text
from drengine.model.canonical import canonical, digest, parse_file, parse_strict, plain
from drengine.model.times import utc_text
from drengine.text import one_line
from drengine.trust.approval import (
    DELIVER,
    NOTE,
    REQUEST_SCHEMA,
    Approval,
    Asked,
    Standing,
    is_standing,
    read_approval,
    read_standing,
    read_statement,
)
from drengine.trust.dsse import Envelope

TO_SIGN: Final = "drengine/approval-to-sign/v1"


@dataclass(frozen=True, slots=True)
class Shown:
    """A decision, with the request that it answers.

    Attributes:
        request: the whole request; empty in a signed file, whose statement has the facts.
        envelope: None before it is signed.
    """

    approval: Approval
    request: Mapping[str, Any]
    envelope: Envelope | None = None

    @property
    def code(self) -> str:
        """The short code of the statement, to compare with the one on the page."""
        from drengine.trust.passkeys import short_code  # noqa: PLC0415 - loads cryptography

        return short_code(self.approval.to_bytes())

    def lines(self, *, details: bool = False) -> Iterator[str]:
        """Yield the statement as text; the page shows the same lines."""
        approval = self.approval
        asked = approval.asked
        yield f"{asked.run} {asked.step}".rstrip()
        shown = {**self.request, "facts": asked.facts}
        if details or approval.decision in (DELIVER, NOTE):
            yield from filter(None, request_lines(shown))
        else:
            prose = describe_request(self.request, asked)
            yield from filter(None, (*prose.marked(), prose.question))
        glass = " (BREAK-GLASS)" if approval.break_glass else ""
        yield f"Decision  {approval.decision.upper()}{glass}"
        role = f" as {approval.role}" if approval.role else ""
        yield f"By        {approval.by}{role}"
        yield f"Reason    {one_line(approval.reason) or 'none given'}"
        yield f"Counts    until {utc_text(approval.expires_ms)}"
        yield f"Request   record {asked.seq}, digest {asked.digest}"

    def to_json(self) -> str:
        """Return the file that an approver checks, before or after signing."""
        if self.envelope is not None:
            return f"{json.dumps(self.envelope.to_json(), indent=2)}\n"
        statement = parse_strict(self.approval.to_bytes().decode())
        doc = {"schema": TO_SIGN, "shown": plain(self.request), "statement": statement}
        return f"{json.dumps(doc, indent=2, sort_keys=True, ensure_ascii=False)}\n"


def read_decision(path: Path) -> Shown | tuple[Envelope, Standing]:
    """Read a file with a decision, signed or not yet, or with a standing approval.

    A standing approval is returned together with its envelope.

    Raises:
        InputFileError: the file is none of these, or what it shows is not what is signed.
    """
    try:
        doc = parse_file(read_text(path, "the decision", max_bytes=MAX_DECISION_BYTES))
        return read_standing(doc) if is_standing(doc) else _parse_decision(doc)
    except ValueError as error:
        raise InputFileError(f"reading {path}: it {error}") from None


def _parse_decision(doc: Any) -> Shown:
    if isinstance(doc, dict) and doc.get("schema") == REQUEST_SCHEMA:
        raise ValueError("is a request: no one has decided yet. 'drengine approval sign' does")
    if not isinstance(doc, dict) or doc.get("schema") != TO_SIGN:
        envelope, approval = read_approval(doc)
        return Shown(approval, {}, envelope)
    if doc.keys() != {"schema", "shown", "statement"} or not isinstance(doc["shown"], dict):
        raise ValueError("lacks a part of what is to be signed, or has others")
    shown = doc["shown"]
    approval = read_statement(canonical(doc["statement"]))
    if approval.decision == NOTE:  # a note answers no request
        return Shown(approval, {})
    asked = approval.asked
    facts = plain(asked.facts)
    if approval.decision == DELIVER:
        facts = {name: fact for name, fact in asked.facts.items() if name != "file"}
        has_same_facts = {name: shown.get(name) for name in facts} == facts
    else:
        has_same_facts = shown.get("facts") == facts
    if digest(shown) != asked.digest or not has_same_facts:
        raise ValueError("shows something else than what is to be signed")
    return Shown(approval, shown)


def describe_signer(
    envelope: Envelope | None, asked: Asked | None, by: str, trust: Path | None
) -> str:
    """Check the signature of a decision against a trust folder, and say who signed it.

    Raises:
        GuardError: the signature is not valid, or is not that of `by`.
    """
    if envelope is None:
        return "not yet"
    if trust is None:
        return "not checked: give your trust folder with --trust"
    from drengine.trust.check_approval import signer_in  # noqa: PLC0415 - loads cryptography
    from drengine.trust.register import read_trust  # noqa: PLC0415 - as above

    signer = signer_in(envelope, asked, read_trust(trust).register)
    if isinstance(signer, str):
        raise GuardError(f"the signature does not count: {signer}")
    person, key = signer
    if person.name != by:
        raise GuardError(f"it names {by}, but {person.name} signed it")
    kind = key.kind if key.kind.endswith("key") else f"{key.kind} key"
    return f"by {person.name}, with the {kind} {key.keyid}"
