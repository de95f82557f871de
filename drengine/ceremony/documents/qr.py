"""Show a message as a QR code, so that it can leave a machine without a network.

The code contains the message's bytes unchanged. Codes are read with a scanner or a phone; the
commands take the text on standard input. No other module imports `segno`.
"""

import io
from typing import Final

import segno

from drengine.common.errors import CeremonyError

MAX_CODE_BYTES: Final = 2953
"""The capacity of the largest QR code: version 40 with the lowest error correction."""


def png_code(content: bytes) -> bytes:
    """Return a message as a QR code in a PNG image."""
    picture = io.BytesIO()
    _make_code(content).save(picture, kind="png", scale=6, border=4)
    return picture.getvalue()


def terminal_code(content: bytes) -> str:
    """Return a message as a QR code of half-block characters; the terminal needs enough rows."""
    text = io.StringIO()
    _make_code(content).terminal(out=text, border=2, compact=True)
    return text.getvalue()


def _make_code(content: bytes) -> segno.QRCode:
    if len(content) > MAX_CODE_BYTES:
        raise CeremonyError(
            f"the message has {len(content)} bytes; one QR code holds {MAX_CODE_BYTES}",
            hint="Send the file instead.",
        )
    # Use the lowest error correction: a screen has no dirt on it, and smaller codes scan faster.
    return segno.make_qr(content, error="l", mode="byte", boost_error=False)
