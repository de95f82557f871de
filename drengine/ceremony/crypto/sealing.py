"""Seal one share to the combiner's one-time key, and open a sealed share.

The JWE's header binds the share to one request, one custodian and one statement, and the
authentication tag covers the header.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import load_der_public_key

from drengine.ceremony.crypto.jwe import Entropy, SoftwareKey, open_with, seal_to_key
from drengine.ceremony.crypto.shamir import Share
from drengine.ceremony.documents.encoding import KeyAgreement, encode_base64url, parse_jwe
from drengine.errors import CeremonyError, InputFileError, ShareError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

    from drengine.ceremony.documents.contribution import Contribution, Statement
    from drengine.ceremony.documents.request import CeremonyRequest

MIN_COMBINER_BITS: Final = 3072
_BINDING_HEADERS: Final = ("req", "att", "x5t#S256")


def combiner_key_of(request: CeremonyRequest) -> RSAPublicKey:
    """Return the combiner's one-time public key; refuse it unless it is RSA-3072 or larger."""
    try:
        key = load_der_public_key(request.combiner_key)
    except (ValueError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, RSAPublicKey) or key.key_size < MIN_COMBINER_BITS:
        raise InputFileError(
            f"reading the ceremony request: the combiner's key is not RSA with at least "
            f"{MIN_COMBINER_BITS} bits",
            hint="The combiner opens a new ceremony with 'drengine ceremony open'.",
        )
    return key


def seal_share(
    share: Share, request: CeremonyRequest, statement: Statement, entropy: Entropy
) -> str:
    """Seal a share to the request's combiner; return the compact JWE."""
    key = combiner_key_of(request)
    kid = _key_id(request.combiner_key)
    return seal_to_key(share.to_bytes(), key, kid, entropy, _binding_headers(statement)).to_text()


def check_binding(contribution: Contribution, request: CeremonyRequest) -> None:
    """Check that a sealed share's header names this request. No private key is needed.

    Raises:
        ShareError: its header names another request, custodian, statement or combiner.
    """
    statement = contribution.statement
    try:
        jwe = parse_jwe(
            contribution.share,
            KeyAgreement.RSA,
            kid=_key_id(request.combiner_key),
            extra_names=_BINDING_HEADERS,
        )
    except CeremonyError as error:
        raise ShareError(
            f"the sealed share of {statement.custodian} is refused: {error.message}"
        ) from None
    if dict(jwe.extra) != _binding_headers(statement):
        raise ShareError(
            f"the sealed share of {statement.custodian} is bound to another request, custodian "
            "or statement than it travels with",
            hint="Ask this custodian to contribute to this ceremony's request.",
        )


def open_sealed_share(
    contribution: Contribution, request: CeremonyRequest, private_key: RSAPrivateKey
) -> Share:
    """Decrypt a contribution's share with the one-time key, which also authenticates its header."""
    check_binding(contribution, request)
    statement = contribution.statement
    who = f"{statement.custodian} ({statement.x5t_256})"
    try:
        plaintext = open_with(
            parse_jwe(contribution.share, KeyAgreement.RSA, extra_names=_BINDING_HEADERS),
            SoftwareKey(private_key),
        )
    except CeremonyError as error:
        raise ShareError(
            f"the sealed share of {who} does not open: {error.message}",
            hint="It was changed on its way. Ask this custodian for the file again.",
        ) from None
    return Share.from_bytes(plaintext, who)


def _binding_headers(statement: Statement) -> dict[str, str]:
    return {"req": statement.request, "att": statement.digest, "x5t#S256": statement.x5t_256}


def _key_id(combiner_key: bytes) -> str:
    return encode_base64url(hashlib.sha256(combiner_key).digest())
