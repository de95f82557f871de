"""The file with which a person asks to join a kit, and a custodian repeats the yearly proof.

It is signed with the key that it brings, which proves only that the sender has that key. Who the
sender is follows from the code that the person reads to an owner.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.ceremony.documents.register import Enrolment, Proof
from drengine.ceremony.documents.spoken import words_of
from drengine.ceremony.register.store import verified_enrolment, verified_proof
from drengine.kit.signed import (
    file_bytes,
    is_signed,
    read_unverified,
    sign_document,
    untrusted,
)
from drengine.model.canonical import sha256_hex
from drengine.trust.approvers import TrustedKey
from drengine.trust.register import NAME, key_from_json, not_a_name
from drengine.trust.signatures import Signer

_JOIN_KIND: Final = "join"


@dataclass(frozen=True, slots=True)
class Custody:
    """A custodian's register entry and proof; `domain` is the SHA-256 of the file they showed."""

    enrolment: Enrolment
    proof: Proof
    domain: str = ""


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """A person's request to join a kit, with which a custodian also repeats the yearly proof.

    The request is signed with the key that it contains, which proves only that the sender has that
    key. The code that the person reads to an owner proves who the sender is.

    Attributes:
        roles: the roles that the person expects; an owner decides.
        digest: the digest of the signed content; empty before the request is signed.
    """

    name: str
    key: TrustedKey
    at_ms: int
    roles: tuple[str, ...] = ()
    accounts: tuple[str, ...] = ()
    contact: str = ""
    custody: Custody | None = None
    digest: str = ""

    @property
    def code(self) -> str:
        """The twelve words that the person reads to an owner."""
        return words_of(self.digest)

    def signed(self, signer: Signer) -> bytes:
        """Sign the request and return the content of its file."""
        doc: dict[str, Any] = {
            "name": self.name,
            "key": self.key.to_json(),
            "at_ms": self.at_ms,
            "roles": list(self.roles),
            "accounts": list(self.accounts),
            "contact": self.contact,
        }
        if self.custody:
            doc["custody"] = {
                "enrolment": self.custody.enrolment.to_bytes().decode(),
                "proof": self.custody.proof.to_bytes().decode(),
                "domain": self.custody.domain,
            }
        return file_bytes(sign_document(_JOIN_KIND, doc, signer))


def read_request(data: bytes) -> JoinRequest:
    """Read a request to join, and check its signatures.

    Raises:
        ValueError: the data is not such a request, or was changed.
    """
    with untrusted():
        envelope, doc = read_unverified(_JOIN_KIND, data)
        request = JoinRequest(
            name=doc["name"],
            key=key_from_json(doc["key"]),
            at_ms=int(doc["at_ms"]),
            roles=tuple(map(str, doc["roles"])),
            accounts=tuple(map(str, doc["accounts"])),
            contact=str(doc["contact"]),
            digest=sha256_hex(envelope.payload),
        )
        if not NAME.fullmatch(request.name):
            raise ValueError(not_a_name(request.name))
        if not is_signed(envelope, [request.key]):
            raise ValueError("it isn't signed with the key that it contains")
        custody = doc.get("custody")
        if custody is None:
            return request
        enrolment = verified_enrolment(custody["enrolment"].encode())
        proof = verified_proof(custody["proof"].encode())
        expected = (request.name, proof.x5t_256, proof.key)
        if (enrolment.name, enrolment.x5t_256, enrolment.key) != expected:
            raise ValueError("its register entry and its proof aren't this person's")
        return replace(request, custody=Custody(enrolment, proof, str(custody["domain"])))
