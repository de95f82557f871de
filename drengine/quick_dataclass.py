"""Define immutable values as `dataclasses.dataclass` does, but in less time.

For a frozen class, Python's decorator compiles six methods. With hundreds of classes that is a
quarter of the time that a command needs to start. Here all classes share five of them, and
`__init__` is compiled when the first value is made. The results are ordinary dataclasses:
`replace`, `fields` and `asdict` work, and type checkers see Python's own decorator.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Iterable
from dataclasses import MISSING, Field, FrozenInstanceError
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NoReturn

__all__ = ["dataclass"]

if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(**options: bool) -> Callable[[type], type]:
        """Return a decorator; only that for frozen classes with slots differs from Python's."""
        if options == {"frozen": True, "slots": True}:
            return _frozen
        return dataclasses.dataclass(**options)


_OWN: Final = frozenset(
    f"__{name}__"
    for name in "init eq hash repr setattr delattr getstate setstate".split()  # noqa: SIM905
)


def _is_plain(kind: type) -> bool:
    """Whether a class has only ordinary fields, and none of the methods that are made here."""
    members = vars(kind)
    return not (
        dataclasses.is_dataclass(kind)
        or hasattr(kind, "__post_init__")
        or _OWN & members.keys()
        or any(isinstance(each, Field) and not each.init for each in members.values())
        or any("InitVar" in str(each) for each in inspect.get_annotations(kind).values())
    )


def _frozen(plain: type) -> type:
    """Return a class as a frozen dataclass with slots."""
    if not _is_plain(plain):
        return dataclasses.dataclass(frozen=True, slots=True)(plain)
    made: Any = dataclasses.dataclass(slots=True, init=False, repr=False, eq=False)(plain)
    fields = dataclasses.fields(made)
    compared = _getter(each for each in fields if each.compare)
    hashed = _getter(each for each in fields if (each.compare if each.hash is None else each.hash))

    def equals(self: object, other: object) -> Any:
        return compared(self) == compared(other) if type(self) is type(other) else NotImplemented

    made.__init__ = _LaterInit(made)
    made.__eq__, made.__hash__ = equals, lambda self: hash(hashed(self))
    made.__repr__, made.__getstate__, made.__setstate__ = _shown, _state, _set_state
    made.__setattr__ = made.__delattr__ = _refuse
    made.__dataclass_params__.frozen = True  # so that a subclass may be frozen, too
    return made  # type: ignore[no-any-return]


def _getter(fields: Iterable[Field[Any]]) -> Callable[[object], object]:
    """Return what reads these fields of a value."""
    return attrgetter("__class__.__name__", *(each.name for each in fields))  # there may be none


def _shown(self: Any) -> str:
    names = (each.name for each in dataclasses.fields(self) if each.repr)
    fields = ", ".join(f"{name}={getattr(self, name)!r}" for name in names)
    return f"{type(self).__qualname__}({fields})"


def _refuse(self: object, name: str, *_: object) -> NoReturn:
    raise FrozenInstanceError(f"cannot change field {name!r} of {type(self).__qualname__}")


def _state(self: Any) -> list[object]:
    return [getattr(self, each.name) for each in dataclasses.fields(self)]


def _set_state(self: Any, state: list[object]) -> None:
    """Fill a copy; `copy` and `pickle` would assign to its fields."""
    for each, value in zip(dataclasses.fields(self), state, strict=True):
        object.__setattr__(self, each.name, value)


class _LaterInit:
    """Stands in for the `__init__` of a class until that is first asked for."""

    def __init__(self, made: Any) -> None:
        self._made = made

    def __get__(self, value: object, kind: type | None = None) -> Any:
        init = self._made.__init__ = _init_of(self._made)
        return init.__get__(value, kind)


def _init_of(made: Any) -> Any:
    """Compile the `__init__` of a class."""
    fields = dataclasses.fields(made)
    scope: dict[str, Any] = {"__name__": made.__module__, "_MISSING": MISSING}
    lines = []
    for each in fields:
        name = value = each.name
        scope[f"_set_{name}"] = getattr(made, name).__set__
        scope[f"_default_{name}"], scope[f"_make_{name}"] = each.default, each.default_factory
        if each.default_factory is not MISSING:
            value = f"_make_{name}() if {name} is _MISSING else {name}"
        lines.append(f"_set_{name}(_self, {value})")
    by_place = [_parameter(each) for each in fields if not each.kw_only]
    by_name = [_parameter(each) for each in fields if each.kw_only]
    parameters = ", ".join(["_self", *by_place, *(["*", *by_name] if by_name else [])])
    exec(f"def __init__({parameters}): {'; '.join(lines) or 'pass'}", scope)  # noqa: S102 - names of fields
    scope["__init__"].__qualname__ = f"{made.__qualname__}.__init__"
    return scope["__init__"]


def _parameter(field: Field[Any]) -> str:
    is_required = field.default is MISSING and field.default_factory is MISSING
    return field.name if is_required else f"{field.name}=_default_{field.name}"
