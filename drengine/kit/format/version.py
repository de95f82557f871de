"""Define, sign and read a version of a kit: its configuration and people, as owners signed them."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.ceremony.documents.spoken_code import words_of
from drengine.common.canonical_json import JsonObject, sha256_hex
from drengine.engine.trust import passkeys
from drengine.engine.trust.approvers import Approver, TrustedPublicKey
from drengine.engine.trust.dsse import Envelope, Signature
from drengine.engine.trust.signatures import Signer
from drengine.engine.trust.trust_folder import NAME, ApproverRegister, key_from_json
from drengine.kit.format.config import Config
from drengine.kit.format.signed import (
    file_bytes,
    is_signed,
    read_unverified,
    sign_document,
    untrusted,
)

OWNER: Final = "owner"
"""The role that signs versions."""

OPERATOR: Final = "operator"
"""The role that signs the copies of journals."""

_KIND: Final = "version"


def has_end(key: TrustedPublicKey) -> bool:
    """Return whether a key was retired or revoked."""
    return key.not_after_ms is not None or key.revoked_ms is not None


def signing_keys(person: Approver) -> list[TrustedPublicKey]:
    """Return the keys with which a person may sign files of the kit; never a passkey.

    A key with an end date doesn't count at all, because the signer chooses a file's date.
    """
    return [key for key in person.keys if not has_end(key) and key.kind != passkeys.KIND]


@dataclass(frozen=True, slots=True)
class People:
    """The people and keys whose signatures count. Changing them takes two owners.

    Attributes:
        register, sealers, tsa: the content of the trust folder; `tsa` is PEM text.
        custodians: the custodians' register, as file name -> text.
        contacts: name -> how to reach the person.
        job_keys: the daily job's key and its retired ones. They are not in the trust folder.
    """

    register: ApproverRegister = field(default_factory=lambda: ApproverRegister(()))
    sealers: tuple[TrustedPublicKey, ...] = ()
    tsa: str = ""
    custodians: Mapping[str, str] = field(default_factory=dict)
    contacts: Mapping[str, str] = field(default_factory=dict)
    job_keys: tuple[TrustedPublicKey, ...] = ()

    def with_role(self, role: str) -> list[Approver]:
        """Return the people who can sign files of the kit in a role."""
        return [
            person
            for person in self.register.people
            if role in person.roles and signing_keys(person)
        ]

    def signer_in_role(self, keyid: str, role: str) -> str:
        """Return the name of the person who signs in a role with a key; empty if no one does."""
        for person in self.with_role(role):
            if any(key.keyid == keyid for key in signing_keys(person)):
                return person.name
        return ""

    def why_key_invalid(self, keyid: str, at_ms: int) -> str:
        """Return why a person's key is not valid at a time; empty if it is valid or unknown."""
        owner_and_key = self.register.owner_of(keyid)
        if owner_and_key is None:
            return ""
        _, key = owner_and_key
        return key.why_invalid(at_ms)

    def find_person(self, name: str) -> Approver | None:
        """Return the person with a name, in any letter case, or None if there is no such person."""
        for person in self.register.people:
            if person.name.lower() == name.lower():
                return person
        return None

    def why_invalid(self) -> str:
        """Return why a version with these people is invalid; empty if it is valid."""
        if not self.with_role(OWNER):
            return "the kit would have no owner"
        sealers = {key.keyid for key in self.sealers}
        if any(self.register.owner_of(key.keyid) or key.keyid in sealers for key in self.job_keys):
            return "the daily job's key can't belong to a person, or seal evidence"
        return ""


