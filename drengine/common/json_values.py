"""Read a JSON value as one type. A value of another type is read as empty.

An edited record must lead to a finding, not to an exception.
"""

from collections.abc import Mapping
from typing import Any

from drengine.common.canonical_json import JsonObject


def text(value: object) -> str:
    """Return `value` as a string; None becomes an empty string."""
    return "" if value is None else str(value)


def count(value: object) -> int:
    """Return `value` if it is an integer, else 0. A boolean is not an integer here."""
    return value if type(value) is int else 0


def flag(value: object) -> bool | None:
    """Return `value` if it is a boolean, else None."""
    return value if isinstance(value, bool) else None


def mapping(value: object) -> JsonObject:
    """Return `value` if it is a JSON object, else an empty one."""
    return value if isinstance(value, Mapping) else {}


def objects(value: object) -> list[Mapping[str, Any]]:
    """Return the JSON objects in a list; an empty list if `value` is not a list."""
    if not isinstance(value, (list, tuple)):
        return []
    return [row for row in value if type(row) is dict or isinstance(row, Mapping)]


def texts(value: object) -> tuple[str, ...]:
    """Return the members of a list as strings; an empty tuple if `value` is not a list."""
    return tuple(text(member) for member in value) if isinstance(value, (list, tuple)) else ()
