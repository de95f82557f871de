"""Read base64url, JSON and compact JWEs from outside, strictly.

Only one spelling of each value is accepted, so that two readers cannot see different things in
the same bytes. Size and nesting are limited before anything is parsed.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NoReturn

from drengine.common import base64_text
from drengine.common.base64_text import encode_base64url
from drengine.common.errors import CeremonyError
from drengine.common.text import utf8_bytes

_BASE64URL: Final = re.compile(r"[A-Za-z0-9_-]*\Z")
# A security domain with ten custodians and sixteen parts has 30 brackets.
_MAX_BRACKETS: Final = 128
# Every quote starts a match, even an unterminated one, so matching takes linear time.
_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+(?:"|\\?\Z)', re.DOTALL)
_DIGEST_BYTES: Final = 32


def decode_base64url(text: str, where: str) -> bytes:
    """Read base64url without padding, in its one canonical spelling."""
    if not _BASE64URL.match(text) or len(text) % 4 == 1:
        raise CeremonyError(f"{where} is not base64url without padding")
    data = base64_text.decode_base64url(text)
    if encode_base64url(data) != text:
        raise CeremonyError(f"{where} is base64url with stray bits at its end")
    return data


def load_json(data: bytes, *, max_bytes: int, max_brackets: int = _MAX_BRACKETS) -> object:
    """Parse one JSON document after its size and nesting were checked.

    UTF-16 and a byte-order mark are read: Windows tools write them when they save.

    Raises:
        CeremonyError: too large, too nested, not JSON, or with a repeated member.
    """
    if len(data) > max_bytes:
        raise CeremonyError(f"it has {len(data)} bytes; drengine reads at most {max_bytes}")
    data = utf8_bytes(data)
    if count_brackets(data) > max_brackets:
        raise CeremonyError(f"it has more than {max_brackets} nested objects and lists")
    try:
        return json.loads(
            data.decode("utf-8"),
            object_pairs_hook=_unique_members,
            parse_float=_refuse_number,
            parse_constant=_refuse_number,
        )
    except UnicodeDecodeError:
        raise CeremonyError("it is not UTF-8 text") from None
    except json.JSONDecodeError as error:
        problem = error.msg.removesuffix(" at")
        raise CeremonyError(
            f"it is not JSON: {problem} at line {error.lineno} column {error.colno}"
        ) from None
    except ValueError:
        # The only remaining cause is an integer with thousands of digits.
        raise CeremonyError("it holds a number of unreasonable size") from None


def count_brackets(data: bytes) -> int:
    """Count the objects and lists in a JSON text, ignoring brackets inside strings."""
    without_strings = _STRING.sub(b"", data)
    return without_strings.count(b"{") + without_strings.count(b"[")


def _unique_members(pairs: Sequence[tuple[str, object]]) -> dict[str, object]:
    """Build a JSON object for `json.loads`; refuse one that has the same member twice."""
    by_name: dict[str, object] = {}
    for name, value in pairs:
        if name in by_name:
            raise CeremonyError(f"the member {name[:64]!r} is there twice in one object")
        by_name[name] = value
    return by_name


def _refuse_number(text: str) -> NoReturn:
    """Refuse a float, NaN or Infinity that `json.loads` has found; only integers are allowed."""
    raise CeremonyError(f"the number {text[:32]!r} is not an integer")


def members(value: object, names: Sequence[str], where: str) -> Mapping[str, object]:
    """Return `value` if it is an object with exactly these members; otherwise refuse it.

    `where` is what the error message calls the value.
    """
    if not isinstance(value, dict):
        raise CeremonyError(f"{where} is not an object")
    for name in names:
        if name not in value:
            raise CeremonyError(f"{where} has no member {name!r}")
    extra = sorted(str(name)[:64] for name in value if name not in names)
    if extra:
        raise CeremonyError(f"{where} has the unknown member {extra[0]!r}")
    return value


def elements(value: object, where: str, *, least: int, most: int) -> Sequence[object]:
    """Return `value` if it is a list of `least` to `most` elements; otherwise refuse it."""
    if not isinstance(value, list):
        raise CeremonyError(f"{where} is not a list")
    if not least <= len(value) <= most:
        raise CeremonyError(f"{where} has {len(value)} elements; expected {least} to {most}")
    return value


def text(value: object, where: str) -> str:
    """Return `value` if it is a string; otherwise refuse it."""
    if not isinstance(value, str):
        raise CeremonyError(f"{where} is not a string")
    return value


def integer(value: object, where: str) -> int:
    """Return `value` if it is an integer and not a boolean; otherwise refuse it."""
    if not isinstance(value, int) or isinstance(value, bool):
        raise CeremonyError(f"{where} is not an integer")
    return value


def literal(value: object, expected: str, where: str) -> None:
    """Refuse `value` unless it is the expected string."""
    if value != expected:
        actual = repr(value[:64]) if isinstance(value, str) else "something else"
        raise CeremonyError(f"{where} is {actual}; drengine knows only {expected!r}")


def thumbprint(value: object, where: str) -> str:
    """Return `value` if it is an x5t#S256: the canonical base64url of a SHA-256."""
    encoded = text(value, where)
    if len(decode_base64url(encoded, where)) != _DIGEST_BYTES:
        raise CeremonyError(f"{where} is not the base64url of a SHA-256")
    return encoded


