"""Write a value as canonical JSON, so that equal values have equal bytes and digests."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any, NoReturn

import msgspec

type Json = (
    bool | int | str | list[Json] | tuple[Json, ...] | dict[str, Json] | Mapping[str, Json] | None
)
JsonObject = Mapping[str, Any]
"""A JSON object whose values are checked where it is written: `canonical` refuses anything else."""


MAX_DEPTH = 40
SCALARS = frozenset({type(None), bool, int, str})


def no_float(text: str) -> NoReturn:
    """Refuse a number with a fraction or an exponent, NaN and Infinity; a hook for JSON parsers."""
    raise ValueError(f"has the number {text[:20]} where only whole ones are allowed")


_ENCODER = msgspec.json.Encoder(order="sorted", enc_hook=str.__str__)  # for subclasses of str
encode, encode_lines = _ENCODER.encode, _ENCODER.encode_lines
"""Encode values that are known to be plain; `encode_lines` writes one per line.

Use `canonical` for any other value.
"""
decode = msgspec.json.Decoder(float_hook=no_float).decode
"""Parse ordinary JSON quickly. It may refuse a text that `parse_strict` accepts."""


def plain(value: object, depth: int = 0) -> Json:
    """Return `value` as dicts, lists and scalars, refusing what canonical JSON cannot represent.

    Raises:
        ValueError: for floats, foreign types, non-string keys and nesting beyond `MAX_DEPTH`.
    """
    if depth > MAX_DEPTH:
        raise ValueError(f"nested deeper than {MAX_DEPTH} levels")
    if type(value) in SCALARS:
        return value  # type: ignore[return-value]
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, (dict, Mapping)):
        members: dict[str, Json] = {}
        for key, member in value.items():
            if not isinstance(key, str):
                raise ValueError(f"key {key!r} is not a string")
            members[str.__str__(key)] = plain(member, depth + 1)
        return members
    if isinstance(value, (list, tuple)):
        return [plain(member, depth + 1) for member in value]
    raise ValueError(f"{type(value).__name__} has no canonical form")


def canonical(value: object) -> bytes:
    """Return the canonical JSON bytes of `value`, without a trailing newline.

    Canonical means sorted keys, no white space, UTF-8, no escapes beyond those that JSON requires,
    and no floats: durations are whole milliseconds.

    Raises:
        ValueError: see `plain`.
    """
    return encode(value if _is_plain(value, MAX_DEPTH) else plain(value))


def encode_indented(value: object) -> bytes:
    """Return a plain value as `json.dumps` sorts and indents it, with a fraction of its memory."""
    return msgspec.json.format(encode(value), indent=2)


def _is_plain(value: object, levels_left: int) -> bool:
    """Whether `value` has only dicts with string keys, lists and scalars, so it needs no copy.

    Subclasses and tuples don't count, nor does nesting deeper than `levels_left`.
    """
    value_type = type(value)
    if value_type in SCALARS:
        return True
    if not levels_left or (value_type is not dict and value_type is not list):
        return False
    if value_type is dict:
        for key in value:  # type: ignore[attr-defined]
            if type(key) is not str:
                return False
        value = value.values()  # type: ignore[attr-defined]
    # A loop is twice as fast as `all()`.
    for member in value:  # type: ignore[attr-defined]
        if type(member) not in SCALARS and not _is_plain(member, levels_left - 1):
            return False
    return True


def digest(value: object) -> str:
    """Return the SHA-256 of the canonical bytes of `value` as 64 lower-case hex digits."""
    return hashlib.sha256(canonical(value)).hexdigest()


def sha256_hex(data: bytes) -> str:
    """Return the SHA-256 of `data` as 64 lower-case hex digits."""
    return hashlib.sha256(data).hexdigest()


def parse_strict(text: str) -> Any:
    """Parse JSON that need not be canonical.

    Raises:
        ValueError: it is not JSON, is nested too deep, or has a duplicate key, a float or NaN.
    """
    try:
        return _DECODER.decode(text)
    except json.JSONDecodeError as error:
        problem = error.msg.removesuffix(" at")
        raise ValueError(f"{problem} at line {error.lineno}, column {error.colno}") from None
    except RecursionError:
        raise ValueError("nested too deep") from None


def parse_file(text: str) -> Any:
    """Parse a file's text with `parse_strict`, which refuses duplicate keys and floats.

    Raises:
        ValueError: it is refused. The message is worded to follow the file's name: "is empty".
    """
    try:
        return parse_strict(text)
    except ValueError as error:
        raise ValueError(f"is not JSON: {error}" if text.strip() else "is empty") from None


def parse_canonical(data: bytes) -> dict[str, Any]:
    """Return the JSON object whose canonical bytes are exactly `data`.

    Raises:
        ValueError: the data is not JSON, not in canonical form, or not an object.
    """
    doc = _parse_quickly(data)
    if doc is not None:
        return doc
    doc = parse_strict(data.decode("utf-8"))
    if canonical(doc) != data:
        if data.endswith(b"\r"):
            raise ValueError("has the line ends of Windows (CR LF): copy the files again as binary")
        raise ValueError("is not in canonical form")
    if not isinstance(doc, dict):
        raise ValueError("is not a JSON object")
    return doc


def _parse_quickly(data: bytes) -> dict[str, Any] | None:
    """The fast path of `parse_canonical`; return None if the slow path must decide.

    msgspec parses and re-encodes the data in native code. If the bytes come out the same, they are
    canonical, except that msgspec does not limit the depth.
    """
    try:
        doc = decode(data)
        is_canonical = type(doc) is dict and encode(doc) == data and is_shallow(data)
    except ValueError, RecursionError:
        return None
    return doc if is_canonical else None


def is_shallow(data: bytes) -> bool:
    """Whether a JSON text is certainly nested no deeper than `MAX_DEPTH` levels.

    Raises:
        ValueError, RecursionError: the text has more brackets than that, and cannot be parsed.
    """
    # Counting all brackets, also those in strings, is usually enough.
    brackets = data.count(b"{") + data.count(b"[")
    return brackets <= MAX_DEPTH or _is_plain(decode(data), MAX_DEPTH)


def parse_line(data: bytes) -> dict[str, Any]:
    """Return the JSON object of a file that is one canonical line, including its newline.

    Raises:
        ValueError: the newline is missing, or the line is not a JSON object in canonical form.
    """
    if not data.endswith(b"\n"):
        raise ValueError("does not end with a newline")
    return parse_canonical(data[:-1])


def _refuse_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build an object for the JSON decoder; raise ValueError if a key appears twice."""
    members = dict(pairs)
    if len(members) != len(pairs):
        names = [name for name, _ in pairs]
        duplicate = next(name for name in members if names.count(name) > 1)
        raise ValueError(f"key {duplicate[:60]!r} is there twice")
    return members


_DECODER = json.JSONDecoder(
    object_pairs_hook=_refuse_duplicate_keys, parse_float=no_float, parse_constant=no_float
)


class Fact:
    """Mixin: a frozen dataclass that can be written into the journal."""

    def to_json(self) -> dict[str, Any]:
        """Return the fact as plain JSON."""
        return asdict(self)  # type: ignore[call-overload, no-any-return]


def as_record[Record](document: JsonObject, kind: type[Record]) -> Record:
    """Return the dataclass, with those inside it, that `Fact.to_json` has written."""
    return msgspec.convert(plain(document), kind)
