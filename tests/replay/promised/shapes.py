"""The shape of a JSON document: which members it has, and of what type.

A shape is flat: `{"steps[].status": "string"}`. Names that differ from run to run (ids, digests,
addresses) stand as `*`. Several types of one member stand together: `null|string`.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

_MADE_UP = re.compile(
    r"r-[0-9a-f]{12}.*|.*[0-9a-f]{16,}.*|.*[0-9a-f]{8}-[0-9a-f]{4}-.*|.*[/:@ ].*|\d+"
)
_INNER = re.compile(r"\.|\[\]")
_KEYED_BY_DATA = frozenset({"slowest"})
_DEEPEST = 14
Shape = dict[str, str]


def shape_of(value: Any) -> Shape:
    """Return the members of a JSON document."""
    found: dict[str, set[str]] = {}
    _look(value, "", found, 0)
    return {path: "|".join(sorted(types)) for path, types in sorted(found.items())}


def merged(*shapes: Shape) -> Shape:
    """Return what at least one of the shapes has."""
    found: dict[str, set[str]] = {}
    for shape in shapes:
        for path, types in shape.items():
            found.setdefault(path, set()).update(types.split("|"))
    return {path: "|".join(sorted(types)) for path, types in sorted(found.items())}


def packed(shape: Shape) -> Shape:
    """Return a shape without what its other members say already."""
    said = _implied(shape)
    return {path: types for path, types in shape.items() if said.get(path) != types}


def unpacked(shape: Shape) -> Shape:
    """Return the whole shape that was packed."""
    return {**_implied(shape), **shape}


def _implied(shape: Shape) -> Shape:
    found = {}
    for path in shape:
        for mark in _INNER.finditer(path, 1):
            found[path[: mark.start()]] = "object" if mark[0] == "." else "array"
    return found


def _look(value: Any, path: str, found: dict[str, set[str]], depth: int) -> None:
    members = _members(value)
    if members is not None:
        found.setdefault(path or ".", set()).add("object")
        if depth < _DEEPEST:
            for name, member in members:
                known = "*" if path.rpartition(".")[2] in _KEYED_BY_DATA else name
                _look(member, f"{path}.{known}" if path else known, found, depth + 1)
    elif isinstance(value, list):
        found.setdefault(path or ".", set()).add("array")
        for member in value:
            _look(member, f"{path}[]", found, depth + 1)
    else:
        found.setdefault(path or ".", set()).add(_type(value))


def _members(value: Any) -> Iterable[tuple[str, Any]] | None:
    if isinstance(value, Mapping):
        return [("*" if _MADE_UP.fullmatch(str(k)) else str(k), v) for k, v in value.items()]
    return None


def _type(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "boolean"
    if isinstance(value, (int, float)):
        return "number"
    return "string"
