"""Remove the encodings in which vaults and scripts keep a file, and recognize keys in them. Pure.

The readers of keys and domains and the guards against leaks all decode here, so an encoding can't
be accepted without being guarded.
"""

import base64
import json
import re
from collections.abc import Iterator
from typing import Final

from drengine.common.text import utf8_bytes

_MAX_LAYERS: Final = 3
"""A script encodes a file, `az keyvault secret set` may do so again, and `show` prints a string."""

MAX_GROWTH: Final = 8
"""How many times larger than its content a wrapped file can be, also in UTF-16."""

_KEY_LABEL: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----")
_PEM_BODY: Final = re.compile(rb"-----BEGIN [A-Z0-9 #]+-----([A-Za-z0-9+/=\s]+)-----END")
_BASE64_LINES: Final = re.compile(rb"(?<![A-Za-z0-9+/])[A-Za-z0-9+/]{60}[A-Za-z0-9+/\s]*")
_SEQUENCE: Final = rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)"
_PKCS_OID: Final = rb"\x06.\x2a\x86\x48\x86\xf7\x0d\x01"
_KEY_STRUCTURES: Final = (
    rb"\x02\x01\x00\x02[\x81\x82]",  # PKCS#1: version, modulus
    rb"\x02\x01[\x00\x01]\x30.\x06",  # PKCS#8: version, algorithm
    rb"\x02\x01\x01\x04[\x20\x30\x42]",  # SEC 1: version, private number
    _SEQUENCE + _PKCS_OID + rb"[\x05\x0c]",  # encrypted PKCS#8: a password-based cipher
    rb"\x02\x01\x03" + _SEQUENCE + _PKCS_OID,  # PKCS#12: version, content type
)
_KEY_DER: Final = re.compile(_SEQUENCE + b"(?:" + b"|".join(_KEY_STRUCTURES) + b")", re.DOTALL)


def unwrap(data: bytes) -> bytes:
    """Return the content of a file that is a JSON string or base64; any other file unchanged."""
    for _ in range(_MAX_LAYERS):
        text = utf8_bytes(data).strip()
        try:
            if text.startswith(b'"'):
                data = json.loads(text).encode()
            else:
                data = base64.b64decode(text.translate(None, b" \t\r\n"), validate=True)
        except ValueError:
            break
    return data


def decode_base64_start(text: bytes) -> bytes:
    """Decode base64 that may be cut off, and ignore any other characters in it."""
    letters = re.sub(rb"[^A-Za-z0-9+/]", b"", text)
    return base64.b64decode(letters[: len(letters) // 4 * 4])


def find_keys_in_pem(text: bytes) -> Iterator[bytes]:
    """Yield the DER of each PEM block that has a private key, whatever its label says."""
    for body in _PEM_BODY.findall(text):
        der = unwrap(body)
        if _KEY_DER.match(der):
            yield der


def has_private_key(data: bytes) -> bool:
    """Return whether data is a private key in any accepted encoding, or has one in its text."""
    content = unwrap(data)
    if _shows_key(content):
        return True
    text = content.replace(b"\0", b"").replace(b"\\r", b"").replace(b"\\n", b"\n")
    for lines in _BASE64_LINES.findall(text):
        decoded = decode_base64_start(lines)
        # A vault encodes a secret again that a script has already encoded.
        if _shows_key(decoded) or _shows_key(decode_base64_start(decoded)):
            return True
    return False


def _shows_key(data: bytes) -> bool:
    text = data.replace(b"\0", b"")  # PowerShell writes UTF-16
    return bool(_KEY_DER.match(data) or _KEY_LABEL.search(text)) or any(find_keys_in_pem(text))
