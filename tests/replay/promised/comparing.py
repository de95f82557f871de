"""Whether a newer list still offers all that an older one does.

Additions are no breach, unless somebody who keeps to the old list must now say more.
"""

from collections.abc import Iterator, Mapping
from typing import Any


def breaches(old: Any, new: Any, where: str = "") -> list[str]:
    """Return what of `old` is missing or different in `new`; empty is good."""
    return list(_compare(old, new, where))


def _compare(old: Any, new: Any, where: str) -> Iterator[str]:
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        yield from _members(old, new, where)
    elif isinstance(old, list) and isinstance(new, list):
        yield from (f"{where}: {one} is missing" for one in old if one not in new)
    elif old != new and (old, new) != ("directory", "path"):  # a path may still be a directory
        yield f"{where} was {old!r} and is {new!r}"


def _members(old: Mapping[str, Any], new: Mapping[str, Any], where: str) -> Iterator[str]:
    for name, value in old.items():
        here = _inside(where, name)
        if name in new:
            yield from _compare(value, new[name], here)
        elif name != "required":  # no longer to be said: the old way still does
            yield f"{here} is missing"
    added = new.keys() - old.keys()
    for name in added:
        value = new[name]
        # what a new list or object needs is asked only of those who use it
        if name.rpartition(".")[0].removesuffix("[]") in added:
            continue
        if name == "required" and value is True:
            yield f"{where} is required now"
        elif isinstance(value, Mapping) and value.get("required") is True:
            yield f"{_inside(where, name)} is new and required"


def _inside(where: str, name: str) -> str:
    return f"{where} > {name}" if where else name


def shape_breaches(old: Mapping[str, str], new: Mapping[str, str], where: str = "") -> list[str]:
    """Return which members of documents that were written before are missing or different now.

    A member that was null may now have a value, and one that had several types may have fewer:
    which of them a run shows depends on how fast the machine is.
    """
    found = []
    for path, types in old.items():
        here = _inside(where, path)
        if path in new:
            before, now = ({*shown.split("|")} - {"null"} for shown in (types, new[path]))
            if before and not now <= before:
                found.append(f"{here} was {types} and is {new[path]}")
        elif not _is_inside_a_null(path, old, new):
            found.append(f"{here} is missing")
    return found


def _is_inside_a_null(path: str, old: Mapping[str, str], new: Mapping[str, str]) -> bool:
    """Whether a member is unseen because what holds it was null every time, as it could be."""
    return any(
        types == "null" and "null" in old.get(outer, "").split("|") and path.startswith(f"{outer}.")
        for outer, types in new.items()
    )
