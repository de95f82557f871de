"""Read the members of a ceremony's messages, each with its type and limits.

Digests and signatures cover a message's canonical JSON. A file may have any layout, but a line of a
transcript must be canonical, because the next line has the digest of its bytes.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from typing import Any, Final, TypeVar

from drengine.ceremony.documents import encoding
from drengine.errors import CeremonyError, InputFileError
from drengine.model.canonical import canonical
from drengine.text import utf8_bytes

_T = TypeVar("_T")

MAX_TEXT: Final = 240
_HEX_DIGEST: Final = re.compile(r"[0-9a-f]{64}\Z")
_INVISIBLE: Final = re.compile(
    "[\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200f\u202a-\u202e"
    "\u2060-\u206f\u2800\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufff8"
    "\U00013441\U00013442\U00016fe4"
    "\U0001bca0-\U0001bca3\U0001d159\U0001d173-\U0001d17a\U000e0000-\U000e0fff]"
)
"""Unicode's Default_Ignorable_Code_Point (fillers too), and signs that show nothing: Braille
without a dot, hieroglyphs that are blank, the Khitan filler, a note without a head."""
_LAST_MS: Final = 253_402_300_799_999
"""The end of the year 9999."""

CLASSES: Final = ("drill", "incident")


def read_canonical(
    data: bytes,
    kind: str,
    read: Callable[[Fields], _T],
    *,
    max_bytes: int,
    max_brackets: int = 128,
    any_layout: bool = False,
) -> _T:
    """Read a message of one type; `read` must read each of its members.

    What editors, terminals and mail programs add is passed over: a byte-order mark, UTF-16, and
    blank lines. Digests are made of what is returned, never of `data`.

    Parameters:
        any_layout: also accept other indentation, escapes and order of members.

    Raises:
        CeremonyError: too large, not canonical, another type, or a member too many.
    """
    content = utf8_bytes(data).strip()
    found = encoding.load_json(content, max_bytes=max_bytes, max_brackets=max_brackets)
    if not isinstance(found, dict) or "type" not in found:
        raise CeremonyError("it is not a message of a ceremony")
    encoding.literal(found["type"], kind, "its 'type'")
    try:
        written = canonical(found)
    except ValueError:
        raise CeremonyError("it holds something that has no canonical form") from None
    if written != content and not any_layout:
        raise CeremonyError("it is not in canonical form: it was written or changed manually")
    return read_object({name: found[name] for name in found if name != "type"}, "it", read)


def read_document(
    data: bytes,
    kind: str,
    read: Callable[[Fields], _T],
    *,
    what: str,
    max_bytes: int,
    hint: str = "",
) -> _T:
    """Read a message from a file, which an editor may have saved in another layout.

    A refusal names `what` it is, and its `hint` says what to do then.
    """
    try:
        return read_canonical(data, kind, read, max_bytes=max_bytes, any_layout=True)
    except CeremonyError as error:
        raise InputFileError(f"reading {what}: {error.message}", hint=hint) from None


def read_object(value: object, where: str, read: Callable[[Fields], _T], inside: str = "") -> _T:
    """Read an object in which no member may be missing, and none may be left.

    Messages put `inside` before the names of its members.
    """
    if not isinstance(value, dict):
        raise CeremonyError(f"{where} is not an object")
    found = Fields(value, where, inside)
    made = read(found)
    if extra := sorted(str(name)[:64] for name in value if name not in found.known):
        raise CeremonyError(f"{where} has the unknown member {extra[0]!r}")
    return made


class Fields:
    """The members of one object, each read as what it must be."""

    def __init__(self, found: Mapping[str, object], where: str, inside: str) -> None:
        self._found = found
        self._where = where
        self._inside = inside
        self.known: set[str] = set()

    def raw(self, name: str) -> object:
        """Return a member unread."""
        if name not in self._found:
            raise CeremonyError(f"{self._where} has no member {name!r}")
        self.known.add(name)
        return self._found[name]

    def _name(self, name: str) -> str:
        return f"'{self._inside}{name}'"

    def text(self, name: str, *, empty: bool = False) -> str:
        """Return a printable text of at most `MAX_TEXT` characters, one of them visible."""
        value = encoding.text(self.raw(name), self._name(name))
        if not is_plain_text(value) or not (has_visible(value) or (empty and not value)):
            raise CeremonyError(f"{self._name(name)} is empty, too long, or hides characters")
        return value

    def choice(self, name: str, known: Sequence[str]) -> str:
        """Return one of the known words."""
        value = encoding.text(self.raw(name), self._name(name))
        if value not in known:
            raise CeremonyError(f"{self._name(name)} is not one of {', '.join(known)}")
        return value

    def flag(self, name: str) -> bool:
        """Return true or false."""
        value = self.raw(name)
        if not isinstance(value, bool):
            raise CeremonyError(f"{self._name(name)} is neither true nor false")
        return value

    def number(self, name: str, *, least: int, most: int) -> int:
        """Return an integer in a range."""
        value = encoding.integer(self.raw(name), self._name(name))
        if not least <= value <= most:
            raise CeremonyError(f"{self._name(name)} is {value}; expected {least} to {most}")
        return value

    def time(self, name: str) -> int:
        """Return epoch milliseconds."""
        return self.number(name, least=0, most=_LAST_MS)

    def digest(self, name: str) -> str:
        """Return a SHA-256 as 64 lower-case hex digits."""
        value = encoding.text(self.raw(name), self._name(name))
        if not _HEX_DIGEST.match(value):
            raise CeremonyError(f"{self._name(name)} is not a SHA-256 in hex")
        return value

    def thumbprint(self, name: str) -> str:
        """Return an x5t#S256."""
        return encoding.thumbprint(self.raw(name), self._name(name))

    def binary(self, name: str, *, sizes: Sequence[int]) -> bytes:
        """Return base64url bytes of one of the given sizes."""
        value = encoding.text(self.raw(name), self._name(name))
        found = encoding.decode_base64url(value, self._name(name))
        if len(found) not in sizes:
            raise CeremonyError(f"{self._name(name)} has {len(found)} bytes")
        return found

    def ascii(self, name: str) -> str:
        """Return a text of ASCII letters, of any length."""
        value = encoding.text(self.raw(name), self._name(name))
        if not value.isascii():
            raise CeremonyError(f"{self._name(name)} is not ASCII text")
        return value

    def same(self, name: str, expected: str) -> None:
        """Require one certain text."""
        if encoding.text(self.raw(name), self._name(name)) != expected:
            raise CeremonyError(f"{self._name(name)} is not the text that drengine writes there")

    def inner(self, name: str, read: Callable[[Fields], _T]) -> _T:
        """Read an object inside this one."""
        return read_object(self.raw(name), self._name(name), read, f"{self._inside}{name}.")

    def each(self, name: str, read: Callable[[Fields], _T], *, least: int, most: int) -> list[_T]:
        """Read a list of objects."""
        listed = encoding.elements(self.raw(name), self._name(name), least=least, most=most)
        return [
            read_object(one, self._name(f"{name}[{at}]"), read, f"{name}[{at}].")
            for at, one in enumerate(listed)
        ]

    def texts(self, name: str, *, most: int) -> tuple[str, ...]:
        """Return a list of printable texts."""
        listed = encoding.elements(self.raw(name), self._name(name), least=0, most=most)
        inner = Fields({str(at): one for at, one in enumerate(listed)}, "it", f"{name}.")
        return tuple(inner.text(str(at)) for at in range(len(listed)))


