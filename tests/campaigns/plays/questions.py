"""The lab's open settings and their values, read from `drengine.lab.settings`."""

import ast
import inspect
from functools import cache
from itertools import pairwise
from typing import Any, Final, Literal, get_args, get_origin, get_type_hints

from drengine.lab.settings import Settings

SAMPLES: Final[dict[str, tuple[Any, ...]]] = {
    "activation_lag": (0, 240),
    "graph_lag": (60, 3600),
    "hsm_api_versions": ("", "7.4,7.5"),
    "network_change": (12, 600),
}
"""The values to play of the open settings that are numbers or text."""

RULED_OUT: Final = {("backup_age_rule", "at-least-30-minutes")}
"""Values that still load, although Azure is known to behave otherwise."""


def choices_of(name: str) -> tuple[Any, ...]:
    """Return the values of a setting that Azure may have; empty if it is a number or text."""
    kind = get_type_hints(Settings)[name]
    if kind is bool:
        default = getattr(Settings(), name)
        return (default, not default)
    if get_origin(kind) is Literal:
        return tuple(value for value in get_args(kind) if (name, value) not in RULED_OUT)
    return ()


@cache
def open_settings() -> dict[str, tuple[Any, ...]]:
    """Return the values of each setting whose description begins with `*open*`."""
    (definition,) = ast.parse(inspect.getsource(Settings)).body
    assert isinstance(definition, ast.ClassDef)
    names = [
        ast.unparse(field.target)
        for field, description in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(description, ast.Expr)
        if ast.literal_eval(description.value).startswith("*open*")
    ]
    return {name: choices_of(name) or SAMPLES.get(name, ()) for name in names}
