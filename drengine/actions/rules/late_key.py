"""Name the assumption behind every switch of SQL after a loss, before anyone commits to it."""

from typing import Final, TypedDict

from drengine.actions.rules.contract import SQL_KEYS, RuleContext, rule_of
from drengine.common.canonical_json import JsonObject
from drengine.common.cautions import Cause
from drengine.estate.recovery.assumptions import LATE_KEY, AssumptionOutcome
from drengine.runbook.types.findings import Findings, reminder


class LateKey(TypedDict):
    """`late-key`: who gets the target's key only after the loss.

    Attributes:
        instances, servers: whether any SQL managed instance, or SQL Database server, does.
        may_return: the lost HSM doesn't respond, but isn't known to be deleted.
    """

    instances: bool
    servers: bool
    may_return: bool


def name_assumption(facts: JsonObject, ctx: RuleContext) -> Findings:
    """SQL may refuse a key that is linked after the loss. A practice in Azure tests that."""
    # It is a reminder, because a switch that has succeeded leaves no deviation for the report.
    late_key: LateKey = facts[LATE_KEY]
    practiced = ctx.requested.get("late_key_practice")
    # A practice has only a managed instance, so it proves nothing about servers.
    is_open_for_instances = late_key["instances"] and practiced != AssumptionOutcome.CONFIRMED
    if not (is_open_for_instances or late_key["servers"]):
        return ()
    risk = "Untested in Azure: SQL may refuse the key under another HSM's name"
    if late_key["instances"] and practiced == AssumptionOutcome.REFUTED:
        risk = "In your practice in Azure, SQL refused the key under another HSM's name"
    remains = "The databases then need the old HSM, or a geo-restore that loses recent writes."
    if late_key["may_return"]:
        remains += " Waiting for the region avoids this."
    advice = f"{remains} If SQL refuses, the run stops, drops nothing, and lists what you can do."
    return (reminder(LATE_KEY, risk, advice).caused_by(Cause.LATE_KEY, f"{risk}. {remains}"),)


RULES: Final = (
    rule_of(
        LATE_KEY,
        "SQL accepts a key that is linked after the loss",
        (LATE_KEY,),
        SQL_KEYS,
        name_assumption,
    ),
)
