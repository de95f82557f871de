"""Mask secrets in the output of a command, including their usual encodings."""

from __future__ import annotations

import base64
import json
import os
import re
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote, quote_plus, unquote

from drengine.model.secret import MASK, Secret

_SHORTEST_PART: Final = 4
"""A shorter part of a secret, such as a line with only a brace, would mask ordinary output."""

_SHORTEST_URL_PART: Final = 16
"""Shorter parts of a URL are usually words or API versions, and not its key."""

_ALSO_ESCAPED: Final = ("[&<>]", "[&<>+'`]")
"""The characters that the JSON writers of Go and .NET escape, but Python's doesn't."""

_LINE_BREAKS: Final = b"\r\n"
_HIDDEN: Final = b"\xff"  # never part of UTF-8


class Masker:
    """Masks secrets in output, regardless of letter case and line breaks.

    Attributes:
        margin: the number of extra bytes that callers must keep before a tail, so that a secret
            is still found if the tail begins in the middle of it.
    """

    def __init__(self, secrets: Iterable[Secret]) -> None:
        texts = (part for secret in secrets for part in _with_url_parts(secret.reveal()))
        forms = (form for text in texts for form in _encoded_forms(text))
        self._forms = {form.translate(None, _LINE_BREAKS).lower() for form in forms} - {b""}
        self.margin = 3 * max(map(len, self._forms), default=0)

    def tail(self, written: bytes, size: int) -> bytes:
        """Return the last `size` bytes, with a mask on each line that has a part of a secret."""
        masked = bytearray(written.replace(_HIDDEN, b"\xfe"))
        # Secrets are searched without line breaks; `offsets` leads back to the original bytes.
        offsets = [offset for offset, byte in enumerate(written) if byte not in _LINE_BREAKS]
        joined = written.translate(None, _LINE_BREAKS).lower()
        for form in self._forms:
            start = joined.find(form)
            while start >= 0:
                end = start + len(form)
                for offset in offsets[start:end]:
                    masked[offset] = ord(_HIDDEN)
                start = joined.find(form, end)
        return re.sub(_HIDDEN + b"+", MASK.encode(), masked[-size:])


def _with_url_parts(text: str) -> Iterator[str]:
    """Yield a secret and, if it is a URL, the parts that clients such as curl print separately."""
    yield text
    if url := re.fullmatch(r"\w+://(?:[^/:@]*:([^/@]*)@)?[^/?]*(.*)", text.strip()):
        password, target = url[1] or "", url[2]
        parts = [part for part in re.split("[/?&=]", target) if len(part) >= _SHORTEST_URL_PART]
        parts += [part for part in (password, target) if len(part) >= _SHORTEST_PART]
        yield from (*parts, *map(unquote, parts))


def _encoded_forms(text: str) -> Iterator[bytes]:
    """Yield a secret and each of its lines as plain text, Base64, JSON and URL encoding."""
    whole = os.fsencode(text.strip())
    parts = [line.strip() for line in whole.splitlines()]
    # Base64 depends on what precedes the secret, as in `user:token`. The characters at both ends
    # also depend on its neighbors.
    for shift, start in enumerate((0, 2, 3)):
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            encoded = encode(bytes(shift) + whole)
            parts += [encoded[start:], encoded[start : (shift + len(whole)) * 4 // 3]]
    for form in (whole, *(part for part in parts if len(part) >= _SHORTEST_PART)):
        escaped = json.dumps(os.fsdecode(form))[1:-1]
        urls = [
            quote_url(form, safe)
            for quote_url in (quote, quote_plus)
            for safe in ("", "/", "!*'()")
        ]
        urls += [url.replace("~", "%7E") for url in urls]
        yield form
        for characters in _ALSO_ESCAPED:
            yield re.sub(characters, lambda match: f"\\u{ord(match[0]):04x}", escaped).encode()
        yield from map(str.encode, (escaped, escaped.replace("/", "\\/"), *urls))