CONTENT_ENCRYPTION: Final = "A256CBC-HS512"
IV_BYTES: Final = 16
TAG_BYTES: Final = 32
BLOCK_BYTES: Final = 16
MAX_JWE_CHARACTERS: Final = 512 * 1024
_MAX_HEADER_BYTES: Final = 1024
# RSA-2048 to RSA-8192
_MIN_WRAPPED_BYTES: Final = 256
_MAX_WRAPPED_BYTES: Final = 1024
_SEGMENTS: Final = 5


class KeyAgreement(Enum):
    """How a JWE's content key is obtained: known to both sides, or wrapped with RSA."""

    DIRECT = "dir"
    RSA = "RSA-OAEP-256"


@dataclass(frozen=True, slots=True)
class CompactJwe:
    """A well-formed JWE. Nothing in it is authenticated yet.

    Attributes:
        header_text: the first segment exactly as it was written, because the tag covers that text.
        extra: header members that Azure doesn't write; only a ceremony's sealed shares have any.
    """

    header_text: str
    kid: str
    wrapped_key: bytes
    iv: bytes
    ciphertext: bytes
    tag: bytes
    extra: Mapping[str, str] = field(default_factory=dict)

    def to_text(self) -> str:
        """Return the five segments joined by dots."""
        binary_segments = (self.wrapped_key, self.iv, self.ciphertext, self.tag)
        return ".".join((self.header_text, *map(encode_base64url, binary_segments)))


def write_header(agreement: KeyAgreement, kid: str, extra: Mapping[str, str] | None = None) -> str:
    """Return a JWE's header in base64url, with its members in the order that Azure writes."""
    header = {"alg": agreement.value, "enc": CONTENT_ENCRYPTION, "kid": kid, **(extra or {})}
    header_json = json.dumps(header, separators=(",", ":"))
    return encode_base64url(header_json.encode("ascii"))


def parse_jwe(
    written: str,
    agreement: KeyAgreement,
    *,
    kid: str | None = None,
    extra_names: Sequence[str] = (),
) -> CompactJwe:
    """Split a compact JWE into its segments, and check its header and every length.

    Parameters:
        kid: the only key id allowed; None allows any, because Azure puts a random
            one on shares.
        extra_names: header members that must be there besides Azure's own.
    """
    if len(written) > MAX_JWE_CHARACTERS:
        raise CeremonyError(f"it has {len(written)} characters, over {MAX_JWE_CHARACTERS}")
    segments = written.split(".")
    if len(segments) != _SEGMENTS:
        raise CeremonyError(f"it has {len(segments)} segments; a compact JWE has {_SEGMENTS}")
    names = ("header", "wrapped key", "initialisation vector", "ciphertext", "tag")
    header, wrapped, iv, ciphertext, tag = (
        decode_base64url(segment, f"its {name}")
        for segment, name in zip(segments, names, strict=True)
    )
    header_kid, extra = _read_header(header, agreement, extra_names)
    if kid is not None and header_kid != kid:
        raise CeremonyError(f"its header names the key {header_kid[:64]!r}, not {kid!r}")
    _check_lengths(agreement, wrapped, iv, ciphertext, tag)
    return CompactJwe(segments[0], header_kid, wrapped, iv, ciphertext, tag, extra)


# The order of the members is free, since the tag covers the header as it was written.
def _read_header(
    data: bytes, agreement: KeyAgreement, extra_names: Sequence[str]
) -> tuple[str, dict[str, str]]:
    """Check a JWE header, and return its key id and its extra members."""
    names = ("alg", "enc", "kid", *extra_names)
    try:
        header = members(load_json(data, max_bytes=_MAX_HEADER_BYTES), names, "it")
    except CeremonyError as error:
        raise CeremonyError(f"its header is refused: {error.message}") from None
    literal(header["alg"], agreement.value, "its header's 'alg'")
    literal(header["enc"], CONTENT_ENCRYPTION, "its header's 'enc'")
    extra = {name: text(header[name], f"its header's {name!r}") for name in extra_names}
    return text(header["kid"], "its header's 'kid'"), extra


# Accepting a shorter tag would mean accepting bytes that are not authenticated.
def _check_lengths(
    agreement: KeyAgreement, wrapped: bytes, iv: bytes, ciphertext: bytes, tag: bytes
) -> None:
    if agreement is KeyAgreement.DIRECT and wrapped:
        raise CeremonyError("its wrapped key is not empty, as it must be with 'dir'")
    if agreement is KeyAgreement.RSA and not (
        _MIN_WRAPPED_BYTES <= len(wrapped) <= _MAX_WRAPPED_BYTES
    ):
        raise CeremonyError(
            f"its wrapped key has {len(wrapped)} bytes; RSA-2048 or larger has "
            f"{_MIN_WRAPPED_BYTES} to {_MAX_WRAPPED_BYTES}"
        )
    if len(iv) != IV_BYTES:
        raise CeremonyError(f"its initialisation vector has {len(iv)} bytes, not {IV_BYTES}")
    if len(tag) != TAG_BYTES:
        raise CeremonyError(
            f"its authentication tag has {len(tag)} bytes, not {TAG_BYTES}: it was cut or altered"
        )
    if not ciphertext or len(ciphertext) % BLOCK_BYTES:
        raise CeremonyError(f"its ciphertext has {len(ciphertext)} bytes, not complete AES blocks")
