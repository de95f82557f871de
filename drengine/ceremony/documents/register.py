"""Read the custodian register: who holds which key, and when they last proved it.

An enrolment that brings another signing key needs the signature of the key before it. Without
that signature, neither of the two entries is valid: a date is only the writer's claim, so it
cannot decide between them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from drengine.ceremony.documents.contribution import HolderFacts
from drengine.ceremony.documents.fields import Fields, comparable, json_of, read_document
from drengine.ceremony.documents.thumbprints import thumbprints_of
from drengine.model.canonical import canonical, sha256_hex
from drengine.model.times import SKEW_MS, utc_seconds

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

ENROLMENT_TYPE: Final = "drengine/ceremony-enrolment/v2"
_CONSENT_TYPE: Final = "drengine/ceremony-enrolment-consent/v1"
PROOF_TYPE: Final = "drengine/ceremony-proof/v1"
MAX_DOCUMENT_BYTES: Final = 16 * 1024
NONCE_BYTES: Final = 32
ACKNOWLEDGEMENT: Final = (
    "I hold a key of a security domain. I keep it and its passphrase or PIN to myself, use it "
    "only in a ceremony whose request code I have compared, and report its loss at once."
)
_CERTIFICATE_SIZES: Final = range(200, 8192)
CHALLENGE_TYPE: Final = "drengine/ceremony-challenge/v1"
_CHALLENGERS: Final = ("self", "register")


@dataclass(frozen=True, slots=True)
class Enrolment:
    """A custodian's entry; `certificate` is DER, `key` the public Ed25519 signing key.

    Attributes:
        replaced_key: the signing key enrolled before, where this entry brings another one.
        consent: that key's signature over this entry.
        file: the document's name in the register, for messages; not a part of it.
    """

    name: str
    x5t_256: str
    certificate: bytes
    holder: HolderFacts
    location: str
    contact: str
    key: bytes
    at_ms: int
    replaced_key: bytes = b""
    consent: bytes = b""
    signature: bytes = b""
    file: str = field(default="", compare=False)

    def is_among(self, thumbprints: Container[str]) -> bool:
        """Whether its certificate has one of these thumbprints, in either of their two forms."""
        _, of_provider = thumbprints_of(self.certificate)
        return self.x5t_256 in thumbprints or of_provider in thumbprints

    def signed_bytes(self) -> bytes:
        """Return what the signature covers: all but itself."""
        return _covered(self.to_json())

    def consent_bytes(self) -> bytes:
        """Return what the consent covers: all but the two signatures."""
        document = {**self.to_json(), "consent": "", "signature": ""}
        return _CONSENT_TYPE.encode() + b"\n" + canonical(document)

    def to_json(self) -> dict[str, Any]:
        """Return the entry as a JSON object."""
        return {**json_of(self), "type": ENROLMENT_TYPE, "acknowledgement": ACKNOWLEDGEMENT}

    def to_bytes(self) -> bytes:
        """Return the canonical bytes."""
        return canonical(self.to_json())


@dataclass(frozen=True, slots=True)
class Proof:
    """A custodian opened a challenge: they hold the key, and nothing else was opened.

    Attributes:
        nonce: the content of the challenge, which only the key could decrypt.
        challenger: `self` where the custodian's own machine drew the nonce, `register` where
            someone else did.
    """

    x5t_256: str
    nonce: bytes
    challenger: str
    holder: HolderFacts
    key: bytes
    at_ms: int
    signature: bytes = b""
    file: str = field(default="", compare=False)

    def signed_bytes(self) -> bytes:
        """Return what the signature covers: all but itself."""
        return _covered(self.to_json())

    def to_json(self) -> dict[str, Any]:
        """Return the proof as a JSON object."""
        return {**json_of(self), "type": PROOF_TYPE}

    def to_bytes(self) -> bytes:
        """Return the canonical bytes."""
        return canonical(self.to_json())


@dataclass(frozen=True, slots=True)
class Challenge:
    """A nonce sealed to one custodian's certificate, with its digest in the open."""

    x5t_256: str
    sealed: str
    commit: str
    at_ms: int
    file: str = field(default="", compare=False)

    def to_bytes(self) -> bytes:
        """Return the canonical bytes."""
        return canonical({**json_of(self), "type": CHALLENGE_TYPE})


def parse_challenge(data: bytes) -> Challenge:
    """Read a challenge."""
    return read_document(
        data,
        CHALLENGE_TYPE,
        lambda found: Challenge(
            found.thumbprint("x5t_256"),
            found.ascii("sealed"),
            found.digest("commit"),
            found.time("at_ms"),
        ),
        what="a challenge",
        max_bytes=MAX_DOCUMENT_BYTES,
    )


