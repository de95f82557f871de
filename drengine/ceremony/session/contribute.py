"""Contribute one custodian's share to a ceremony.

Everything that can be checked without a key is checked before `ceremony/workers/contribute`
opens one.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from drengine.ceremony.crypto.certificates import listed_thumbprint
from drengine.ceremony.crypto.checks import check_contribution, check_person, check_signing_key
from drengine.ceremony.crypto.sealing import combiner_key_of
from drengine.ceremony.documents.contribution import Contribution, parse_contribution
from drengine.ceremony.documents.domain import parse_security_domain
from drengine.ceremony.documents.encoding import decode_base64
from drengine.ceremony.documents.fields import require_text
from drengine.ceremony.documents.request import CeremonyRequest, parse_request, require_valid
from drengine.ceremony.documents.spoken import compare_words
from drengine.ceremony.workers.keys import find_certificate
from drengine.ceremony.workers.messages import ContributeOrder, KeySource, TokenSource, write_order
from drengine.ceremony.workers.spawn import ask_holder
from drengine.ceremony.workers.token import token_certificate
from drengine.errors import CeremonyError, DomainError, QuorumError
from drengine.model.canonical import sha256_hex
from drengine.text import utf8_bytes

_WORKER: Final = "drengine.ceremony.workers.contribute"


@dataclass(frozen=True, slots=True)
class Contributed:
    """A contribution with how long its share was plain in the child's memory."""

    contribution: Contribution
    plain_milliseconds: int
    memory_locked: bool
    swap_active: bool | None


def as_named(request_bytes: bytes, domain_bytes: bytes) -> bytes:
    """Return a security-domain file as the request names it, if only its text format differs."""
    return with_digest(domain_bytes, parse_request(request_bytes).domain_sha256)


def with_digest(domain_bytes: bytes, expected: str) -> bytes:
    """Return a file with the encoding and line ends that give it this SHA-256, or unchanged."""
    unix = utf8_bytes(domain_bytes).replace(b"\r\n", b"\n").strip()
    windows = unix.replace(b"\n", b"\r\n")
    plain = (unix, unix + b"\n", windows, windows + b"\r\n")
    marked = ["\ufeff" + form.decode(errors="replace") for form in plain]
    forms = (*plain, *(text.encode(name) for text in marked for name in ("utf-8", "utf-16-le")))
    return next((form for form in forms if sha256_hex(form) == expected), domain_bytes)


def check_request_and_domain(
    request_bytes: bytes, domain_bytes: bytes, *, now_ms: int
) -> CeremonyRequest:
    """Check request and domain as far as that goes without a key."""
    request = parse_request(request_bytes)
    require_valid(request, now_ms)
    combiner_key_of(request)
    found = sha256_hex(domain_bytes)
    if found != request.domain_sha256:
        raise DomainError(
            f"this security-domain file has SHA-256 {found}, the request names "
            f"{request.domain_sha256}: it is another domain, or one of the two was changed",
            hint="Use the copy that was kept since the domain was downloaded, and compare its "
            "SHA-256 with the combiner's by voice. Nothing was opened.",
        )
    domain = parse_security_domain(domain_bytes)
    invited = [one.x5t_256 for one in request.custodians]
    if request.required != domain.required or not set(invited) <= set(domain.custodians):
        raise QuorumError("the request's quorum or custodians are not those of the domain")
    return request


# The custodian must have the code from the combiner over another channel, such as a telephone
# call, and type it.
def require_code(request: CeremonyRequest, typed: str) -> None:
    """Refuse any code but that of the request."""
    comparison = compare_words(typed, [request.digest], accept_digits=True)
    if not comparison.matches:
        hint = (
            f"{comparison.describe_mistake()} Have the combiner read the code aloud again. If it"
            " still differs, this request is not the combiner's: stop, and say so."
        )
        raise CeremonyError(
            "the typed code is not the code of this request; nothing was opened", hint=hint.strip()
        )


def contribute(order: ContributeOrder) -> Contributed:
    """Let a child open the share and seal it; check what comes back."""
    require_text(order.custodian, "the custodian's name")
    request = check_request_and_domain(order.request, order.domain, now_ms=order.at_ms)
    holder = order.holder.absolute()
    signing = None if order.signing is None else order.signing.absolute()
    x5t_256 = _check_certificate(request, holder, order.custodian)
    if signing is None:
        check_signing_key(request, order.custodian, x5t_256, b"")
    complete = write_order(replace(order, holder=holder, signing=signing))
    with_token = isinstance(holder, TokenSource)
    found, gone_ns = ask_holder(_WORKER, complete, with_token=with_token, doing="contributing")
    contribution = parse_contribution(decode_base64(found["contribution"]))
    check_contribution(contribution, request, now_ms=order.at_ms)
    plain_ms = max(1, (gone_ns - found["since_ns"]) // 1_000_000)
    return Contributed(contribution, plain_ms, found["memory_locked"], found["swap_active"])


def _check_certificate(request: CeremonyRequest, holder: KeySource | TokenSource, name: str) -> str:
    """Refuse a custodian who is not invited before a key is opened, where a certificate says.

    Return the invited certificate's x5t#S256; empty if only the key can show it.
    """
    if isinstance(holder, TokenSource):
        certificate, _ = token_certificate(holder)
    elif (found := find_certificate(holder)) is not None:
        certificate = found
    else:
        return ""
    x5t_256 = listed_thumbprint(certificate, {invited.x5t_256 for invited in request.custodians})
    # A renewed certificate is not in the request: then only the key can show it.
    if not x5t_256:
        return ""
    check_person(request, name, x5t_256)
    return x5t_256
