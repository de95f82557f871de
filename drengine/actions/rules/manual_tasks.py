"""Report what a recovery leaves to people: pipelines to pause, and what no run can restore."""

from typing import Final

from drengine.actions.rules.contract import Rule, RuleContext, rule_of
from drengine.actions.rules.inventory import unsigned_warnings
from drengine.actions.shapes.follow_up_facts import ChangesToMake
from drengine.common.canonical_json import JsonObject
from drengine.common.cautions import Cause
from drengine.common.text import format_count, format_names
from drengine.runbook.types.findings import BRIEF, Findings, ok, reminder, warn
from drengine.runbook.types.known_inputs import as_names

_PIPELINES: Final = "pipelines"
_LEFT_TO_PEOPLE: Final = "left-to-people"
_MAX_TASKS_SHOWN: Final = 10


def pause_pipelines(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Pause the Terraform and Bicep pipelines of the HSM until their code matches Azure again."""
    del facts, ctx  # Azure doesn't show whether code manages a resource
    return (
        reminder(
            _PIPELINES,
            "pause the Terraform and Bicep pipelines that deploy this HSM or its consumers",
            "Their next apply can destroy the recovered HSM, or switch databases to another key."
            " After the recovery, the runbook mhsm-protect-again lists the changes that your code"
            " needs.",
        ).caused_by(Cause.PIPELINES, "Pause the Terraform and Bicep pipelines."),
    )


def all_is_restorable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Remove the cause and plan again, or do it manually: the run's end lists the commands."""
    # For the follow-up run of a recovery. Warns of each missing item that the run can't restore
    # itself, of earlier recoveries whose follow-up never succeeded, and of ids that the kit's
    # owners didn't sign. Never blocks.
    changes: ChangesToMake = facts["planned-changes"]
    tasks = changes["left_to_people"]
    listed = list(tasks[:_MAX_TASKS_SHOWN])
    if unlisted_count := len(tasks[_MAX_TASKS_SHOWN:]):
        listed.append(format_count(unlisted_count, "further item"))
    # The brief is empty, because the run's result names each of these as missing or not checked.
    findings = [
        warn(_LEFT_TO_PEOPLE, f"left as a manual task: {task}", **{BRIEF: ""}) for task in listed
    ]
    if earlier := as_names(ctx.inputs.get("earlier_recoveries")):
        text = (
            f"the protection was never restored after {format_names(earlier)}, so this run compares"
            " with the state before that"
        )
        findings.append(
            warn(
                _LEFT_TO_PEOPLE,
                text,
                "List the items that you no longer need in the input accept_missing.",
            ).in_short()
        )
    findings += unsigned_warnings(_LEFT_TO_PEOPLE, changes.get("new", ()), ctx)
    return tuple(findings) or (
        ok(_LEFT_TO_PEOPLE, "the run can restore everything that is missing"),
    )


PIPELINE_RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _PIPELINES,
        "Terraform and Bicep pipelines are paused during a recovery",
        (),
        "the azurerm provider replaces an HSM whose name, region or administrators differ",
        pause_pipelines,
    ),
)


FOLLOW_UP_RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _LEFT_TO_PEOPLE,
        "The run can restore everything that is missing",
        ("planned-changes",),
        "drengine itself: what exists and differs, or needs another permission, is left to people",
        all_is_restorable,
        reads=("earlier_recoveries",),
    ),
)
