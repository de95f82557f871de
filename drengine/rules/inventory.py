"""Name what cannot be compared where a run has no inventory, or one with older values."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Findings, ok, warn
from drengine.rules.contract import RECOVERY, Rule, RuleContext, rule_of


def has_inventory(facts: JsonObject, ctx: RuleContext) -> Findings:
    """An inventory lists what there was before; without one the keys are only proved by use."""
    del facts
    if ctx.inputs.get("inventory"):
        return (ok("compared", "an inventory lists what there was before"),)
    uncompared = ", ".join(_uncompared_settings(ctx))
    text = f"without an inventory nothing is compared with before: {uncompared}"
    advice = (
        "Look for one with the backups of the HSM, in evidence and in copies of journals:"
        " grep -rl drengine/inventory/v1 FOLDER. Without one, keys are proved by use only."
    )
    return (warn("compared", text, advice),)


def _uncompared_settings(ctx: RuleContext) -> Iterator[str]:
    """Yield what can't be compared without an inventory; the HSM's part only if it is rebuilt."""
    if ctx.inputs.get("sd_file"):
        yield "security domain"
        yield "keys (external ones cannot be restored)"
        yield "role assignments"
        yield "network rules"
        yield "region"
        if not ctx.inputs.get("sku"):
            yield "size (Standard_B1 is created)"
    if ctx.inputs.get("protects_sql") is not False:
        yield "instances and their databases"


def kept_values(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The inventory's values were read when it was taken. This only warns; it never blocks."""
    del ctx
    summary = facts["kept-values"]["summary"]
    if not summary:
        return ()
    return (warn("kept-values", summary, "The recovery doesn't know of later changes to these."),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "compared",
        "What the recovery is compared with",
        (),
        RECOVERY,
        has_inventory,
        reads=("inventory", "protects_sql", "sd_file", "sku"),
    ),
    rule_of(
        "kept-values",
        "Values that are older than the inventory",
        ("kept-values",),
        RECOVERY,
        kept_values,
    ),
)
