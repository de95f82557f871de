"""Read the members of a ceremony's messages, each with its type and limits.

Digests and signatures cover a message's canonical JSON. A file may have any layout, but a line of a
transcript must be canonical, because the next line has the digest of its bytes.
"""

import re
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from typing import Annotated, Any, Final

import msgspec

from drengine.ceremony.documents import encoding
from drengine.common.base64_text import encode_base64url
from drengine.common.canonical_json import canonical
from drengine.common.errors import CeremonyError, InputFileError
from drengine.common.text import utf8_bytes

MAX_TEXT: Final = 240
_HexDigest = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
_Ascii = Annotated[str, msgspec.Meta(pattern=r"^[\x00-\x7f]*\Z")]
_INVISIBLE: Final = re.compile(
    "[\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200f\u202a-\u202e"
    "\u2060-\u206f\u2800\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufff8"
    "\U00013441\U00013442\U00016fe4"
    "\U0001bca0-\U0001bca3\U0001d159\U0001d173-\U0001d17a\U000e0000-\U000e0fff]"
)
"""Unicode's Default_Ignorable_Code_Point, including fillers, and other characters that render as
nothing: the blank Braille pattern, blank hieroglyphs, the Khitan filler and the null notehead."""
_LAST_MS: Final = 253_402_300_799_999
"""The end of the year 9999."""

CLASSES: Final = ("drill", "incident")


def read_canonical[T](
    data: bytes,
    kind: str,
    read: Callable[[Fields], T],
    *,
    max_bytes: int,
    max_brackets: int = 128,
    any_layout: bool = False,
) -> T:
    """Parse a message of the type `kind`; `read` must read every one of its members.

    What editors, terminals and mail programs add is ignored: a byte-order mark, UTF-16 and blank
    lines. Digests are computed from the returned object, never from `data`.

    Parameters:
        any_layout: also accept other indentation, escapes and order of members.

    Raises:
        CeremonyError: the message is too large, is not canonical, has another type, or has an
            unknown member.
    """
    content = utf8_bytes(data).strip()
    message = encoding.load_json(content, max_bytes=max_bytes, max_brackets=max_brackets)
    if not isinstance(message, dict) or "type" not in message:
        raise CeremonyError("it is not a message of a ceremony")
    encoding.literal(message["type"], kind, "its 'type'")
    try:
        canonical_bytes = canonical(message)
    except ValueError:
        raise CeremonyError("it holds something that has no canonical form") from None
    if canonical_bytes != content and not any_layout:
        raise CeremonyError("it is not in canonical form: it was written or changed manually")
    return read_object({name: message[name] for name in message if name != "type"}, "it", read)


def read_document[T](
    data: bytes,
    kind: str,
    read: Callable[[Fields], T],
    *,
    what: str,
    max_bytes: int,
    hint: str = "",
) -> T:
    """Parse a message from a file, which an editor may have saved in another layout.

    Raises:
        InputFileError: the message is invalid. The error names it as `what` and carries `hint`.
    """
    try:
        return read_canonical(data, kind, read, max_bytes=max_bytes, any_layout=True)
    except CeremonyError as error:
        raise InputFileError(f"reading {what}: {error.message}", hint=hint) from None


def read_object[T](value: object, where: str, read: Callable[[Fields], T], inside: str = "") -> T:
    """Read a JSON object with `read`, and refuse it if a member is missing or wasn't read.

    Error messages call the object `where`, and prefix the names of its members with `inside`.
    """
    if not isinstance(value, dict):
        raise CeremonyError(f"{where} is not an object")
    reader = Fields(value, where, inside)
    parsed = read(reader)
    if extra := sorted(str(name)[:64] for name in value if name not in reader.names_read):
        raise CeremonyError(f"{where} has the unknown member {extra[0]!r}")
    return parsed


