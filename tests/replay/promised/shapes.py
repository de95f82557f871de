"""The shape of a document or a value: which members it has, and of what type.

A shape is flat: `{"steps[].status": "string"}`. Names that differ from run to run (ids, digests,
addresses) stand as `*`. Several types of one member stand together: `null|string`.

No import of drengine: this file is loaded into processes that run other versions of it.
"""

from __future__ import annotations

import dataclasses
import enum
import re
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any

_MADE_UP = re.compile(
    r"r-[0-9a-f]{12}.*|.*[0-9a-f]{16,}.*|.*[0-9a-f]{8}-[0-9a-f]{4}-.*|.*[/:@ ].*|\d+"
)
_INNER = re.compile(r"\.|\[\]")
_KEYED_BY_DATA = frozenset({"slowest"})
_TASK_DIGEST = re.compile(r"(?<=\.task_kinds\.)[0-9a-f]{12}$")
"""The key of a task's kinds is the digest of its sentence, and wording isn't promised."""
_DEEPEST = 14
Shape = dict[str, str]


def shape_of(value: Any) -> Shape:
    """Return the members of a JSON document, or of an object with all that a template sees."""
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
    members = {_TASK_DIGEST.sub("*", path): types for path, types in shape.items()}
    return {**_implied(members), **members}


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
    elif isinstance(value, (list, tuple, set, frozenset)):
        found.setdefault(path or ".", set()).add("array")
        for member in value:
            _look(member, f"{path}[]", found, depth + 1)
    else:
        found.setdefault(path or ".", set()).add(_type(value))


def _members(value: Any) -> Iterable[tuple[str, Any]] | None:
    if isinstance(value, enum.Enum):
        return None
    if isinstance(value, Mapping):
        return [("*" if _MADE_UP.fullmatch(str(k)) else str(k), v) for k, v in value.items()]
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return list(zip(value._fields, value, strict=True))
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
        for cls in type(value).__mro__:
            names += [
                name
                for name, what in vars(cls).items()
                if isinstance(what, property | cached_property)
            ]
        public = sorted({name for name in names if not name.startswith("_")})
        return [(name, getattr(value, name)) for name in public]
    return None


def _type(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "boolean"
    if isinstance(value, (int, float)):
        return "number"
    return "string" if isinstance(value, (str, enum.Enum)) else "value"
