"""Describe a ceremony to its custodians, and derive the code that they compare.

The combiner's key and the exchange certificate decide who can read the security domain. So the
combiner reads the request code aloud, which is 96 bits of the request's digest, and custodians
type what they hear. Typing it shows that they compared it.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from drengine.ceremony.documents.domain import MAX_CUSTODIANS, MIN_CUSTODIANS, MIN_REQUIRED
from drengine.ceremony.documents.fields import CLASSES, Fields, comparable, json_of, read_document
from drengine.ceremony.documents.spoken_code import code_of, words_of
from drengine.common.canonical_json import canonical, sha256_hex
from drengine.common.errors import CeremonyError, QuorumError
from drengine.common.text import format_duration

REQUEST_TYPE: Final = "drengine/ceremony-request/v1"
MAX_REQUEST_BYTES: Final = 32 * 1024
"""Enough for ten custodians and eight witnesses, with the longest texts in any script."""
MAX_VALID_MS: Final = 7 * 24 * 3_600_000
_MAX_WITNESSES: Final = 8
_KEY_SIZES: Final = range(400, 600)
"""Bytes of an RSA-3072 or RSA-4096 public key as SubjectPublicKeyInfo."""


@dataclass(frozen=True, slots=True)
class InvitedCustodian:
    """A custodian who may contribute.

    Attributes:
        name, key: from the register; empty if this custodian is not enrolled. `key` is
            the public Ed25519 key that must then sign the attestation.
    """

    x5t_256: str
    name: str = ""
    key: bytes = b""


@dataclass(frozen=True, slots=True)
class CeremonyRequest:
    """The combiner's request for shares, which every custodian receives.

    Attributes:
        combiner_key: the public half of the one-time key, to which shares are sealed.
        combiner_signs: the public Ed25519 key that signs the record of the restore blob. Its
            private half is destroyed afterwards.
    """

    ceremony: str
    run_class: str
    purpose: str
    run: str
    step: str
    target: str
    exchange_x5t_256: str
    exchange_subject: str
    domain_sha256: str
    required: int
    custodians: tuple[InvitedCustodian, ...]
    combiner: str
    combiner_host: str
    combiner_key: bytes = field(repr=False)
    combiner_signs: bytes
    witnesses: tuple[str, ...]
    opened_ms: int
    expires_ms: int
    tool_version: str
    tool_sha256: str

    @property
    def digest(self) -> str:
        """SHA-256 of the request's canonical bytes."""
        return sha256_hex(self.to_bytes())

    @property
    def code(self) -> str:
        """The first 96 bits of the request's digest in hex digits, which people compare."""
        return code_of(self.digest)

    @property
    def words(self) -> str:
        """The first 96 bits of the request's digest as twelve words, for reading aloud."""
        return words_of(self.digest)

    @property
    def unenrolled(self) -> tuple[str, ...]:
        """The x5t#S256 of the custodians who aren't enrolled and may use any name."""
        return tuple(custodian.x5t_256 for custodian in self.custodians if not custodian.key)

    def find_custodian(self, x5t_256: str) -> InvitedCustodian | None:
        """Return the custodian with this certificate; None if the certificate isn't invited."""
        for custodian in self.custodians:
            if custodian.x5t_256 == x5t_256:
                return custodian
        return None

    def to_json(self) -> dict[str, Any]:
        """Return the request as a JSON object."""
        document = json_of(self)
        combiner = {name: document.pop(f"combiner_{name}") for name in ("host", "key", "signs")}
        return {
            "class": document.pop("run_class"),
            **document,
            "type": REQUEST_TYPE,
            "combiner": {**combiner, "name": self.combiner},
        }

    def to_bytes(self) -> bytes:
        """Return the canonical bytes, which the digest covers."""
        return canonical(self.to_json())


def parse_request(data: bytes) -> CeremonyRequest:
    """Parse a ceremony request and check its roles. Whether it has expired is not checked.

    Raises:
        InputFileError: the request is malformed.
        CeremonyError: someone has two roles or is listed twice, an incident has no witness, or the
            period of validity is empty or longer than seven days.
    """
    request = read_document(
        data,
        REQUEST_TYPE,
        _read_request,
        what="the ceremony request",
        max_bytes=MAX_REQUEST_BYTES,
        hint="Ask the combiner for the request file again; nothing was opened.",
    )
    check_request(request)
    return request


