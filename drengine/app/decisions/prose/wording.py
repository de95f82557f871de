"""Turn one fact into sentences, and show in full whatever the sentences don't account for."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from drengine.model.canonical import plain
from drengine.model.excerpts import is_excerpt

_Keys = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Wording:
    """How a fact is described. Keys are dotted paths without list indexes, separated by spaces.

    Attributes:
        sentences: returns the sentences for a fact; it raises if the fact has another form.
        known: the keys that the sentences state, or that are left to `--details`.
        unusual: the keys that are shown in full unless they are empty.
    """

    sentences: Callable[[Any], Iterable[str]]
    known: str
    unusual: str = ""


def describe(name: str, fact: Any, wording: Wording | None) -> list[str]:
    """Return a fact's sentences, followed by each part that the wording doesn't know."""
    if wording is None:
        return [*in_full(name, fact)]
    try:
        sentences = [*wording.sentences(fact)]
    except (LookupError, TypeError, ValueError, AttributeError):  # another version's form
        return [*in_full(name, fact)]
    known = _parse_keys(wording.known)
    unusual = _parse_keys(wording.unusual)
    parents = {keys[:length] for keys in known | unusual for length in range(len(keys))}

    def show_unknown_parts(label: str, keys: _Keys, part: Any) -> Iterator[str]:
        if isinstance(part, Mapping) and keys in parents:
            for key, member in part.items():
                yield from show_unknown_parts(f"{label}.{key}", (*keys, key), member)
            return
        if isinstance(part, (list, tuple)) and keys in parents | known:
            for index, row in enumerate(part):
                row_name = row.get("name", index) if isinstance(row, Mapping) else index
                yield from show_unknown_parts(f"{label}[{row_name}]", keys, row)
            return
        if keys in known and not isinstance(part, Mapping):
            return  # the sentences cover it
        if not part and keys in unusual | parents:
            return  # it is expected to be empty
        yield from in_full(label, part)

    return [*sentences, *show_unknown_parts(name, (), fact)]


def _parse_keys(dotted_paths: str) -> set[_Keys]:
    return {tuple(path.split(".")) for path in dotted_paths.split()}


def in_full(label: str, value: Any) -> Iterator[str]:
    """Yield one line with a label and a whole value as JSON."""
    yield f"{label}: {json.dumps(plain(value), ensure_ascii=False, sort_keys=True)}"


def first_rows(fact: Any, excerpts: list[Any]) -> Any:
    """Return a fact with each excerpt replaced by its first rows; add the excerpts to the list."""
    if is_excerpt(fact):
        excerpts.append(fact)
        return fact["first"]
    if isinstance(fact, Mapping):
        return {key: first_rows(member, excerpts) for key, member in fact.items()}
    return fact


def listed(names: Iterable[str]) -> str:
    """Join names as "a, b and c", without repeats and however many there are.

    Raises:
        TypeError: `names` is a string.
        ValueError: there are no names.
    """
    if isinstance(names, str):
        raise TypeError("expected a list")
    *first, last = dict.fromkeys(names)
    return f"{', '.join(first)} and {last}" if first else last
