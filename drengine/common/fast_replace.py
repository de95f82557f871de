"""Copy a frozen value with some fields changed, faster than `dataclasses.replace`.

`engine/core/fold` does this for every record, so it decides how fast a long run is resumed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields
from operator import attrgetter
from typing import Any, TypeVar

T = TypeVar("T")
_Shape = tuple[Callable[[Any], tuple[Any, ...]], dict[str, int], tuple[Callable[..., None], ...]]

_SHAPES: dict[type, _Shape] = {}


def copy_with(original: T, changes: Mapping[str, Any]) -> T:
    """Return a copy of `original` with the fields of `changes` replaced.

    Only for dataclasses with slots, at least two fields and no `__post_init__`: the fields are
    copied, and no code of the class runs.

    Raises:
        KeyError: the value has no field of that name.
    """
    cls = type(original)
    get_fields, positions, setters = _SHAPES.get(cls) or _cache_shape(cls)
    field_values = list(get_fields(original))
    for name, field_value in changes.items():
        field_values[positions[name]] = field_value
    copy = object.__new__(cls)
    for set_field, field_value in zip(setters, field_values, strict=True):
        set_field(copy, field_value)
    return copy


def overwrite_fields(instance: T, changes: Mapping[str, Any]) -> T:
    """Change a frozen value in place, and return it.

    Only for a value that the caller created and does not share before the last change.

    Raises:
        KeyError: the value has no field of that name.
    """
    cls = type(instance)
    _, positions, setters = _SHAPES.get(cls) or _cache_shape(cls)
    for name, field_value in changes.items():
        setters[positions[name]](instance, field_value)
    return instance


def _cache_shape(cls: Any) -> _Shape:
    """Cache and return a class's getter of all fields, their positions, and their setters."""
    names = [field.name for field in fields(cls)]
    setters = tuple(getattr(cls, name).__set__ for name in names)
    _SHAPES[cls] = (
        attrgetter(*names),
        {name: position for position, name in enumerate(names)},
        setters,
    )
    return _SHAPES[cls]
