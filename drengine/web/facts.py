"""Arrange the facts of a gate for a page: a small one is expanded, a large one collapsed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

_MAX_EXPANDED_VALUES: Final = 6
"""A fact with at most this many values is expanded."""
_MAX_SUMMARY_NAMES: Final = 8
"""How many names the summary of a collapsed fact lists."""


class GateFact(NamedTuple):
    """One fact in the request of a gate.

    Attributes:
        about: the names in it, as the summary of a collapsed fact.
    """

    name: str
    value: Any
    about: str
    is_open: bool


def facts_of(facts: Mapping[str, Any]) -> list[GateFact]:
    """Prepare the facts of a request for the page: a small fact is expanded, a large collapsed."""
    gate_facts = []
    for name, value in facts.items():
        leaves = [*_leaf_values(name, value)]
        names = [*dict.fromkeys(str(leaf) for key, leaf in leaves if key == "name")]
        about = ", ".join(names[:_MAX_SUMMARY_NAMES])
        if len(names) > _MAX_SUMMARY_NAMES:
            about += ", …"
        gate_facts.append(GateFact(name, value, about, is_open=len(leaves) <= _MAX_EXPANDED_VALUES))
    return gate_facts


def _leaf_values(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield each scalar inside a JSON value, with the nearest key above it."""
    if isinstance(value, Mapping):
        for key, child in value.items():
            yield from _leaf_values(key, child)
    elif isinstance(value, (list, tuple)):
        for child in value:
            yield from _leaf_values(name, child)
    else:
        yield name, value
