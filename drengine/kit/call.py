"""A call: everything that a run needs from people now, as its operator signed it.

Each call replaces the run's previous one. A call only tells people what to look at. The run itself
checks every signature, and the spoken words protect the ceremony.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final

from drengine.model.canonical import JsonObject, plain

MAX_CALL_FILE_BYTES: Final = 64 << 20


class Stage(StrEnum):
    """The progress of an unverified person's run. The kit has no journal that would show it."""

    RECOVERING = "recovering"
    RECOVERED = "recovered"
    FOLLOWING_UP = "following-up"  # also after the follow-up run has ended
    WORKING = "working"  # any other unfinished run
    ENDED = "ended"  # without having put an HSM into service


@dataclass(frozen=True, slots=True)
class GateCall:
    """A gate that waits for a decision.

    Attributes:
        request: the document that `drengine approval request` writes.
        people: the names of the people whose approval would count now.
    """

    request: JsonObject
    people: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class CeremonyCall:
    """A restore blob that a run needs, now or soon.

    Attributes:
        run: the run of the step, which can be a child run.
        target: the name of the HSM that gets the blob.
        domain: the SHA-256 of the security domain; empty until the run knows it.
        certificate: the exchange certificate as PEM; empty while Azure creates the HSM.
        rejected: the SHA-256 of a blob that an approver rejected. Only the operator can replace it.
    """

    run: str
    step: str
    target: str
    domain: str
    certificate: str = ""
    rejected: str = ""


@dataclass(frozen=True, slots=True)
class UnverifiedCaller:
    """Someone who signed a call with a key that isn't an operator's.

    Attributes:
        name: the name that the caller chose.
        code_digest: the digest of the caller's request to join. Its words are the caller's code.
        confirmed_by: the admitted people who have approved a gate of the run for this key.
        confirmed_ms: the time of the latest of these approvals.
        source, target: the HSMs that the gate showed, in lower case; empty if it showed none.
    """

    name: str
    keyid: str
    code_digest: str
    confirmed_by: tuple[str, ...] = ()
    confirmed_ms: int = 0
    source: str = ""
    target: str = ""


@dataclass(frozen=True, slots=True)
class Call:
    """The decisions and ceremonies that a root run and its child runs need from people.

    Attributes:
        operator, at_ms: who signed the call, and when. They are set when a call is read.
        unverified: the signer, if that is not an operator; otherwise None.
        stage: a `Stage`, once two people have confirmed an unverified person; otherwise empty.
    """

    run: str
    run_class: str
    title: str
    gates: tuple[GateCall, ...] = ()
    ceremonies: tuple[CeremonyCall, ...] = ()
    operator: str = field(default="", compare=False)
    at_ms: int = field(default=0, compare=False)
    unverified: UnverifiedCaller | None = field(default=None, compare=False)
    stage: str = ""

    @property
    def needs_code(self) -> bool:
        """Whether the sender is unverified and unconfirmed, so must read out a code."""
        return self.unverified is not None and not self.unverified.confirmed_by

    @property
    def sender(self) -> str:
        """The operator's name, or the key of an unverified caller, who can choose any name."""
        return f"key {self.unverified.keyid}" if self.unverified else self.operator

    @property
    def is_open(self) -> bool:
        """Whether a gate or a ceremony waits for people."""
        return bool(self.gates or self.ceremonies)

    def to_json(self) -> dict[str, Any]:
        """Return the call as the JSON object that is signed."""
        gates = [
            {"request": plain(gate.request), "people": list(gate.people)} for gate in self.gates
        ]
        doc: dict[str, Any] = {
            "run": self.run,
            "class": self.run_class,
            "title": self.title,
            "gates": gates,
            "ceremonies": [asdict(ceremony) for ceremony in self.ceremonies],
        }
        if self.stage:
            doc["stage"] = str(self.stage)
        return doc

    @classmethod
    def from_json(cls, doc: Any, operator: str, at_ms: int) -> Call:
        """Read a call that `to_json` wrote. Keys that newer releases add are ignored."""
        gates = (
            GateCall(gate["request"], tuple(map(str, gate["people"]))) for gate in doc["gates"]
        )
        ceremonies = map(_read_ceremony, doc["ceremonies"])
        return cls(
            run=str(doc["run"]),
            run_class=str(doc["class"]),
            title=str(doc["title"]),
            gates=tuple(gates),
            ceremonies=tuple(ceremonies),
            operator=operator,
            at_ms=at_ms,
            stage=str(doc.get("stage", "")),
        )


def _read_ceremony(doc: Any) -> CeremonyCall:
    with_defaults = {"rejected": "", **doc}
    keys = ("run", "step", "target", "domain", "certificate", "rejected")
    return CeremonyCall(*(str(with_defaults[key]) for key in keys))
