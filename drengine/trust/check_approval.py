"""Return whether a signed approval is accepted.

The engine does this before it records a decision, and a verifier does it again with their own
trust folder. All conditions are here, so that both use the same ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from drengine.errors import DrError
from drengine.model.canonical import JsonObject
from drengine.model.findings import warnings_of
from drengine.model.first_record import FirstRecord
from drengine.model.times import SKEW_MS, describe_clock_ahead, utc_text
from drengine.text import spell_ms
from drengine.trust import passkeys
from drengine.trust.approval import Approval, Asked, Judged, Terms, read_approval
from drengine.trust.approvers import Approver, TrustedKey
from drengine.trust.dsse import Envelope
from drengine.trust.keys import is_signed_by
from drengine.trust.register import Register
from drengine.trust.signatures import cms_verifies, ssh_verifies
from drengine.trust.standing import is_standing, read_standing


def judge(doc: object, terms: Terms, register: Register) -> Judged:
    """Return whether a signed decision is accepted, and who made it."""
    stands = is_standing(doc)
    try:
        if stands:
            envelope, standing = read_standing(doc)
            approval, not_about = standing.applied_to(terms), standing.why_not(terms)
        else:
            envelope, approval = read_approval(doc)
            not_about = _not_about(approval.asked, terms.asked)
    except ValueError as error:
        return Judged(f"the signed approval {error}")
    found = signer_in(envelope, approval.asked, register)
    if isinstance(found, str):
        return Judged(found, approval)
    person, key = found
    why = (
        not_about
        or _not_theirs(approval, person)
        or _not_allowed(approval, person, terms)
        or _not_in_time(approval, key, terms)
    )
    is_passkey = key.kind == passkeys.KIND
    page = passkeys.address_in(envelope.signatures[0].sig) if is_passkey else ""
    return Judged(why, approval, person, key.keyid, stands, page)


def signer_in(
    envelope: Envelope, asked: Asked | None, register: Register
) -> tuple[Approver, TrustedKey] | str:
    """Return who signed a decision and with which key, or why the signature does not count."""
    if len(envelope.signatures) != 1:
        return f"it has {len(envelope.signatures)} signatures, expected one"
    (signature,) = envelope.signatures
    found = register.owner_of(signature.keyid)
    if found is None:
        return f"the key {signature.keyid[:16]} is not in the register of approvers"
    if found[1].kind == passkeys.KIND:
        if asked is None:
            return "a passkey signs only the request of one run"
        return _not_on_a_page(found[1], envelope, asked, register) or found
    try:
        verifies = verify_with(found[1], signature.sig, envelope.covered)
    except DrError as error:
        return f"its signature could not be checked: {error.message}"
    return found if verifies else f"the signature does not verify with {found[0].name}'s key"


def _not_on_a_page(key: TrustedKey, envelope: Envelope, asked: Asked, register: Register) -> str:
    """Return why it is not this passkey's signature, or does not count where it was made."""
    (signature,) = envelope.signatures
    if why := passkeys.why_invalid(key.public, signature.sig, envelope.covered):
        return why
    address = passkeys.address_in(signature.sig)
    return passkeys.why_not_at(
        address, register.addresses, run_class=asked.run_class, lab=asked.lab
    )


# A passkey only decides: it never signs a seal or a review, and none of its signatures is one here.
def verify_with(key: TrustedKey, signature: bytes, data: bytes) -> bool:
    """Return whether a signature is this key's: of a key file, an SSH key or a certificate.

    Raises:
        InputFileError: the program that checks it is not installed.
    """
    match key.kind:
        case "ssh":
            return ssh_verifies(key.public, signature, data)
        case "cms":
            return cms_verifies(key.public, signature, data)
        case passkeys.KIND:
            return False
        case _:
            return is_signed_by(key.public, signature, data)


def why_not_sealed(envelope: Envelope, sealers: Sequence[TrustedKey]) -> str:
    """Return why a seal was not made with one of these keys; empty if it was."""
    if len(envelope.signatures) != 1:
        return f"has {len(envelope.signatures)} signatures, expected one"
    (signature,) = envelope.signatures
    by = [key for key in sealers if key.keyid == signature.keyid]
    if not by:
        by_whom = signature.keyid[:16]
        return f"is signed by {by_whom}, a key that the trust folder lacks among its sealers"
    if not verify_with(by[0], signature.sig, envelope.covered):
        return "its signature does not verify"
    return ""


