"""Make a runbook that only adds steps around a child recovery count as that recovery."""

from __future__ import annotations

from drengine.model.catalogue import Catalogue
from drengine.model.plan_summary import RecoveryOrigin
from drengine.runbook.draft_plan import Branch


def inherit_from_recovery(root: Branch, catalogue: Catalogue) -> RecoveryOrigin:
    """Give such a root its child's inputs and discoveries, and return the summary's additions.

    The auto-heal clock, the report and the follow-up read these from the root of a plan.
    """
    origin, found = root.runbook.origin, RecoveryOrigin()
    specs = (catalogue.actions.get(step.action) for step in root.runbook.steps)
    single = (one for step, one in root.children.items() if step not in root.items)
    children = [one for one in single if "incident_at" in one.inputs]
    if len(children) == 1 and not any(spec and spec.recovers for spec in specs):
        (child,) = children
        if "target_hsm" in child.inputs:  # otherwise only the run knows what it recovers
            root.inputs = {**child.inputs, **root.inputs}
            root.discovery.update(child.discovery | root.discovery)
            origin = child.runbook.origin
            found["child_actions"] = [step.action for step in child.runbook.steps if step.action]
    return found if origin == root.runbook.name else {**found, "origin": origin}