def _covered(document: dict[str, Any]) -> bytes:
    kind = str(document["type"])
    return kind.encode() + b"\n" + canonical({**document, "signature": ""})


def parse_enrolment(data: bytes) -> Enrolment:
    """Read an enrolment; its signature is not verified yet."""
    most = MAX_DOCUMENT_BYTES
    return read_document(data, ENROLMENT_TYPE, _enrolment, what="an enrolment", max_bytes=most)


def _enrolment(found: Fields) -> Enrolment:
    found.same("acknowledgement", ACKNOWLEDGEMENT)
    return Enrolment(
        name=found.text("name"),
        x5t_256=found.thumbprint("x5t_256"),
        certificate=found.binary("certificate", sizes=_CERTIFICATE_SIZES),
        holder=found.inner("holder", HolderFacts.read),
        location=found.text("location"),
        contact=found.text("contact"),
        key=found.binary("key", sizes=(32,)),
        at_ms=found.time("at_ms"),
        replaced_key=found.binary("replaced_key", sizes=(0, 32)),
        consent=found.binary("consent", sizes=(0, 64)),
        signature=found.binary("signature", sizes=(64,)),
    )


def parse_proof(data: bytes) -> Proof:
    """Read a proof of possession; its signature is not verified yet."""
    most = MAX_DOCUMENT_BYTES
    return read_document(data, PROOF_TYPE, _proof, what="a proof of possession", max_bytes=most)


def _proof(found: Fields) -> Proof:
    return Proof(
        x5t_256=found.thumbprint("x5t_256"),
        nonce=found.binary("nonce", sizes=(NONCE_BYTES,)),
        challenger=found.choice("challenger", _CHALLENGERS),
        holder=found.inner("holder", HolderFacts.read),
        key=found.binary("key", sizes=(32,)),
        at_ms=found.time("at_ms"),
        signature=found.binary("signature", sizes=(64,)),
    )


@dataclass(frozen=True, slots=True)
class Register:
    """Everything in a register whose signatures verify; what is valid depends on the time."""

    enrolments: tuple[Enrolment, ...] = ()
    proofs: tuple[Proof, ...] = ()
    challenges: tuple[Challenge, ...] = ()

    def line(self, x5t_256: str, at_ms: int) -> Line:
        """Return a certificate's entries as they followed one another up to a time."""
        return line_of(self.entries_of(x5t_256), at_ms=at_ms)

    def entries_of(self, x5t_256: str) -> list[Enrolment]:
        """Return all entries of a certificate, valid or not."""
        return [entry for entry in self.enrolments if entry.is_among({x5t_256})]

    def of(self, x5t_256: str, at_ms: int) -> Enrolment | None:
        """Return the valid entry of a certificate at a time; None if there is none."""
        return self.line(x5t_256, at_ms).current

    def challenge_of(self, proof: Proof) -> Challenge | None:
        """Return the register's challenge that a proof answers: the first with its nonce."""
        commit = sha256_hex(proof.nonce)
        found = [
            one
            for one in self.challenges
            if (one.commit, one.x5t_256) == (commit, proof.x5t_256)
            and proof.challenger == "register"
        ]
        return min(found, key=lambda one: one.at_ms, default=None)

    def proved_ms(self, proof: Proof) -> int | None:
        """Return when a proof was fresh: when someone else drew its nonce, else its own date.

        None if it claims a challenge that is not in the register for this certificate.
        """
        if proof.challenger != "register":
            return proof.at_ms
        challenge = self.challenge_of(proof)
        return None if challenge is None else challenge.at_ms

    def is_proof_ahead(self, proof: Proof, now_ms: int) -> bool:
        """Return whether a proof, or the challenge that it answers, is dated after now."""
        return is_ahead(max(proof.at_ms, self.proved_ms(proof) or 0), now_ms)

    def proofs_by(self, enrolment: Enrolment) -> list[Proof]:
        """Return the proofs that an enrolment's own signing key signed."""
        prover = (enrolment.x5t_256, enrolment.key)
        return [one for one in self.proofs if (one.x5t_256, one.key) == prover]

    def last_proof(self, enrolment: Enrolment, now_ms: int) -> Proof | None:
        """Return the newest valid proof by an enrolment's own signing key."""
        found = [
            one
            for one in self.proofs_by(enrolment)
            if self.proved_ms(one) is not None and not self.is_proof_ahead(one, now_ms)
        ]
        return max(found, key=lambda one: self.proved_ms(one) or 0, default=None)

    def remarks(self, now_ms: int) -> tuple[str, ...]:
        """List what in the register is ignored, and why, and who has another name now."""
        dated: tuple[Enrolment | Proof | Challenge, ...]
        dated = (*self.enrolments, *self.proofs, *self.challenges)
        ahead = [
            f"{one.file} is dated {utc_seconds(one.at_ms)}, after this machine's clock: it is "
            "ignored. If this clock is right, delete it: from that day on it would be valid"
            for one in dated
            if is_ahead(one.at_ms, now_ms)
        ]
        unasked = [
            f"{one.file} answers a challenge that is not in the register for {one.x5t_256}: it "
            "is ignored"
            for one in self.proofs
            if self.proved_ms(one) is None
        ]
        return (*self._contested(now_ms), *self._renamed(now_ms), *ahead, *unasked)

    def _lines(self, now_ms: int) -> Iterator[tuple[str, Line]]:
        for x5t_256 in dict.fromkeys(one.x5t_256 for one in self.enrolments):
            yield x5t_256, self.line(x5t_256, now_ms)

    def _contested(self, now_ms: int) -> Iterator[str]:
        for x5t_256, line in self._lines(now_ms):
            if line.conflicting:
                yield contested(x5t_256, line)

    def _renamed(self, now_ms: int) -> Iterator[str]:
        for x5t_256, line in self._lines(now_ms):
            for one, after in line.renamed:
                yield (
                    f"{x5t_256} is enrolled for {after.name!r} ({after.file}), before for "
                    f"{one.name!r} ({one.file}): the same signing key, or one that it signed for, "
                    "says so. Ask them whether that is right"
                )