@dataclass(frozen=True, slots=True)
class Content:
    """The signed content of a version.

    Attributes:
        domain: the public description of the security domain: sha256, required, custodians.
        has_domain_file: the owner chose to store the file itself, as an object of the kit.
        runbooks: the company's runbooks and their children, as file name -> text. The file for the
            key NAME of `config.runbooks` is NAME.yaml.
        known: the principals, subnets, DNS zones and log destinations that the owner has seen.
        is_lab: the estate is in a lab.
    """

    config: Config
    people: People
    domain: JsonObject = field(default_factory=dict)
    has_domain_file: bool = False
    runbooks: Mapping[str, str] = field(default_factory=dict)
    known: tuple[str, ...] = ()
    is_lab: bool = False

    def __post_init__(self) -> None:
        """Drop the kit's address and fingerprint from the configuration: they are not signed."""
        object.__setattr__(self, "config", Config(**self.config.signed_part()))

    def to_json(self) -> dict[str, Any]:
        """Return the content as the JSON object that is signed."""
        people = self.people
        return {
            "config": self.config.signed_part(),
            "approvers": people.register.to_json(),
            "sealers": [key.to_json() for key in people.sealers],
            "tsa": people.tsa,
            "custodians": dict(people.custodians),
            "contacts": dict(people.contacts),
            "job_keys": [key.to_json() for key in people.job_keys],
            "domain": dict(self.domain),
            "has_domain_file": self.has_domain_file,
            "runbooks": dict(self.runbooks),
            "known": list(self.known),
            "lab": self.is_lab,
        }

    @classmethod
    def from_json(cls, doc: Any) -> Content:
        """Read content that `to_json` wrote."""
        people = People(
            ApproverRegister.from_json(doc["approvers"]),
            tuple(map(key_from_json, doc["sealers"])),
            str(doc["tsa"]),
            _read_named_texts(doc["custodians"]),
            _read_named_texts(doc["contacts"]),
            tuple(map(key_from_json, doc["job_keys"])),
        )
        return cls(
            Config(**doc["config"]),
            people,
            dict(doc["domain"]),
            doc["has_domain_file"] is True,
            _read_named_texts(doc["runbooks"]),
            tuple(map(str, doc["known"])),
            doc["lab"] is True,
        )


def _read_named_texts(doc: Any) -> dict[str, str]:
    """Return a mapping of names to texts; raise `ValueError` if a name is no safe file name."""
    for name in doc:
        if not NAME.fullmatch(name):  # it becomes a file's name on every machine
            raise ValueError(f"{name[:70]!r} is not a plain name of at most 64 characters")
    return {name: str(text) for name, text in doc.items()}


@dataclass(frozen=True, slots=True)
class Version:
    """A numbered `Content` with its signatures. `chain.py` decides whether it counts.

    Attributes:
        previous: the digest of the version before; empty for the first.
        digest: SHA-256 of what was signed, without the signatures.
        protects_runbooks: from this version on, a change of runbooks needs two owners too.
        kit_id: the digest of version 1. Later versions that an earlier release signed don't show
            it, so it is empty until `verify_chain` has found it.
    """

    number: int
    previous: str
    at_ms: int
    content: Content
    envelope: Envelope
    digest: str
    protects_runbooks: bool = False
    kit_id: str = field(default="", compare=False)

    @property
    def words(self) -> str:
        """The fingerprint: 96 bits of the digest, as twelve words."""
        return words_of(self.digest)

    def signed_by(self, people: People) -> list[str]:
        """Return the names of the owners among `people` who have signed this version."""
        owners = people.with_role(OWNER)
        return [owner.name for owner in owners if is_signed(self.envelope, signing_keys(owner))]

    def countersign(self, signer: Signer) -> Version:
        """Return this version with the signer's signature added."""
        signature = Signature(signer.keyid, signer.sign(self.envelope.covered))
        envelope = replace(self.envelope, signatures=(*self.envelope.signatures, signature))
        return replace(self, envelope=envelope)


def sign_version(previous: Version | None, content: Content, at_ms: int, signer: Signer) -> Version:
    """Return the version after `previous`, with one signature.

    Raises:
        ValueError: other machines could not read the new version.
    """
    if previous:
        position = {
            "number": previous.number + 1,
            "previous": previous.digest,
            "kit": previous.kit_id,
        }
    else:
        position = {"number": 1, "previous": "", "kit": ""}
    doc: dict[str, Any] = {
        **position,
        "protects_runbooks": True,
        "at_ms": at_ms,
        **content.to_json(),
    }
    return read_version(file_bytes(sign_document(_KIND, doc, signer)))


def read_version(data: bytes) -> Version:
    """Read a version's file; its signatures are not checked yet.

    Raises:
        ValueError: the data is not a version.
    """
    with untrusted():
        envelope, doc = read_unverified(_KIND, data)
        number = int(doc["number"])
        previous = str(doc["previous"])
        at_ms = int(doc["at_ms"])
        content = Content.from_json(doc)
        digest = sha256_hex(envelope.payload)
        # The kit's id is the digest of version 1.
        if number == 1:
            kit_id = digest
        elif number == 2:  # noqa: PLR2004 - its predecessor is version 1
            kit_id = previous
        else:
            kit_id = doc.get("kit", "")
        if number < 1 or not re.fullmatch("([0-9a-f]{64})?", kit_id):  # the id names a folder
            raise ValueError("its number or its kit's id is invalid")
        protects_runbooks = doc.get("protects_runbooks") is True
    return Version(number, previous, at_ms, content, envelope, digest, protects_runbooks, kit_id)
