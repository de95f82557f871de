"""Convert between bytes and base64 text. Pure.

The readers refuse foreign characters, but accept more than one text for the same bytes. Where a
signature or a stored format needs the one canonical text, write the bytes again and compare.
"""

import base64


def encode_base64(data: bytes) -> str:
    """Write bytes as ordinary base64."""
    return base64.b64encode(data).decode("ascii")


def decode_base64(text: str) -> bytes:
    """Read ordinary base64; raise `ValueError` if it is invalid."""
    return base64.b64decode(text, validate=True)


def encode_base64url(data: bytes) -> str:
    """Write bytes as base64url without padding."""
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def decode_base64url(text: str) -> bytes:
    """Read base64url, with or without padding; raise `ValueError` if it is invalid."""
    unpadded = text.rstrip("=")
    return base64.b64decode(unpadded + "=" * (-len(unpadded) % 4), altchars=b"-_", validate=True)
