"""Load the actions, facts and rules of other installed packages, by their entry points.

An entry point that can't be used is left out, with the reason: it must not block a recovery.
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
class OtherPackages:
    """The actions, facts and rules that other packages provide.

    Attributes:
        unusable: name -> why it was left out.
        packages: name -> version of each package from which something was loaded.
    """

    actions: dict[str, Action] = field(default_factory=dict)
    facts: dict[str, FactSpec] = field(default_factory=dict)
    rules: dict[str, Rule] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    packages: dict[str, str] = field(default_factory=dict)

    def tool_facts(self) -> ToolFacts:
        """Return the names and versions of the packages for record 0; empty if there are none."""
        packages = (f"{name} {version}" for name, version in sorted(self.packages.items()))
        return {"other_packages": ", ".join(packages)} if self.packages else {}


def load_others(taken: Collection[str]) -> OtherPackages:
    """Load the entry points of other packages; `taken` has the names that drengine itself uses."""
    others = OtherPackages()
    groups: tuple[tuple[str, dict[str, Any]], ...] = (
        (ACTIONS, others.actions),
        (FACTS, others.facts),
        (RULES, others.rules),
    )
    installed = entry_points()  # once: it reads a file of every installed package
    for group, loaded in groups:
        for entry_point in installed.select(group=group):
            package = entry_point.dist.name if entry_point.dist else entry_point.module
            if entry_point.name in taken:
                why = "this name is taken"
            elif entry_point.name in loaded:
                why = ""  # the first package that provides a name wins
            else:
                why = _load_entry_point(entry_point, loaded)
            if why:
                others.unusable[entry_point.name] = f"{package}: {why}"
            elif entry_point.dist:
                others.packages[package] = entry_point.dist.version
    return others


def _load_entry_point(entry_point: EntryPoint, loaded: dict[str, Any]) -> str:
    """Add an entry point's object to `loaded`. Return why it can't be used; empty if it can."""
    try:
        extension = entry_point.load()
    except Exception as error:  # noqa: BLE001 - code of others, which may fail in any way
        return f"loading {entry_point.value} failed: {type(error).__name__}: {error}"
    if entry_point.group == FACTS and callable(extension):
        extension = FactSpec(entry_point.name, extension)  # a plain function declares no inputs
    if why := _why_unusable(entry_point, extension):
        return why
    loaded[entry_point.name] = extension
    return ""


def _why_unusable(entry_point: EntryPoint, extension: object) -> str:
    """Return why the object of an entry point can't be used; empty if it can."""
    if entry_point.group == FACTS and isinstance(extension, FactSpec):
        own_name = extension.name
    elif entry_point.group == ACTIONS and isinstance(extension, Action):
        own_name = extension.spec.name
    elif entry_point.group == RULES and isinstance(extension, Rule):
        own_name = extension.id
    else:
        return f"{entry_point.value} is {_WRONG_KIND[entry_point.group]}"
    if own_name != entry_point.name:
        return f"{entry_point.value} calls itself {own_name!r}"
    if isinstance(extension, Action) and extension.spec.changes and extension.spec.quiet_ms <= 0:
        return f"{entry_point.value} changes something, and needs a `quiet_ms` above 0"
    return ""
