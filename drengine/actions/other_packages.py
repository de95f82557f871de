"""Load the actions, facts and rules of other installed packages, by their entry points.

One that cannot be used is left out with the reason: it must not keep a recovery from running.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from importlib.metadata import EntryPoint, entry_points
from typing import Any, Final

from drengine.actions.action import Action, FactSpec
from drengine.model.first_record import ToolFacts
from drengine.rules.contract import Rule

ACTIONS: Final = "drengine.actions"
FACTS: Final = "drengine.facts"
RULES: Final = "drengine.rules"
_WRONG_KIND: Final = {ACTIONS: "not an Action", FACTS: "no function", RULES: "not a Rule"}


@dataclass(frozen=True, slots=True)
class Others:
    """What other packages offer.

    Attributes:
        unusable: name -> why it was left out.
        packages: name and version of each package that something is from.
    """

    actions: dict[str, Action] = field(default_factory=dict)
    facts: dict[str, FactSpec] = field(default_factory=dict)
    rules: dict[str, Rule] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    packages: dict[str, str] = field(default_factory=dict)

    def tool_facts(self) -> ToolFacts:
        """Return what record 0 says of these packages; nothing where there are none."""
        named = (f"{name} {version}" for name, version in sorted(self.packages.items()))
        return {"other_packages": ", ".join(named)} if self.packages else {}


def load_others(taken: Collection[str]) -> Others:
    """Load what other packages offer; `taken` are the names that drengine itself uses."""
    others = Others()
    groups: tuple[tuple[str, dict[str, Any]], ...] = (
        (ACTIONS, others.actions),
        (FACTS, others.facts),
        (RULES, others.rules),
    )
    offered = entry_points()  # once: it reads a file of every installed package
    for group, into in groups:
        for point in offered.select(group=group):
            package = point.dist.name if point.dist else point.module
            why = "this name is taken" if point.name in taken else ""
            if not why and point.name not in into:
                why = _load(point, into)
            if why:
                others.unusable[point.name] = f"{package}: {why}"
            elif point.dist:
                others.packages[package] = point.dist.version
    return others


def _load(point: EntryPoint, into: dict[str, Any]) -> str:
    """Load one; return why it cannot be used, empty if it can."""
    try:
        found = point.load()
    except Exception as error:  # noqa: BLE001 - code of others, which may fail in any way
        return f"loading {point.value} failed: {type(error).__name__}: {error}"
    if point.group == FACTS and callable(found):
        found = FactSpec(point.name, found)  # a plain function declares no inputs
    if why := _wrong(point, found):
        return why
    into[point.name] = found
    return ""


def _wrong(point: EntryPoint, found: object) -> str:
    if point.group == FACTS and isinstance(found, FactSpec):
        own = found.name
    elif point.group == ACTIONS and isinstance(found, Action):
        own = found.spec.name
    elif point.group == RULES and isinstance(found, Rule):
        own = found.id
    else:
        return f"{point.value} is {_WRONG_KIND[point.group]}"
    if own != point.name:
        return f"{point.value} calls itself {own!r}"
    if isinstance(found, Action) and found.spec.changes and found.spec.quiet_ms <= 0:
        return f"{point.value} changes something, and needs a `quiet_ms` above 0"
    return ""
