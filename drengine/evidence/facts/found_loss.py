"""Read what a plan records about the loss."""

from dataclasses import replace

from drengine.common.json_values import mapping, text
from drengine.engine.state.notes import FoundLoss
from drengine.runbook.types.plan import Plan


def found_loss_of(plan: Plan) -> FoundLoss:
    """Return what a plan records about the loss, also if it isn't from `recover`."""
    loss = FoundLoss.from_summary(plan.summary)
    inputs = plan.root.inputs
    deleted = mapping(plan.root.discovery.get("deleted"))  # an undelete reads the log itself
    return replace(
        loss,
        hsm=loss.hsm or text(inputs.get("source_hsm") or inputs.get("hsm")),
        deleted_at=loss.deleted_at or text(deleted.get("deletion_date")),
        deleted_by=loss.deleted_by or text(deleted.get("deleted_by")),
    )
