"""Make a runbook that only adds steps around a child recovery count as that recovery."""

from __future__ import annotations

from drengine.model.catalogue import Catalogue
from drengine.model.plan_summary import RecoveryOrigin
from drengine.runbook.draft_plan import Branch


def inherit_from_recovery(root: Branch, catalogue: Catalogue) -> RecoveryOrigin:
    """Make a root runbook that only adds steps around a child recovery count as that recovery.

    The root gets the child's inputs and discoveries, because the auto-heal clock, the report and
    the follow-up run read these from the root of a plan. Return the keys to add to the summary.
    """
    origin = root.runbook.origin
    additions = RecoveryOrigin()
    if child := _wrapped_recovery(root, catalogue):
        root.inputs = {**child.inputs, **root.inputs}
        root.discovery.update(child.discovery | root.discovery)
        origin = child.runbook.origin
        additions["child_actions"] = [step.action for step in child.runbook.steps if step.action]
    if origin != root.runbook.name:
        additions["origin"] = origin
    return additions


def _wrapped_recovery(root: Branch, catalogue: Catalogue) -> Branch | None:
    """Return the only child that responds to an incident, if the root recovers nothing itself."""
    children = [
        child
        for step_id, child in root.children.items()
        if step_id not in root.items and "incident_at" in child.inputs
    ]
    if len(children) != 1:
        return None
    specs = (catalogue.actions.get(step.action) for step in root.runbook.steps)
    if any(spec and spec.recovers for spec in specs):
        return None
    if "target_hsm" not in children[0].inputs:
        return None  # only the run knows what the child recovers
    return children[0]
