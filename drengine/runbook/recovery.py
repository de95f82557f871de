"""Decide whether a runbook is a recovery, which must prove its result."""

from __future__ import annotations

from collections.abc import Callable

from drengine.errors import InputError
from drengine.model.catalogue import Catalogue
from drengine.model.runbook import Runbook, Step


def recovers(runbook: Runbook, catalogue: Catalogue, load: Callable[[str], Runbook]) -> bool:
    """Return whether a step of the runbook or of its children recovers something.

    Skipped steps count too: a recovery that skips all its work must not end as "finished".
    `recovers: false` excludes a runbook together with its children, unless the runbook responds
    to an incident: there it would turn a missing proof into a good result.
    """
    runbooks = [runbook]
    seen = {runbook.name}
    for current in runbooks:  # the list grows during the loop
        if not _may_recover(current):
            continue
        for step in current.steps:
            if _step_recovers(step, catalogue):
                return True
            if step.runbook and step.runbook not in seen:
                seen.add(step.runbook)
                try:
                    runbooks.append(load(step.runbook))
                except InputError:
                    return True  # a skipped child need not exist; if in doubt, ask for proof
    return False


def _may_recover(runbook: Runbook) -> bool:
    # Users keep copies of two released runbooks that predate the key; they must keep their verdict.
    builds_standby = {"hsm.create", "standby.mark"} <= {step.action for step in runbook.steps}
    if builds_standby or runbook.name == "sqlmi-link-group":
        return False
    inputs = {spec.means or name for name, spec in runbook.inputs.items()}
    return runbook.recovers or "incident_at" in inputs


def _step_recovers(step: Step, catalogue: Catalogue) -> bool:
    if step.delivery is not None:
        return step.delivery.kind == "restore_blob"
    spec = catalogue.actions.get(step.action)
    return spec is not None and spec.recovers
