"""Collect what `recover` has found about a loss, for the plan and the incident's report."""

from collections.abc import Mapping
from dataclasses import replace

from drengine.common.times import instant_ms, utc_text
from drengine.engine.state.notes import BY_PROBE, BY_RECOVER, FoundLoss, LossCause
from drengine.estate.access.chain import Diagnosis
from drengine.estate.resource_change import ResourceChange
from drengine.recover.planner.options import LostHsm


def describe_found_loss(lost: LostHsm, started_ms: int, probe_ms: int | None) -> FoundLoss:
    """Return the state of the HSM, who deleted it, and when the loss was noticed.

    Parameters:
        started_ms: when `recover` began.
        probe_ms: when a probe on this machine last reported a loss of this HSM, if one has.
    """
    deletion = lost.current_deletion
    deleted_at = lost.deleted.deletion_date if lost.deleted else ""
    if deletion:
        deleted_at = deletion.at or deleted_at
    # A probe that has stopped running may still remember an earlier loss.
    intact_ms = max(instant_ms(lost.recorded_at) or 0, instant_ms(deleted_at) or 0)
    noticed_ms, noticed_by = started_ms, BY_RECOVER
    if probe_ms is not None and intact_ms <= probe_ms <= started_ms:
        noticed_ms, noticed_by = probe_ms, BY_PROBE
    return FoundLoss(
        hsm=lost.name,
        state=lost.state,
        deleted_at=deleted_at,
        deleted_by=deletion.by if deletion else "",
        noticed_at=utc_text(noticed_ms),
        noticed_by=noticed_by,
    )


def add_causes(
    loss: FoundLoss, diagnosis: Diagnosis, changes: Mapping[str, ResourceChange]
) -> FoundLoss:
    """Add the causes that the first screen shows, each with the last change of its resource."""
    causes = []
    for cause in diagnosis.causes:
        names = tuple(consumer.name for consumer in cause.consumers)
        change = changes.get(cause.resource) or ResourceChange("", "", is_deletion=False)
        causes.append(
            LossCause(
                cause.problem, names, change.at, change.by, change.is_deletion, cause.resource
            )
        )
    return replace(loss, causes=tuple(causes))