class Fields:
    """A reader for the members of one JSON object.

    Each method returns one member, and raises `CeremonyError` if the member is missing or invalid.
    """

    def __init__(self, members: Mapping[str, object], where: str, inside: str) -> None:
        self._members = members
        self._where = where
        self._inside = inside
        self.names_read: set[str] = set()

    def raw(self, name: str) -> object:
        """Return a member without checking its type, and mark it as read; refuse a missing one."""
        if name not in self._members:
            raise CeremonyError(f"{self._where} has no member {name!r}")
        self.names_read.add(name)
        return self._members[name]

    def _quote_name(self, name: str) -> str:
        return f"'{self._inside}{name}'"

    def typed[T](self, name: str, kind: type[T], expected: str) -> T:
        """Return a member as the type `kind`; `expected` describes that type in the error."""
        try:
            return msgspec.convert(self.raw(name), kind)
        except msgspec.ValidationError:
            # The library's message may quote the value, which may be a share.
            raise CeremonyError(f"{self._quote_name(name)} is not {expected}") from None

    def string(self, name: str) -> str:
        """Return any string."""
        return self.typed(name, str, "a string")

    def text(self, name: str, *, empty: bool = False) -> str:
        """Return a printable text of at most `MAX_TEXT` characters, at least one of them visible.

        With `empty`, the empty string is accepted too.
        """
        value = self.string(name)
        if empty and not value:
            return value
        if not is_plain_text(value) or not has_visible(value):
            raise CeremonyError(f"{self._quote_name(name)} is empty, too long, or hides characters")
        return value

    def choice(self, name: str, choices: Sequence[str]) -> str:
        """Return a string that is one of `choices`."""
        value = self.string(name)
        if value not in choices:
            raise CeremonyError(f"{self._quote_name(name)} is not one of {', '.join(choices)}")
        return value

    def flag(self, name: str) -> bool:
        """Return true or false."""
        return self.typed(name, bool, "true or false")

    def number(self, name: str, *, least: int, most: int) -> int:
        """Return an integer in a range."""
        kind: Any = Annotated[int, msgspec.Meta(ge=least, le=most)]
        number: int = self.typed(name, kind, f"an integer from {least} to {most}")
        return number

    def time(self, name: str) -> int:
        """Return epoch milliseconds."""
        return self.number(name, least=0, most=_LAST_MS)

    def digest(self, name: str) -> str:
        """Return a SHA-256 as 64 lower-case hex digits."""
        return self.typed(name, _HexDigest, "a SHA-256 in hex")

    def thumbprint(self, name: str) -> str:
        """Return an x5t#S256."""
        return encoding.thumbprint(self.raw(name), self._quote_name(name))

    def binary(self, name: str, *, sizes: Sequence[int]) -> bytes:
        """Decode a base64url member; refuse it unless its length in bytes is one of `sizes`."""
        value = self.string(name)
        decoded = encoding.decode_base64url(value, self._quote_name(name))
        if len(decoded) not in sizes:
            raise CeremonyError(f"{self._quote_name(name)} has {len(decoded)} bytes")
        return decoded

    def ascii(self, name: str) -> str:
        """Return an ASCII string of any length."""
        return self.typed(name, _Ascii, "ASCII text")

    def require_equal(self, name: str, expected: str) -> None:
        """Refuse the member unless it is the expected string."""
        if self.string(name) != expected:
            raise CeremonyError(
                f"{self._quote_name(name)} is not the text that drengine writes there"
            )

    def nested[T](self, name: str, read: Callable[[Fields], T]) -> T:
        """Parse a member that is an object with `read`; refuse members that `read` didn't read."""
        return read_object(self.raw(name), self._quote_name(name), read, f"{self._inside}{name}.")

    def objects[T](
        self, name: str, read: Callable[[Fields], T], *, least: int, most: int
    ) -> list[T]:
        """Parse a list of `least` to `most` objects, each with `read`; refuse unknown members."""
        raw_objects = self._list(name, least, most)
        return [
            read_object(member, self._quote_name(f"{name}[{index}]"), read, f"{name}[{index}].")
            for index, member in enumerate(raw_objects)
        ]

    def texts(self, name: str, *, most: int) -> tuple[str, ...]:
        """Return a list of at most `most` texts, each of them non-empty and printable."""
        raw_texts = self._list(name, 0, most)
        reader = Fields(
            {str(index): text for index, text in enumerate(raw_texts)}, "it", f"{name}."
        )
        return tuple(reader.text(str(index)) for index in range(len(raw_texts)))

    def _list(self, name: str, least: int, most: int) -> list[object]:
        kind: Any = Annotated[list[Any], msgspec.Meta(min_length=least, max_length=most)]
        elements: list[object] = self.typed(name, kind, f"a list of {least} to {most} elements")
        return elements


def json_of(document: Any) -> dict[str, Any]:
    """Return the fields of a dataclass as a JSON object, with bytes as base64url.

    Fields declared with `compare=False` are not part of the document and are omitted.
    """
    return {
        field.name: _to_json_value(getattr(document, field.name))
        for field in fields(document)
        if field.compare
    }


def _to_json_value(value: object) -> object:
    if isinstance(value, bytes):
        return encode_base64url(value)
    if isinstance(value, tuple):
        return [_to_json_value(member) for member in value]
    return json_of(value) if is_dataclass(value) else value


_APOSTROPHES: Final = "\u2018\u2019\u02bc\u02b9\u00b4`"
_HYPHENS: Final = "\u2010\u2011\u2013"
_TYPED_ALIKE: Final = str.maketrans(dict.fromkeys(_APOSTROPHES, "'") | dict.fromkeys(_HYPHENS, "-"))


def is_plain_text(value: str) -> bool:
    """Return whether a text is printable, has no invisible characters and isn't too long."""
    return len(value) <= MAX_TEXT and value.isprintable() and not _INVISIBLE.search(value)


def comparable(name: str) -> str:
    """Normalize a name so that different spellings of it compare equal.

    This is Unicode's NFKC_Casefold (UAX #31) with white space collapsed, so "José" typed on two
    keyboards is one name, and invisible characters don't make a new name. Apostrophes and hyphens
    are unified too, because word processors and phones write different ones than keyboards do.
    """
    typed = name.translate(_TYPED_ALIKE)
    visible = _INVISIBLE.sub("", unicodedata.normalize("NFKC", typed))
    folded = unicodedata.normalize("NFKC", visible.casefold())
    return " ".join(folded.split())


def has_visible(value: str) -> bool:
    """Return whether a text has at least one letter, digit, symbol or punctuation mark."""
    return any(unicodedata.category(char)[0] in "LNPS" for char in value)


def require_text(value: str, what: str) -> str:
    """Return a name or remark that a person entered; `what` names it in the error.

    Raises:
        CeremonyError: the text is empty, too long, or has invisible characters.
    """
    if not has_visible(value) or not is_plain_text(value):
        raise CeremonyError(f"{what} is empty, longer than {MAX_TEXT} characters, or hides some")
    return value