def _read_request(fields: Fields) -> CeremonyRequest:
    custodians = fields.objects(
        "custodians", _read_custodian, least=MIN_CUSTODIANS, most=MAX_CUSTODIANS
    )
    return CeremonyRequest(
        ceremony=fields.text("ceremony"),
        run_class=fields.choice("class", CLASSES),
        purpose=fields.text("purpose"),
        run=fields.text("run", empty=True),
        step=fields.text("step", empty=True),
        target=fields.text("target"),
        exchange_x5t_256=fields.thumbprint("exchange_x5t_256"),
        exchange_subject=fields.text("exchange_subject", empty=True),
        domain_sha256=fields.digest("domain_sha256"),
        required=fields.number("required", least=MIN_REQUIRED, most=len(custodians)),
        custodians=tuple(custodians),
        **fields.nested("combiner", _read_combiner),
        witnesses=fields.texts("witnesses", most=_MAX_WITNESSES),
        opened_ms=fields.time("opened_ms"),
        expires_ms=fields.time("expires_ms"),
        tool_version=fields.text("tool_version"),
        tool_sha256=fields.digest("tool_sha256"),
    )


def _read_combiner(fields: Fields) -> dict[str, Any]:
    """Read the `combiner` object, and return it as keyword arguments for `CeremonyRequest`."""
    return {
        "combiner": fields.text("name"),
        "combiner_host": fields.text("host"),
        "combiner_key": fields.binary("key", sizes=_KEY_SIZES),
        "combiner_signs": fields.binary("signs", sizes=(32,)),
    }


def _read_custodian(fields: Fields) -> InvitedCustodian:
    return InvitedCustodian(
        fields.thumbprint("x5t_256"),
        fields.text("name", empty=True),
        fields.binary("key", sizes=(0, 32)),
    )


def check_request(request: CeremonyRequest) -> None:
    """Check a request against the rules of dual control.

    Raises:
        CeremonyError: someone has two roles, an incident has no witness, or the period of validity
            is empty or too long.
        QuorumError: a custodian is listed twice.
    """
    _check_distinct(request.custodians)
    for custodian in request.custodians:
        if custodian.name and comparable(custodian.name) == comparable(request.combiner):
            raise CeremonyError(
                f"the combiner {request.combiner!r} is one of the custodians "
                f"({custodian.x5t_256}); no one can be both",
                hint="Let someone else combine.",
                certificates=(custodian.x5t_256,),
            )
    _check_witnesses(request)
    if not request.opened_ms < request.expires_ms <= request.opened_ms + MAX_VALID_MS:
        raise CeremonyError("the request is valid for no time at all, or for more than seven days")


def _check_distinct(custodians: Sequence[InvitedCustodian]) -> None:
    """Check that each certificate, name and signing key is listed once."""
    for index, later in enumerate(custodians):
        for earlier in custodians[:index]:
            common = shared_identity(earlier, later)
            if common is not None:
                raise QuorumError(
                    f"the request lists {common} twice: {earlier.x5t_256} ({earlier.name!r}) and "
                    f"{later.x5t_256} ({later.name!r})",
                    hint="Each custodian must be listed once: correct the register and open a new "
                    "ceremony.",
                    certificates=(earlier.x5t_256, later.x5t_256),
                )


def shared_identity(first: InvitedCustodian, second: InvitedCustodian) -> str | None:
    """Return a phrase for what shows two custodians to be one person; None if nothing does."""
    if first.x5t_256 == second.x5t_256:
        return "one custodian"
    if first.name and second.name and comparable(first.name) == comparable(second.name):
        return f"the name {second.name!r}"
    if first.key and first.key == second.key:
        return "one signing key"
    return None


def _check_witnesses(request: CeremonyRequest) -> None:
    """Refuse an incident without a witness, and a witness with another role or named twice."""
    witnesses = [comparable(name) for name in request.witnesses]
    if request.run_class == "incident" and not witnesses:
        raise CeremonyError(
            "a ceremony of class incident needs a witness, and the request names none",
            hint="Name one with --witness; a witness is neither combiner nor custodian.",
        )
    witnessing_custodians = [
        custodian for custodian in request.custodians if comparable(custodian.name) in witnesses
    ]
    is_combiner_a_witness = comparable(request.combiner) in witnesses
    is_named_twice = len(set(witnesses)) != len(witnesses)
    if witnessing_custodians or is_combiner_a_witness or is_named_twice:
        who = "".join(
            f" ({custodian.name!r}, {custodian.x5t_256})" for custodian in witnessing_custodians
        )
        raise CeremonyError(
            f"a witness is also combiner or custodian{who}, or is named twice; no one can be both",
            hint="Name someone else with --witness.",
            certificates=tuple(custodian.x5t_256 for custodian in witnessing_custodians),
        )


def require_valid(request: CeremonyRequest, now_ms: int) -> None:
    """Refuse a request that has expired."""
    if now_ms >= request.expires_ms:
        raise CeremonyError(
            f"the request of ceremony {request.ceremony} expired "
            f"{format_duration(now_ms - request.expires_ms)} ago by this machine's clock",
            hint="Check this clock. The combiner opens a new ceremony; shares given to the old "
            "request cannot be used for it.",
        )
