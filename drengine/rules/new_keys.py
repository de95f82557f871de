"""Check that a rotation doesn't replace a key with a weaker one unnoticed."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Findings, ok, warn
from drengine.model.key_properties import KeyReplacement, find_changes
from drengine.rules.contract import SQL_KEYS, Rule, RuleContext, rule_of


def warn_if_weaker(rule: str, replacement: KeyReplacement | None) -> Findings:
    """Return a warning for each way in which a new key is weaker than one that it replaces."""
    changes = find_changes(replacement) if replacement else []
    return tuple(warn(rule, change.text) for change in changes if change.is_weaker)


def new_key_is_as_strong(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The new key is no weaker than the protector, in type, size, operations and exportability."""
    # Only warns: the plan has already refused a weaker key that no one asked for.
    del ctx
    warnings = warn_if_weaker("new-key", facts["new-key"])
    return warnings or (ok("new-key", "no protector is replaced with a weaker key"),)


def new_version_is_as_strong(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The new version is no weaker than the protectors, in size, operations and exportability."""
    # Only warns, so that a compromised key can always be replaced.
    del ctx
    warnings = warn_if_weaker("new-version", facts["new-version"])
    return warnings or (ok("new-version", "no protector is replaced with a weaker version"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of("new-key", "The new key is no weaker", ("new-key",), SQL_KEYS, new_key_is_as_strong),
    rule_of(
        "new-version",
        "The new version is no weaker",
        ("new-version",),
        SQL_KEYS,
        new_version_is_as_strong,
    ),
)