def contested(x5t_256: str, line: Line) -> str:
    """Say that two entries contradict each other, and what ends it."""
    return (
        f"{x5t_256} is enrolled with two signing keys, and the first has not signed for the "
        f"second ({line.names}: {line.files}). Neither is valid until the register's keeper has "
        "asked the custodian and deleted the wrong file"
    )


@dataclass(frozen=True, slots=True)
class Line:
    """The entries of one certificate.

    Attributes:
        accepted: those that follow one another, the oldest first.
        conflicting: those that bring another signing key and do not follow.
    """

    accepted: tuple[Enrolment, ...]
    conflicting: tuple[Enrolment, ...]

    @property
    def current(self) -> Enrolment | None:
        """The valid entry; None if two contradict each other, or no one is enrolled."""
        return self.accepted[-1] if self.accepted and not self.conflicting else None

    @property
    def names(self) -> str:
        """The names that the entries give, for messages."""
        return " or ".join(
            dict.fromkeys(one.name for one in (*self.accepted[-1:], *self.conflicting))
        )

    @property
    def files(self) -> str:
        """The names of the entries' files, for messages."""
        return ", ".join(one.file for one in (*self.accepted, *self.conflicting))

    @property
    def renamed(self) -> tuple[tuple[Enrolment, Enrolment], ...]:
        """The entries in which a name changed, each with the one before it."""
        return tuple(
            (one, after)
            for one, after in pairwise(self.accepted)
            if comparable(one.name) != comparable(after.name)
        )

    def keys_at(self, at_ms: int) -> frozenset[bytes]:
        """Return the signing keys that were valid at a time, as exactly as clocks agree."""
        earlier = (
            one.key for one, after in pairwise(self.accepted) if after.at_ms > at_ms - SKEW_MS
        )
        return frozenset((*earlier, *(one.key for one in self.accepted[-1:])))


def line_of(entries: Iterable[Enrolment], *, at_ms: int) -> Line:
    """Return the line of one certificate's entries, as it was at a time."""
    known = (one for one in entries if not is_ahead(one.at_ms, at_ms))
    accepted: list[Enrolment] = []
    conflicting: list[Enrolment] = []
    for one in dict.fromkeys(sorted(known, key=lambda one: (one.at_ms, one.signature))):
        # No one replaces a signing key without having it.
        follows = not accepted or accepted[-1].key in (one.key, one.replaced_key)
        (accepted if follows else conflicting).append(one)
    return Line(tuple(accepted), tuple(conflicting))


def is_ahead(at_ms: int, now_ms: int) -> bool:
    """Return whether a time is after now, by more than clocks differ."""
    return at_ms > now_ms + SKEW_MS
