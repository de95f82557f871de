"""Read certificates and compute their thumbprints.

Dates and chains are not checked: custodians' certificates are self-signed and often expired,
and only identify a key.
"""

import warnings
from collections.abc import Container, Iterator
from contextlib import contextmanager
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

from drengine.ceremony.documents.domain import thumbprints_of
from drengine.common.errors import CeremonyError
from drengine.common.keyfiles.certificates import certificates_in, last_of_chain

_MAX_SUBJECT: Final = 256


@contextmanager
def _without_warnings() -> Iterator[None]:
    # The library warns about serial numbers and names that violate X.520. Neither matters here,
    # and the user can't do anything about them.
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        yield


def load_certificate(data: bytes) -> x509.Certificate:
    """Read one certificate. From a chain, return the one that issued none of the others.

    Raises:
        CeremonyError: the data has no readable certificate, has several that don't form a chain,
            or the public key cannot be read.
    """
    try:
        with _without_warnings():
            certificates = certificates_in(data)
            certificate = last_of_chain(certificates)
    except ValueError, x509.InvalidVersion:
        certificates = []
        certificate = None
    if not certificates:
        raise CeremonyError("it is not an X.509 certificate in PEM or DER")
    if certificate is None:
        raise CeremonyError(
            f"it holds {len(certificates)} certificates; which one is meant is not sure"
        )
    try:
        # The library parses the key lazily. Refuse a broken key here, not where it is used.
        certificate.public_key()
    except ValueError, UnsupportedAlgorithm:
        raise CeremonyError("its public key cannot be read") from None
    return certificate


def subject_of(certificate: x509.Certificate) -> str:
    """Return the subject for display, with control characters replaced by question marks."""
    try:
        with _without_warnings():
            subject = certificate.subject.rfc4514_string()
    except ValueError, TypeError:
        return "(unreadable)"
    return "".join(char if char.isprintable() else "?" for char in subject[:_MAX_SUBJECT])


def thumbprint_of(certificate: x509.Certificate) -> str:
    """Return the x5t#S256 of a certificate: base64url of the SHA-256 of its DER."""
    standard, _ = thumbprints_of(certificate.public_bytes(Encoding.DER))
    return standard


def listed_thumbprint(certificate: x509.Certificate, custodians: Container[str]) -> str:
    """Return the certificate's thumbprint as `custodians` lists it; empty if it isn't listed.

    `custodians` has thumbprints. A certificate has two possible ones: the standard x5t#S256, and
    the variant that Terraform's provider computes.
    """
    thumbprints = thumbprints_of(certificate.public_bytes(Encoding.DER))
    return next((thumbprint for thumbprint in thumbprints if thumbprint in custodians), "")
