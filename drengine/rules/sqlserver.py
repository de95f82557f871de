"""Check whether SQL Servers with an EKM provider will find their keys."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Findings, block, named, ok, warn
from drengine.rules.contract import Rule, RuleContext, rule_of

_EKM_SOURCE: Final = (
    "https://learn.microsoft.com/sql/relational-databases/security/encryption/"
    "sql-server-connector-maintenance-troubleshooting"
)


def ekm_keys(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM must be active and have the keys of all instances, under their old names."""
    del ctx
    servers, rule = facts["sqlservers"], "ekm-keys"
    hsm = servers["hsm"]
    if servers["activation"] != "Active":
        state = servers["activation"] or "not there"
        advice = "Recover it first (drengine recover), or correct its name and plan again."
        return (block(rule, f"{hsm} is {state}: no SQL Server could take its keys there", advice),)
    if servers["unread"]:
        advice = "Have someone compare them with the list, or ask for Managed HSM Crypto Auditor."
        text = f"the keys of {hsm} could not be listed: {servers['unread']}"
        return (warn(rule, text, advice),)
    if servers["missing_keys"]:
        advice = "Restore the backup into it, or correct the list of instances and plan again."
        return (block(rule, f"{hsm} has no key {named(servers['missing_keys'])}", advice),)
    return (ok(rule, f"{hsm} is active and has the keys of {len(servers['instances'])} instances"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "ekm-keys",
        "The HSM has the keys of the SQL Servers",
        ("sqlservers",),
        _EKM_SOURCE,
        ekm_keys,
    ),
)
