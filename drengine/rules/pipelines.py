"""Remind people to pause the pipelines that would undo a recovery."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Findings, reminder
from drengine.rules.contract import Rule, RuleContext, rule_of

_PIPELINES: Final = "pipelines"


def pause_pipelines(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Pause the Terraform and Bicep pipelines of the HSM until their code matches Azure again."""
    del facts, ctx  # Azure doesn't show whether code manages a resource
    return (
        reminder(
            _PIPELINES,
            "pause the Terraform and Bicep pipelines that deploy this HSM or its users",
            "Their next apply can destroy the recovered HSM, or switch databases to another key."
            " After the recovery, mhsm-protect-again writes what to change in the code.",
        ),
    )


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _PIPELINES,
        "Terraform and Bicep pipelines are paused during a recovery",
        (),
        "the azurerm provider replaces an HSM whose name, region or administrators differ",
        pause_pipelines,
    ),
)
