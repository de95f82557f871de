"""Check that the target is this run's own HSM, under a name that it may have.

The source is never the target. One case looks like that: its name is free, and the new HSM gets it.
"""

from __future__ import annotations

from typing import Final

from drengine.model.addresses import hsm_name
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, block, ok, warn
from drengine.model.inventory import HsmEntry
from drengine.model.known_inputs import as_names
from drengine.rules.contract import SAFETY, SQL_KEYS, Rule, RuleContext, rule_of


def name_available(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The target's name must be free everywhere."""
    seen, rule = facts["target-name"], "name-available"
    if seen["name"].lower() == str(ctx.inputs["source_hsm"]).lower():
        return (_old_name_available(facts, seen),)
    if deleted := seen["soft_deleted"]:
        return (
            block(
                rule,
                f"{seen['name']} is soft-deleted until {deleted['scheduled_purge_date']}: the name"
                " is taken until then",
                "Choose another name. drengine never purges by itself.",
            ),
        )
    if seen["live"] and seen["run_tag"] == ctx.root:
        return (ok(rule, f"{seen['name']} is taken by the HSM that this run has created"),)
    adopted = ctx.plan.get("abandoned") or {}
    if seen["live"] and str(seen["live"]).lower() == str(adopted.get("id")).lower():
        return (ok(rule, f"{seen['name']} is taken by the HSM that this run adopts"),)
    if seen["free"] is None and not seen["live"]:
        is_refused = "AuthorizationFailed" in str(seen["message"])
        why = (
            "the name check needs a permission on the subscription"
            if is_refused
            else seen["message"]
        )
        text = f"whether {seen['name']} is free in the whole cloud is not known: {why}"
        return (warn(rule, text, "If it is taken, the create is refused: choose a rare name."),)
    if seen["live"] or not seen["free"]:
        why = seen["message"] or seen["reason"] or seen["live"]
        return (
            block(rule, f"{seen['name']} is taken: {str(why).rstrip('.')}", "Choose another name."),
        )
    return (ok(rule, f"{seen['name']} is free"),)


def _old_name_available(facts: JsonObject, seen: JsonObject) -> Finding:
    """Let the new HSM have the source's name if it is free, or if the check is not permitted."""
    rule, name = "name-available", seen["name"]
    if why := _against_old_name(facts):
        return block(rule, f"the target has the source's name: {why}", "Choose another name.")
    if facts["old-name"]["made"]:
        return ok(rule, f"{name} is the HSM that this run has created under the old name")
    free = f"{name} is free:"
    if seen["free"] is None:
        free = (
            f"whether {name} is free in the whole cloud is not known"
            f" ({str(seen['message']).rstrip('.')}). If it is taken, the create is refused. If not,"
        )
    text = (
        f"{free} the new HSM gets the old name, and no consumer needs a change. Until the restore"
        " it is empty, and that may start the 30 minutes after which databases no longer"
        " auto-heal"
    )
    advice = "Keep the old name, and have approvers and custodians ready first."
    losses = facts.get("key-losses")  # only where the gate also checks the deadline
    if losses and not losses["inaccessible"]:
        advice = (
            "Keep the old name if approvers and custodians are ready now. Otherwise choose a new"
            " name, which doesn't start that deadline."
        )
    return warn(rule, text, advice)


def _against_old_name(facts: JsonObject) -> str:
    """Return why the target may not have the source's name, empty where it may."""
    return str((facts.get("old-name") or {}).get("refused", "whether it is free is not known"))


def target_is_ours(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The run's tag is read again before each send that cannot be undone."""
    target, rule = facts["target-hsm"], "target-is-ours"
    if not target["exists"]:
        return (block(rule, f"{target['name']} does not exist", "Check the step that creates it."),)
    if target["run_tag"] != ctx.root:
        return (
            block(
                rule,
                f"{target['name']} carries run tag {target['run_tag']!r}, expected {ctx.root!r}",
                "It belongs to another run or to none. Nothing was sent.",
            ),
        )
    is_old = target["name"].lower() == str(ctx.inputs["source_hsm"]).lower()
    if is_old and (why := _against_old_name(facts)):
        return (block(rule, f"the target is the source: {why}", "Nothing was sent."),)
    return (ok(rule, f"{target['name']} carries this run's tag"),)


def target_in_tenant(facts: JsonObject, ctx: RuleContext) -> Findings:
    """SQL takes no key from an HSM of another tenant."""
    target, rule, own = facts["target-hsm"], "tenant", ctx.where.tenant
    if not target["exists"] or target["tenant"].lower() == own.lower():
        return (ok(rule, f"the tenant of the instances is {own}"),)
    text = f"{target['name']} belongs to the tenant {target['tenant']}, the instances to {own}"
    return (block(rule, text, "Plan with an HSM of the same tenant."),)


def target_not_protected(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Names that the inventory or the operator protects are never a target."""
    target = str(ctx.inputs["target_hsm"]).lower()
    names = [hsm_name(name).lower() for name in as_names(ctx.inputs.get("protected_names"))]
    recorded: HsmEntry | None = facts["inventory"].get("hsm")
    lost = (recorded or {}).get("name") or ctx.inputs.get("source_hsm")
    if str(lost).lower() != target or _against_old_name(facts):
        names.append(str(lost).lower())
    if target in names:
        text = f"{target} is a protected name"
        return (block("target-not-protected", text, "Choose another target name."),)
    return (ok("target-not-protected", f"{target} is not among {len(names)} protected names"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "name-available",
        "The target's name is free",
        ("target-name", "old-name"),
        "Azure's request checkMhsmNameAvailability: names are unique in all of Azure",
        name_available,
        needs_inputs=Needs(("source_hsm",), may_be_empty=("source_hsm",)),
        reads=("hsm.abandoned",),
    ),
    rule_of(
        "target-not-protected",
        "The target is not a protected name",
        ("inventory", "old-name"),
        SAFETY,
        target_not_protected,
        needs_inputs=Needs(("target_hsm",)),
        reads=("protected_names", "source_hsm"),
    ),
    rule_of(
        "tenant",
        "The target belongs to the tenant of the instances",
        ("target-hsm",),
        SQL_KEYS,
        target_in_tenant,
    ),
    rule_of(
        "target-is-ours",
        "The target carries this run's tag",
        ("target-hsm", "old-name"),
        SAFETY,
        target_is_ours,
        needs_inputs=Needs(("source_hsm",), may_be_empty=("source_hsm",)),
    ),
)
