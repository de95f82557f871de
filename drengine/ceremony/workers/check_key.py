"""Test one custodian's key file as soon as it is named, in a process of its own."""

from typing import NoReturn

from drengine.ceremony.crypto.jwe import SoftwareKey
from drengine.ceremony.crypto.recover import open_share
from drengine.ceremony.documents.domain import parse_security_domain
from drengine.ceremony.workers.channel import serve_once
from drengine.ceremony.workers.keys import open_key_file
from drengine.ceremony.workers.messages import KeySource, read_order
from drengine.common.errors import MOVE_CERTIFICATE, ShareError


def main() -> NoReturn:
    """Serve one request and end."""
    serve_once(lambda request, _: {"custodian": find_custodian(*read_order(request))})


def find_custodian(source: KeySource, domain_file: bytes) -> str:
    """Open a key, and return the x5t#S256 of its share. Without a domain, no share is opened."""
    key = open_key_file(source)
    if key.certificate and key.certificate.public_key() != key.private_key.public_key():
        raise ShareError(
            f"{key.path}: the private key does not belong to its certificate",
            hint="Give the certificate that belongs to this key with --cert.",
            hint_without_option=MOVE_CERTIFICATE,
        )
    if not domain_file:
        return ""
    domain = parse_security_domain(domain_file)
    try:
        return open_share(domain, key.certificate, SoftwareKey(key.private_key)).holder
    except ShareError:
        raise ShareError(
            f"{key.path} doesn't open any share of this security domain",
            hint="Use a key whose certificate was given when the domain was downloaded. If this is"
            " one, the domain file may be another HSM's, or this key's share may be damaged. Try"
            " another custodian's key.",
        ) from None
