"""Store long lists as documents next to the journal, and only an excerpt of them in a record.

A record's size is limited, and a bank's list of keys or databases exceeds the limit. An excerpt has
the number of rows, the first rows, and the SHA-256 of the document with all of them. Short lists
stay as they are.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from drengine.model.canonical import canonical, parse_canonical

LONG_BYTES: Final = 32 * 1024
"""A list counts as long if its canonical form has more bytes than this."""

_SHOWN_BYTES: Final = 4 * 1024
_EXCERPT_MEMBERS: Final = {"first", "more", "rows", "sha256"}


def excerpted(value: Any, keep: Callable[[bytes], str]) -> Any:
    """Return `value` with each long list replaced by an excerpt.

    Equal values have equal excerpts, so facts can be compared by their excerpts.

    Parameters:
        keep: stores the document with a full list, and returns its SHA-256.
    """
    if isinstance(value, Mapping):
        return {name: excerpted(member, keep) for name, member in value.items()}
    if not isinstance(value, (list, tuple)):
        return value
    document = canonical({"rows": value})
    if len(document) <= LONG_BYTES:
        return value
    first = list(_first_rows(value))
    more = len(value) - len(first)
    return {"rows": len(value), "first": first, "more": more, "sha256": keep(document)}


def _first_rows(rows: list[Any] | tuple[Any, ...]) -> Iterator[Any]:
    bytes_left = _SHOWN_BYTES
    for row in rows:
        bytes_left -= len(canonical(row))
        if bytes_left < 0:
            return
        yield row


def is_excerpt(value: Any) -> bool:
    """Whether a value is the excerpt of a longer list."""
    return isinstance(value, Mapping) and value.keys() == _EXCERPT_MEMBERS


def documents_of(value: Any) -> Iterator[str]:
    """Yield the SHA-256 of each document that excerpts in `value` name."""
    if is_excerpt(value):
        yield str(value["sha256"])
    elif isinstance(value, Mapping):
        for member in value.values():
            yield from documents_of(member)


def whole(value: Any, load: Callable[[str], bytes]) -> Any:
    """Return `value` with each excerpt replaced by its full list.

    Parameters:
        load: returns the document with a SHA-256, or empty bytes if it is known to be lost. The
            list is then empty, so that its first rows are not mistaken for all of it.

    Raises:
        ValueError: a document doesn't match its excerpt.
    """
    if is_excerpt(value):
        document = load(str(value["sha256"]))
        if not document:
            return []
        rows = parse_canonical(document).get("rows")
        first = list(value["first"])
        if not isinstance(rows, list) or (len(rows), rows[: len(first)]) != (value["rows"], first):
            raise ValueError(f"the document {value['sha256']} has other rows than its excerpt")
        return rows
    if isinstance(value, Mapping):
        return {name: whole(member, load) for name, member in value.items()}
    if isinstance(value, (list, tuple)):
        return [whole(member, load) for member in value]
    return value


def readable(value: Any, where: str) -> Any:
    """Return `value` with each excerpt replaced by its first rows and where to find the others."""
    if is_excerpt(value):
        more = f"and {value['more']} more: {where} (SHA-256 of the list: {value['sha256']})"
        return [*value["first"], more]
    if isinstance(value, Mapping):
        return {name: readable(member, where) for name, member in value.items()}
    return value
