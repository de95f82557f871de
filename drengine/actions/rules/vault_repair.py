"""Refuse a vault's repair that can't help, and name the causes that stay with people."""

from typing import Final

from drengine.actions.rules.contract import SQL_KEYS, Rule, RuleContext, rule_of
from drengine.actions.rules.sql import KEEP_CACHED_KEY
from drengine.common.canonical_json import JsonObject
from drengine.common.cautions import Cause
from drengine.common.text import format_names
from drengine.estate.access.unproved_grants import ADVICE, describe_unproved
from drengine.runbook.types.catalogue import Needs
from drengine.runbook.types.findings import Findings, block, ok, warn

_RULE: Final = "vault-repair"
_EXISTS: Final = "vault-exists"


def vault_repair(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The vault is found and responds, and a consumer lacks its key."""
    state, name = facts["vault-state"], ctx.inputs["target_vault"]
    if state["is_silent"]:
        text = f"the vault {name} doesn't respond, and no change can help"
        return (block(_RULE, text, KEEP_CACHED_KEY),)
    if state["why_unknown"]:
        advice = "Check its name and the tenant. The role Reader on its subscription shows it."
        return (block(_RULE, f"the vault {name} is unknown: {state['why_unknown']}", advice),)
    if not state["has_work"]:
        text = f"no consumer is known to lack access to a key of {name}"
        return (block(_RULE, text, "The run has nothing to repair."),)
    warnings = tuple(
        warn(_RULE, text, advice, access_cause=cause) for cause, text, advice in state["for_people"]
    )
    if teams := state.get("needed_teams"):
        text = (
            "this account lacks access for the repair: after the approval, the run prints a command"
            f" for the {format_names(teams)}, and waits"
        )
        warnings += (warn(_RULE, text, needed_teams=teams),)
    if regaining := state.get("regaining"):
        text = f"although left out, {format_names(regaining)} may regain access by a shared repair"
        warnings += (warn(_RULE, text, "Approve only if that is acceptable."),)
    # A run of an earlier release has stored only the names.
    names = [[name, ""] for name in state.get("unproved", ())]
    if unproved := state.get("unproved_grants", names):
        warning = warn(_RULE, describe_unproved(unproved), ADVICE)
        warnings = (warning.caused_by(Cause.RETURNED_ACCESS).in_short(), *warnings)
    if others := state.get("without_grant"):
        text = f"this run gives no grant to {format_names(others)}, which may need one for the key"
        warnings += (warn(_RULE, text, "A task has the command for each owner.").in_short(),)
    return warnings or (ok(_RULE, "the run can send every repair that is known"),)


def vault_exists(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A vault that is deleted again after its repair may be revoked on purpose."""
    name = ctx.inputs["target_vault"]
    if facts["vault-presence"]["is_deleted"]:
        advice = "Ask the security officer whether that is intended. If not, cancel and plan again."
        return (block(_EXISTS, f"the vault {name} was deleted again", advice),)
    return (ok(_EXISTS, f"the vault {name} is not deleted"),)


_NEEDS: Final = Needs(("target_vault",))
RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _RULE, "A repair can help", ("vault-state",), SQL_KEYS, vault_repair, needs_inputs=_NEEDS
    ),
    rule_of(
        _EXISTS,
        "The vault exists",
        ("vault-presence",),
        SQL_KEYS,
        vault_exists,
        needs_inputs=_NEEDS,
    ),
)