def why_revoked(key: TrustedKey, stamped_ms: Iterable[int]) -> str:
    """Return why a seal by a revoked key is not accepted; empty if it is.

    A thief of the key can write any time into a bundle, but cannot get a time stamp of the past.

    Parameters:
        stamped_ms: the times of the stamps over the seal.
    """
    if key.revoked_ms is None or any(at_ms < key.revoked_ms for at_ms in stamped_ms):
        return ""
    return (
        "is signed with a key that the trust folder has revoked from"
        f" {utc_text(key.revoked_ms)} on, and no time stamp shows that it was sealed before"
    )


def _not_about(signed: Asked, asked: Asked) -> str:
    if signed.run != asked.run:
        return f"it was given for run {signed.run}, this is {asked.run}"
    if signed.plan != asked.plan:
        return "it was given for another plan"
    if (signed.run_class, signed.lab) != (asked.run_class, asked.lab):
        return f"it was given for a {signed.run_class}{' in a lab' if signed.lab else ''}"
    if (signed.step, signed.seq, signed.digest) != (asked.step, asked.seq, asked.digest):
        return f"it decides on another request than record {asked.seq}"
    if signed.sha256 != asked.sha256:
        return f"record {asked.seq} is not the one that was approved: the chain before it changed"
    if signed.facts != asked.facts:
        if not asked.step:
            return "its text or its file is not the one that was signed"
        return "the facts it lists are not those that the gate showed"
    return ""


def _not_theirs(approval: Approval, person: Approver) -> str:
    if approval.by != person.name:
        return f"it names {approval.by[:40]!r}, but the key is {person.name}'s"
    return ""


def _not_allowed(approval: Approval, person: Approver, terms: Terms) -> str:
    asked = terms.asked
    if person.simulated and not (asked.lab and asked.run_class == "drill"):
        return f"{person.name} is simulated by drills, and this is not a drill in a lab"
    if approval.break_glass:
        return _glass(approval, terms)
    if approval.decision == "approve" and (why := _not_independent(person, terms)):
        return why
    if approval.decision == "withdraw":
        return ""
    if approval.role and approval.role not in person.roles:
        return f"{person.name} does not hold the role {approval.role[:40]!r}"
    if terms.takes_any_role and approval.decision == "approve":
        return ""
    if terms.roles and approval.role not in terms.roles:
        return f"the gate asks for {' or '.join(terms.roles)}, not for {approval.role!r}"
    return ""


def _not_independent(person: Approver, terms: Terms) -> str:
    if person.is_initiator(str(terms.first_record["initiator"])):
        return f"{person.name} started the run and cannot approve it"
    if person.is_initiator(*terms.begun_by):
        return f"{person.name} planned, submitted or drove the run and cannot approve it"
    return ""


def _glass(approval: Approval, terms: Terms) -> str:
    if not terms.break_glass:
        return "break-glass: the runbook does not allow it at this gate"
    if approval.decision != "approve":
        return "break-glass only approves"
    return "" if approval.reason.strip() else "break-glass needs a reason"


def _not_in_time(approval: Approval, key: TrustedKey, terms: Terms) -> str:
    if approval.issued_ms > terms.at_ms + SKEW_MS:
        advice = describe_clock_ahead(approval.by, approval.issued_ms, terms.at_ms)
        return f"it is dated {utc_text(approval.issued_ms)}: {advice}, and sign again"
    if approval.expires_ms < terms.at_ms:
        return (
            f"it expired at {utc_text(approval.expires_ms)}, and was signed"
            f" {spell_ms(terms.at_ms - approval.issued_ms)} ago by this machine's clock. If it is"
            f" newer than that, correct this clock or that of {approval.by}, and sign again"
        )
    return key.refuses(approval.issued_ms) or key.refuses(terms.at_ms)


def terms_of(asked: Asked, request: JsonObject, first_record: FirstRecord, at_ms: int) -> Terms:
    """Return what the record of a gate's request requires."""
    return Terms(
        asked=asked,
        roles=tuple(str(role) for role in request.get("roles", ())),
        break_glass=request.get("break_glass") is True,
        first_record=first_record,
        at_ms=at_ms,
        warnings=warnings_of(request),
    )
