"""Ask to join a kit. Run again by a custodian, it is the yearly proof of key and domain file."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from drengine.app.home import Home
from drengine.app.kit.identity import default_key_file, own_folder
from drengine.app.kit.kit import Kit
from drengine.app.kit.unpack import REQUESTS
from drengine.ceremony.documents.domain import SecurityDomain, parse_security_domain
from drengine.ceremony.domain_file import read_domain_file
from drengine.ceremony.register.enroll import Keys, NewKeys, enroll, make_keys
from drengine.ceremony.session.contribute import with_digest
from drengine.ceremony.workers.messages import KeySource, TokenSource
from drengine.errors import DomainError, InputError, KitRefused, ShareError
from drengine.kit.people import Custody, JoinRequest, read_request
from drengine.kit.version import has_end
from drengine.model.secret import Secret
from drengine.trust.keys import PUBLIC_SUFFIX


@dataclass(frozen=True, slots=True)
class Custodian:
    """What a custodian brings; without `signing_key`, this home's own or a new one is used."""

    holder: KeySource | TokenSource
    signing_key: Path | None
    domain: SecurityDomain | None
    location: str


def shown_domain(kit: Kit | None, path: Path) -> SecurityDomain:
    """Read a custodian's copy of the security domain.

    Raises:
        DomainError: it isn't the file that the kit describes.
    """
    expected = kit.content.domain["sha256"] if kit else ""
    # An editor may have changed the encoding or line ends of this copy, or of the one init read.
    domain = parse_security_domain(with_digest(read_domain_file(path, sha256=expected), expected))
    if expected and domain.sha256 != expected:
        raise DomainError(
            f"{path} isn't this estate's security domain file: its SHA-256 is {domain.sha256}, and"
            f" the kit expects {expected}",
            hint="Get an unchanged copy from another custodian. If the security domain was"
            " downloaded again, an owner runs: drengine init --sd-file FILE",
        )
    return domain


def prove_custody(
    home: Home, kit: Kit | None, request: JoinRequest, custodian: Custodian, passphrase: Secret
) -> Custody:
    """Let the custodian's key open a challenge, never a share, and sign the register entry.

    Raises:
        ShareError: a key can't be opened, or has no share of the security domain.
    """
    secret, domain = passphrase.reveal().encode(), custodian.domain
    signing = custodian.signing_key or signing_key_file(home)
    if custodian.signing_key is None and not signing.exists():
        make_keys(request.name, NewKeys(signing), None, secret)
    entry, proof = enroll(
        Keys(custodian.holder, KeySource(signing, None, secret)),
        name=request.name,
        location=custodian.location or "not stated",
        contact=request.contact or "not stated",
        at_ms=request.at_ms,
    )
    holders = kit.content.domain["custodians"] if kit else domain.custodians if domain else None
    if holders is not None and not entry.is_among(holders):
        raise ShareError(
            f"your certificate {entry.x5t_256} has no share of this estate's security domain",
            hint="Give the key whose certificate was used when the security domain was downloaded.",
        )
    return Custody(entry, proof, domain.sha256 if domain else "")


def signing_key_file(home: Home) -> Path:
    """Return the key with which this home's custodian signs in a ceremony."""
    return own_folder(home) / "signing.key"


def set_keys_aside(home: Home) -> None:
    """Rename this home's keys, so that new ones are created. They may still open something."""
    key, mark = default_key_file(home), home.clock().now_ms()
    for path in (key, key.with_suffix(PUBLIC_SUFFIX), signing_key_file(home)):
        if path.exists():
            path.rename(path.with_name(f"old-{mark}-{path.name}"))


def request_name(request: JoinRequest) -> str:
    """Return the name of a signed request's file in the kit."""
    return f"{REQUESTS}/{request.digest[:24]}.json"


def submit(kit: Kit, data: bytes, what: str = "the request") -> JoinRequest:
    """Put a signed request into the kit.

    Raises:
        InputError: it is not one, or its key can't be admitted.
    """
    try:
        request = read_request(data)
    except ValueError as error:
        raise InputError(
            f"{what} is not a request to join ({error})",
            hint="'drengine join --out FILE' writes one.",
        ) from None
    if known := kit.content.people.register.owner_of(request.key.keyid):
        person, key = known
        if has_end(key):
            text = f"this key of {person.name} was retired, or has an end date"
            raise InputError(text, hint="Create a new one: drengine join --new-key")
        if person.name != request.name:
            text = f"the kit knows this key under the name {person.name}"
            raise InputError(text, hint=f"Join with --name {person.name}.")
    if not kit.storage.create(name := request_name(request), data):
        raise KitRefused(f"{name} in the kit has other content", hint="Run 'drengine join' again.")
    return request
