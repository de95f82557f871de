"""Check that an HSM which an earlier run left behind is still as it was left."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Findings, block, ok
from drengine.rules.contract import SAFETY, Rule, RuleContext, rule_of

INSTEAD: Final = (
    "Plan without the input `adopt`, and with another target_hsm: the run then creates a new HSM."
)


def adoptable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Only an HSM whose security domain and administrators are known is taken over."""
    del ctx
    hsm = facts["abandoned-hsm"]
    if not hsm:
        return ()
    rule, name = "adoptable", hsm["name"]
    if problems := hsm["problems"]:
        return (block(rule, f"{name} can't be adopted: {'; '.join(problems)}", INSTEAD),)
    domain = "has the security domain of this plan" if hsm["domain"] else "has no security domain"
    return (ok(rule, f"{name}, which run {hsm['run']} created and left, {domain}"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "adoptable", "The HSM to adopt is as its run left it", ("abandoned-hsm",), SAFETY, adoptable
    ),
)
