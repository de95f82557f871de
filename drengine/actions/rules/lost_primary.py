"""Tell the approvers of a lost primary's failover what isn't proved, and what stays down."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.actions.rules.contract import SQL_KEYS, Rule, RuleContext, rule_of
from drengine.actions.shapes.groups import RegionFailover
from drengine.common.canonical_json import JsonObject
from drengine.common.cautions import Cause
from drengine.common.text import format_names
from drengine.runbook.types.catalogue import Needs
from drengine.runbook.types.findings import Finding, Findings, ok, warn

_RULE: Final = "secondary-ready"


def warn_of_secondaries(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Each secondary must reach its TDE protector, because a failover discards its cached key."""
    # Never blocks: the plan has left out the groups that must not fail over.
    del facts
    lost = ctx.plan["lost"]
    findings = [finding for group in lost["failovers"] for finding in _judge_secondary(group)]
    for waiting in ctx.plan["lost_primaries"]["waiting"]:
        text = f"{waiting['name']} doesn't fail over in this run: {waiting['why']}"
        findings.append(warn(_RULE, text, waiting["advice"]).in_short())
    if alone := lost["alone"]:
        text = f"no failover partner was found for {format_names(alone)} in {lost['region']}"
        findings.append(warn(_RULE, f"{text}. This run doesn't restore the databases there"))
    return tuple(findings)


def _judge_secondary(group: RegionFailover) -> Iterator[Finding]:
    name, survivor = group["members"][1]["name"], group["survivor"]
    if why := survivor["unproved"]:
        risk = (
            "It is unproved that the secondary has its key, and a failover discards the cached one"
        )
        text = (
            f"it is unproved that {name} can use its TDE protector, because {why}. If it can't, its"
            " databases become inaccessible: a failover discards the cached key"
        )
        warning = warn(_RULE, text, "Its key store responds, and no cause of a failure was found.")
        yield warning.caused_by(Cause.WITHOUT_KEY, risk, [name])
    else:
        yield ok(_RULE, f"{name} can use its TDE protector")
    if seeding := survivor["seeding"]:
        text = f"{format_names(seeding)} on {name} is still seeding, so it won't be available there"
        warning = warn(_RULE, text, "Only the old primary, or a geo-restore, has all of its data.")
        risk = "Still seeding, and so unavailable after the failover"
        yield warning.caused_by(Cause.DATA_LOSS, risk, [f"{name}/{row}" for row in seeding])


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _RULE,
        "The secondary of a lost primary has its key",
        (),
        SQL_KEYS,
        warn_of_secondaries,
        needs_inputs=Needs(("sqlmi.lost_primaries", "region.lost")),
    ),
)
