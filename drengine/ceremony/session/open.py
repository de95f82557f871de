"""Make the request that opens a ceremony for one domain, target HSM and quorum."""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from typing import TYPE_CHECKING

from drengine.ceremony.crypto.certificates import subject_of, thumbprint_of
from drengine.ceremony.crypto.recover import load_exchange_certificate, refuse_custodian
from drengine.ceremony.documents.domain import parse_security_domain
from drengine.ceremony.documents.fields import require_text
from drengine.ceremony.documents.register import contested
from drengine.ceremony.documents.request import (
    CeremonyRequest,
    Invited,
    check_request,
    parse_request,
)
from drengine.errors import CeremonyError, InputFileError, QuorumError

if TYPE_CHECKING:
    from drengine.ceremony.documents.register import Register


@dataclass(frozen=True, slots=True)
class Occasion:
    """Why a ceremony is opened, and by whom, as the operator states.

    Attributes:
        accept_unenrolled: in an incident, also invite custodians who are not in the register. They
            can contribute under any name, without a signature.
    """

    run_class: str
    purpose: str
    target: str
    combiner: str
    witnesses: tuple[str, ...]
    valid_ms: int
    run: str = ""
    step: str = ""
    accept_unenrolled: bool = False


def make_request(
    occasion: Occasion,
    *,
    domain: bytes,
    exchange_certificate: bytes,
    register: Register,
    combiner_key: bytes,
    combiner_signs: bytes,
    host: str,
    now_ms: int,
    tool: dict[str, str],
) -> CeremonyRequest:
    """Build the request for a new ceremony.

    Raises:
        CeremonyError: a rule of dual control is broken, or a name or text is invalid.
        QuorumError: the register has conflicting enrolments, or lacks the domain's custodians.
    """
    for name in (occasion.target, occasion.purpose, occasion.combiner, *occasion.witnesses):
        require_text(name, "target, purpose or a name")
    parsed_domain = parse_security_domain(domain)
    exchange = load_exchange_certificate(exchange_certificate)
    refuse_custodian(exchange, parsed_domain.custodians)
    request = CeremonyRequest(
        ceremony=f"c-{secrets.token_hex(8)}",
        run_class=occasion.run_class,
        purpose=occasion.purpose,
        run=occasion.run,
        step=occasion.step,
        target=occasion.target,
        exchange_x5t_256=thumbprint_of(exchange),
        exchange_subject=subject_of(exchange)[:200],
        domain_sha256=parsed_domain.sha256,
        required=parsed_domain.required,
        custodians=tuple(
            _invite(x5t_256, register, now_ms) for x5t_256 in parsed_domain.custodians
        ),
        combiner=occasion.combiner,
        combiner_host=host,
        combiner_key=combiner_key,
        combiner_signs=combiner_signs,
        witnesses=occasion.witnesses,
        opened_ms=now_ms,
        expires_ms=now_ms + occasion.valid_ms,
        tool_version=tool["version"],
        tool_sha256=tool["files_sha256"],
    )
    _check_new_request(request, register, now_ms)
    _require_enrolled(request, register, accept_unenrolled=occasion.accept_unenrolled)
    return request


def _check_new_request(request: CeremonyRequest, register: Register, now_ms: int) -> None:
    """Refuse a request that custodians would refuse, before its code can be read aloud."""
    try:
        check_request(request)
        parse_request(request.to_bytes())
    except InputFileError as error:
        raise CeremonyError(
            f"opening a ceremony: its custodians could not read the request ({error.message}); "
            "nothing was opened",
            hint="Names and texts have 240 visible characters at most: change what is named.",
        ) from None
    except CeremonyError as error:
        files_hint = _register_files_hint(error.message, request, register, now_ms)
        raise type(error)(
            f"opening a ceremony: {error.message}; nothing was opened",
            hint=f"{error.hint}{files_hint}",
        ) from None


def _register_files_hint(
    message: str, request: CeremonyRequest, register: Register, now_ms: int
) -> str:
    """Return a hint that lists the register's files for the certificates named in `message`."""
    histories = {
        custodian.x5t_256: register.line(custodian.x5t_256, now_ms)
        for custodian in request.custodians
    }
    files = [
        f"{x5t}: {history.files}"
        for x5t, history in histories.items()
        if history.accepted and x5t in message
    ]
    return f" In the register: {'; '.join(files)}." if files else ""


def _invite(x5t_256: str, register: Register, now_ms: int) -> Invited:
    history = register.line(x5t_256, now_ms)
    if history.conflicting:
        raise QuorumError(f"opening a ceremony: {contested(x5t_256, history)}; nothing was opened")
    enrolment = history.current
    if enrolment is None:
        return Invited(x5t_256)
    return Invited(x5t_256, enrolment.name, enrolment.key)


def _require_enrolled(
    request: CeremonyRequest, register: Register, *, accept_unenrolled: bool
) -> None:
    """Refuse another domain's register, and an incident with custodians who aren't enrolled.

    `accept_unenrolled` lifts only the second refusal.
    """
    missing = request.unenrolled
    if not register.enrolments:
        _require_register(request, accept_unenrolled=accept_unenrolled)
    elif len(missing) == len(request.custodians):
        raise QuorumError(
            "none of the domain's custodians is in the register: it is another domain's",
            hint="Give the right --register, or the right --sd-file.",
        )
    elif missing and request.run_class == "incident" and not accept_unenrolled:
        raise QuorumError(
            f"opening a ceremony of class incident: {len(missing)} of {len(request.custodians)} "
            f"custodians are not enrolled ({', '.join(missing)}): anyone who holds such a key "
            "could contribute under any name, unsigned; nothing was opened",
            hint="Let them enrol, or add --accept-unenrolled; the transcript shows them.",
        )


def _require_register(request: CeremonyRequest, *, accept_unenrolled: bool) -> None:
    """Refuse an incident without a register, unless unenrolled custodians are accepted."""
    if request.run_class != "incident" or accept_unenrolled:
        return
    raise QuorumError(
        "opening a ceremony of class incident: no --register was given, so that none of the "
        f"{len(request.custodians)} custodians is known by name or signing key: anyone who holds "
        "such a key could contribute under any name, unsigned; nothing was opened",
        hint="Give the custodian register with --register. Where there is none, add "
        "--accept-unenrolled; the transcript shows every custodian as not enrolled.",
    )