def json_of(document: Any) -> dict[str, Any]:
    """Return the fields of a document as JSON, bytes as base64url.

    A field that is not compared is not a part of the document.
    """
    return {
        each.name: _json(getattr(document, each.name)) for each in fields(document) if each.compare
    }


def _json(value: object) -> object:
    if isinstance(value, bytes):
        return encoding.encode_base64url(value)
    if isinstance(value, tuple):
        return [_json(one) for one in value]
    return json_of(value) if is_dataclass(value) else value


_APOSTROPHES: Final = "\u2018\u2019\u02bc\u02b9\u00b4`"
_HYPHENS: Final = "\u2010\u2011\u2013"
_TYPED_ALIKE: Final = str.maketrans(dict.fromkeys(_APOSTROPHES, "'") | dict.fromkeys(_HYPHENS, "-"))


def is_plain_text(value: str) -> bool:
    """Return whether a text shows what it is: printable, nothing invisible, not long."""
    return len(value) <= MAX_TEXT and value.isprintable() and not _INVISIBLE.search(value)


def comparable(name: str) -> str:
    """Return a name in the form in which two spellings of it are equal.

    Unicode's NFKC_Casefold (UAX #31), with white space folded: "José" typed on two
    keyboards is one name, and what does not show makes no other name of it. Word processors and
    phones write other apostrophes and hyphens than keyboards do.
    """
    typed = name.translate(_TYPED_ALIKE)
    shown = _INVISIBLE.sub("", unicodedata.normalize("NFKC", typed))
    folded = unicodedata.normalize("NFKC", shown.casefold())
    return " ".join(folded.split())


def has_visible(value: str) -> bool:
    """Return whether a text shows anything: one letter, digit, sign or mark of punctuation."""
    return any(unicodedata.category(one)[0] in "LNPS" for one in value)


def require_text(value: str, what: str) -> str:
    """Return a name or remark that a person gave.

    One that is empty, too long, or has characters that hide something is refused.
    """
    if not has_visible(value) or not is_plain_text(value):
        raise CeremonyError(f"{what} is empty, longer than {MAX_TEXT} characters, or hides some")
    return value
