"""Check whether an HSM can be extended to a second region."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Finding, Findings, block, ok, warn
from drengine.model.ids import region_key
from drengine.model.known_inputs import as_names
from drengine.rules.contract import DOCS, Rule, RuleContext, rule_of
from drengine.shell import command, subscription_option

_SOURCE: Final = f"{DOCS}key-vault/managed-hsm/multi-region-replication"

EXCLUDED_REGIONS: Final = (
    *("eastus", "canadaeast", "westeurope"),
    *("qatarcentral", "polandcentral", "westindia"),
)
"""No HSM can be extended to these, by Azure's documents of April 2026."""


def extendable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """An active HSM has one further region at most, and not every region can be that."""
    return tuple(_against(facts["extension"], ctx)) or _possible(facts["extension"])


def _why_inactive(seen: JsonObject) -> tuple[str, str] | None:
    """Return the state of an HSM that isn't active, and the remedy."""
    if seen.get("is_deleted"):
        return "is soft-deleted", "Recover it first: drengine explain mhsm-recover-deleted"
    if not seen["exists"]:
        return "is in no subscription that you can read", "Check its name."
    if seen["activation"] != "Active":
        return f"is {seen['activation']}", "Check its name."
    return None


def _against(seen: JsonObject, ctx: RuleContext) -> Iterator[Finding]:
    rule, name, region = "extendable", seen["name"], seen["region"]
    if inactive := _why_inactive(seen):
        state, remedy = inactive
        yield block(rule, f"{name} {state}: only an active HSM can be extended", remedy)
        return
    if region == seen["primary"]:
        yield block(rule, f"{region} is the region of {name} already", "Plan with another region.")
    if others := [one for one in seen["regions"] if one != region]:
        text = f"{name} is extended to {others[0]}, and there can be one further region only"
        remove = command(
            "az keyvault region remove --hsm-name {} --region {}", name, others[0]
        ) + subscription_option(ctx.inputs.get("resource_group"))
        yield block(rule, text, f"To give that one up, which purges it at once: {remove}")
    if region in map(region_key, as_names(ctx.inputs.get("excluded_regions"))):
        text = f"Azure's documents say that no HSM can be extended to {region}"
        advice = (
            "Plan with another region; or, where they say otherwise now, with excluded_regions=[]"
        )
        yield block(rule, text, advice)
    elif not seen["offered"]:
        text = f"Managed HSMs are not offered in {region} to this subscription"
        yield block(rule, text, "Those where they are: az provider show -n Microsoft.KeyVault")


def _possible(seen: JsonObject) -> Findings:
    rule, name, region = "extendable", seen["name"], seen["region"]
    if region in seen["regions"]:
        return (ok(rule, f"{name} is extended to {region} already"),)
    cost = f"from then on {name} ({seen['sku']}) is billed twice"
    quiet = "For up to 30 minutes no one may change anything on it: its regions could differ then"
    can = warn(rule, f"{cost}. {quiet}")
    old, new = seen["geographies"]
    if old and new and old != new:
        text = f"{region} is in {new}, {name} in {old}: its keys leave their geography"
        return (can, warn(rule, text, "Ask who answers for where keys may be."))
    return (can,)


def extended(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM has its second region."""
    del ctx
    seen, rule = facts["extension"], "extended"
    if seen["region"] in seen.get("regions", ()):
        return (ok(rule, f"{seen['name']} is extended to {seen['region']}"),)
    return (block(rule, f"{seen['name']} is not extended to {seen['region']}"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "extendable",
        "The HSM can be extended to the region",
        ("extension",),
        _SOURCE,
        extendable,
        reads=(
            "resource_group",
            "excluded_regions",
        ),
    ),
    rule_of("extended", "The HSM has its second region", ("extension",), _SOURCE, extended),
)
