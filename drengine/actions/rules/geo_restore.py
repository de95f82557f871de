"""Check the target of a geo-restore, and tell its approvers what may make it fail."""

from typing import Final

from drengine.actions.rules.contract import DOCS, Rule, RuleContext, rule_of
from drengine.common.canonical_json import JsonObject
from drengine.runbook.types.catalogue import Needs
from drengine.runbook.types.findings import Findings, block, ok, warn

_SOURCE: Final = f"{DOCS}azure-sql/managed-instance/recovery-using-backups"


def check_target(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The instance that gets the databases must exist, and must not be stopped."""
    del ctx
    name, state = facts["restore-target"]["name"], facts["restore-target"]["state"]
    if not state:
        return (block("restore-target", f"{name} doesn't exist"),)
    judge = block if state.startswith("Stop") else ok
    return (judge("restore-target", f"{name} is {state}"),)


def warn_of_doubts(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Each database needs a geo-backup, and every key version that protected it."""
    del facts
    doubts = ctx.plan["geo_restore"]["doubts"]
    if not doubts:
        return (ok("geo-backups", "no cause for a failed restore was found"),)
    return tuple(warn("geo-backups", doubt) for doubt in doubts)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "restore-target",
        "The target of a geo-restore is running",
        ("restore-target",),
        _SOURCE,
        check_target,
    ),
    rule_of(
        "geo-backups",
        "The databases have geo-backups, and their keys exist",
        (),
        _SOURCE,
        warn_of_doubts,
        needs_inputs=Needs(("sqlmi.geo_restore",)),
    ),
)
