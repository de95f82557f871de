"""Apply a wording to a fact, and list whatever the fact has beyond its declared shape.

A wording is a function that yields the sentences for a fact. The annotation of its first parameter
is the fact's shape. If it has a parameter `principals`, it gets the request's `Principals`.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints, is_typeddict

from drengine.actions.gate_wording.principals import Principals
from drengine.engine.state.records import is_excerpt

type Wording = Callable[..., Iterable[str]]

OTHER_FORM: Final = (LookupError, TypeError, ValueError, AttributeError)
"""What a wording raises if another version has written its fact in another form."""

_NOT_CHECKED: Final = "not_checked"
"""The only member of a fact that a tabletop didn't read."""


def describe(
    name: str, fact: Any, wording: Wording | None, principals: Principals | None = None
) -> list[str]:
    """Return a fact's sentences, followed by a list of the members that its shape doesn't declare.

    Without a wording, or if the fact doesn't have the form that it expects, the whole fact is
    listed. So nothing that this version doesn't understand is hidden from an approver.
    """
    if isinstance(fact, Mapping) and fact.keys() == {_NOT_CHECKED}:
        return [f"Not checked in a tabletop ({name}): {fact[_NOT_CHECKED]}."]
    if wording is None:
        return [*as_list(name, fact)]
    arguments = [fact]
    if "principals" in _annotations_of(wording):
        arguments.append(principals or Principals({}))
    try:
        sentences = [*wording(*arguments)]
    except OTHER_FORM:
        return [*as_list(name, fact)]
    return [*sentences, *list_undeclared(name, fact, shape_of(wording))]


def shape_of(wording: Wording) -> Any:
    """Return the type of the fact that a wording describes."""
    return next(iter(_annotations_of(wording).values()))


@cache
def _annotations_of(declared: Any) -> dict[str, Any]:
    """Return the types of a function's parameters, or of a shape's members."""
    return get_type_hints(declared)


def list_undeclared(label: str, part: Any, shape: Any) -> Iterator[str]:
    """List each member of a fact's part, at any depth, that the part's shape doesn't declare."""
    if get_origin(shape) in (Union, UnionType):
        shape = get_args(shape)[0]  # the other alternatives are None or a single value
    if isinstance(part, Mapping):
        for key, member in part.items():
            if member_shape := _shape_of_member(shape, key):
                yield from list_undeclared(f"{label}.{key}", member, member_shape)
            else:
                yield from as_list(f"{label}.{key}", member)
    elif isinstance(part, (list, tuple)):
        row_shape = next(iter(get_args(shape)), object)
        for index, row in enumerate(part):
            row_name = row.get("name", index) if isinstance(row, Mapping) else index
            yield from list_undeclared(f"{label}[{row_name}]", row, row_shape)


def _shape_of_member(shape: Any, key: str) -> Any:
    """Return the declared type of a member; None if the shape has no such member."""
    if is_typeddict(shape):
        return _annotations_of(shape).get(key)
    if get_origin(shape) is dict:
        return get_args(shape)[1]
    return None


def as_list(label: str, value: Any) -> Iterator[str]:
    """Yield a label and a whole value: on one line if it is a single value, else as a list."""
    if not _has_parts(value):
        yield f"{label}: {_format_value(value)}"
        return
    yield f"{label}:"
    yield from (f"  {line}" for line in _list_parts(value))


def _list_parts(value: Any) -> Iterator[str]:
    """Yield the members of a mapping, or the rows of a list with a dash before each."""
    if isinstance(value, Mapping):
        for key in sorted(value):
            yield from as_list(key, value[key])
        return
    for row in value:
        first, *others = _list_parts(row) if _has_parts(row) else [_format_value(row)]
        yield f"- {first}"
        yield from (f"  {line}" for line in others)


def _has_parts(value: Any) -> bool:
    return isinstance(value, (Mapping, list, tuple)) and len(value) > 0


def _format_value(value: Any) -> str:
    """Format a single value. Text is quoted if it has a line break or an invisible character."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int):
        return str(value)
    if not value:
        return "(none)"
    return str(value) if str(value).isprintable() else json.dumps(value)


def first_rows(fact: Any, excerpts: list[Any]) -> Any:
    """Return a fact with each excerpt of a list replaced by its rows; collect the `excerpts`."""
    if is_excerpt(fact):
        excerpts.append(fact)
        return fact["first"]
    if isinstance(fact, Mapping):
        return {key: first_rows(member, excerpts) for key, member in fact.items()}
    return fact
