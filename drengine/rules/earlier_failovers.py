"""Tell the first approver of a recovery about failovers since the inventory."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from drengine.model.canonical import JsonObject
from drengine.model.fail_back import (
    FailBack,
    GroupHistory,
    LoggedFailover,
    decide_fail_back,
    fail_back_command,
    set_primary_command,
)
from drengine.model.findings import Finding, Findings, named, ok, warn
from drengine.rules.contract import Rule, RuleContext, rule_of
from drengine.rules.failover import FAILOVER_GROUPS

_RULE: Final = "earlier-failover"


def check_earlier_failovers(facts: JsonObject, ctx: RuleContext) -> Findings:
    """No failover group was forced over since the inventory. This only warns; it never blocks."""
    del ctx
    rows: Any = facts["group-history"]
    groups = [_as_history(row) for row in rows]
    failed_over = [group for group in groups if _needs_warning(group)]
    findings = [_warn_of_failover(group) for group in failed_over]
    unread = [group for group in groups if group.unread and group not in failed_over]
    if unread:
        findings.append(_warn_of_unread(unread))
    if findings:
        return tuple(findings)
    if not groups:
        return (ok(_RULE, "the plan has no failover group"),)
    since = max(group.since for group in groups)
    text = f"roles and activity log show no forced failover since {since}"
    return (ok(_RULE, f"{text}; the log can be 20 minutes late"),)


def _as_history(row: Any) -> GroupHistory:
    logged = tuple(LoggedFailover(*failover) for failover in row["logged"])
    return GroupHistory(**{**row, "lost_at": tuple(row["lost_at"]), "logged": logged})


def _needs_warning(group: GroupHistory) -> bool:
    return bool(group.forced_at) or decide_fail_back(group) is not FailBack.NOT_NEEDED


def _warn_of_unread(groups: Sequence[GroupHistory]) -> Finding:
    names = named([group.name for group in groups])
    return warn(
        _RULE,
        f"it is not known whether {names} had a forced failover: {groups[0].unread}",
        "Ask the database owner. After a forced failover, the former primary may have writes that"
        " the new one lacks.",
    )


def _warn_of_failover(group: GroupHistory) -> Finding:
    """Return the warning about a group that has failed over, with whether to fail it back."""
    old_primary = group.present_secondary.rpartition("/")[2]
    new_primary = group.present_primary.rpartition("/")[2]
    target = group.name, group.present_secondary, group.fail_back_location
    event = _describe_failover(group)
    roles_changed = f"{event}. Its primary is now {new_primary}, not {old_primary}"
    match decide_fail_back(group):
        case FailBack.NOT_NEEDED:
            advice = (
                f"Don't drop the databases of {old_primary}: they may have writes that"
                f" {new_primary} lacks."
            )
            return warn(_RULE, event, advice)
        case FailBack.IMPOSSIBLE:
            advice = (
                f"Don't fail back: {old_primary} is written off, with what it had not replicated."
            )
            return warn(_RULE, roles_changed, advice)
        case FailBack.WOULD_LOSE_WRITES:
            advice = (
                f"Don't force it back: that would lose what was written to {new_primary} since."
            )
            if group.forced_at:
                advice += (
                    f" Don't drop the databases of {old_primary}: they may have unreplicated"
                    " writes."
                )
            if group.location:
                advice += " To restore the roles after the recovery, when the group is in sync:"
                advice += f" {set_primary_command(*target)}"
            return warn(_RULE, roles_changed, advice)
        case _ if not group.fail_back_location:
            advice = (
                f"It may have to be failed back, but {old_primary} can't be read. Ask its owner."
            )
            return warn(_RULE, roles_changed, advice)
        case FailBack.NOW:
            text = (
                f"{roles_changed}. The databases became inaccessible while {old_primary} was the"
                " primary, and Azure restores them only in those roles. Fail back now"
            )
            return warn(_RULE, text, fail_back_command(*target, is_certain=True))
        case FailBack.ORDER_UNKNOWN:
            text = (
                f"{roles_changed}. The primary must be the instance that was the primary when the"
                f" databases became inaccessible. If that was {old_primary}, fail back. If it was"
                f" {new_primary}, a failback loses what was written to it. The activity log, which"
                " can be 30 minutes late, doesn't prove the order. If you don't know it, approve"
                " without a failback: the run stops if Azure refuses"
            )
            return warn(_RULE, text, fail_back_command(*target, is_certain=False))


def _describe_failover(group: GroupHistory) -> str:
    name = f"failover group {group.name}"
    if group.forced_at:
        return f"{name} had a forced failover at {group.forced_at}"
    if group.planned_at:
        return f"{name} had a planned failover at {group.planned_at}"
    why = group.unread or "the activity log has no entry yet"
    return f"{name} has failed over since {group.since}, perhaps forced ({why})"


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _RULE,
        "No forced failover since the inventory",
        ("group-history",),
        FAILOVER_GROUPS,
        check_earlier_failovers,
    ),
)
