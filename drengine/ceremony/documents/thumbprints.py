"""Compute the thumbprints by which a security domain can name a custodian's certificate."""

from __future__ import annotations

import base64
import hashlib

from drengine.ceremony.documents.encoding import encode_base64url


def thumbprints_of(der: bytes) -> tuple[str, str]:
    """Return a certificate's x5t#S256, and what Terraform's azurerm provider sends in its place.

    The provider hashes the base64 text of the certificate instead of its bytes. It also pads the
    result, but the padding is removed when a domain is read. Source: `securityDomainDownload` in
    the provider's package `managedhsm`.
    """
    standard = hashlib.sha256(der).digest()
    terraform = hashlib.sha256(base64.b64encode(der)).digest()
    return encode_base64url(standard), encode_base64url(terraform)
