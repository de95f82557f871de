"""Check that a rotation doesn't replace a key with a weaker one unnoticed."""

from typing import Final

from drengine.actions.rules.contract import SQL_KEYS, Rule, RuleContext, rule_of
from drengine.common.canonical_json import JsonObject
from drengine.estate.hsm.key_properties import KeyReplacement, find_changes, is_unfit_for
from drengine.runbook.types.findings import Findings, block_plan, ok, warn


def warn_if_weaker(rule: str, replacement: KeyReplacement | None) -> Findings:
    """Return a warning for each way in which a new key is weaker than one that it replaces."""
    changes = find_changes(replacement) if replacement else []
    return tuple(warn(rule, change.text) for change in changes if change.is_weaker)


def new_key_is_as_strong(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The new key is no weaker than the protector, in type, size, operations and exportability."""
    # Only warns: the plan has already refused a weaker key that no one asked for.
    del ctx
    replacement: KeyReplacement | None = facts["new-key"]
    warnings = warn_if_weaker("new-key", replacement)
    return warnings or (ok("new-key", "no protector is replaced with a weaker key"),)


def new_version_is_as_strong(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The new version is no weaker than those in use, and is named if the run didn't create it."""
    # Blocks only an existing version that can't work. A plan that retires that one, too, always
    # passes, so that a compromised key can be replaced.
    del ctx
    replacement: KeyReplacement | None = facts["new-version"]
    rule = "new-version"
    if replacement is None:
        return (ok(rule, "the plan has no new version to compare"),)
    findings = list(warn_if_weaker(rule, replacement))
    if "existing_version" in replacement:
        new = replacement["new"]
        advice = "Plan again with --input versions=all, so that the run creates its own."
        if any(is_unfit_for(new, old) for old in replacement["old"]):
            text = f"{new['name']} lacks the type or the operations that its consumers need"
            findings.append(block_plan(rule, text, advice))
        else:
            text = (
                f"the run uses the version {new['name']}, which it did not create: whoever"
                " imported a version may know its private key"
            )
            findings.append(
                warn(rule, text, f"Don't approve unless you know its origin. {advice}").in_short()
            )
    if not replacement["old"]:
        text = "no version is known to be in use, so the new one was compared with nothing"
        findings.append(ok(rule, text))
    return tuple(findings) or (ok(rule, "no version in use is replaced with a weaker one"),)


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
