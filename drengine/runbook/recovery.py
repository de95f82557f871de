"""Decide whether a runbook is a recovery, and which of its steps are urgent.

A recovery must prove its result. A step that an extension adds must not stop or delay the urgent
steps, unless it is marked `required`.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from drengine.common.errors import InputError
from drengine.runbook.types.catalogue import Catalogue
from drengine.runbook.types.runbook import Runbook, Step

EARLY_LIMIT: Final = "2m"
"""The time limit of an added step that must not delay a recovery."""

CLOSING_ACTIONS: Final = ("recovery.backup", "recovery.inventory", "hsm.configure_network")
"""They protect the recovered HSM, so they must not wait for a check of the service."""

MANUAL_CHECK: Final = "manual-service-check-"
"""How the id of the manual task begins that precedes a check of the service in a child runbook."""

_FINAL_CHECKS: Final = "verify"


def recovers(runbook: Runbook, catalogue: Catalogue, load: Callable[[str], Runbook]) -> bool:
    """Return whether a step of the runbook or of its children recovers something.

    Skipped steps count too: a recovery that skips all its work must not end as "finished". A child
    that can't be loaded counts as recovering. A runbook with `recovers: false` doesn't count, nor
    do its children, unless it has the input `incident_at`.
    """
    runbooks = [runbook]
    visited_names = {runbook.name}
    for current in runbooks:  # the list grows during the loop
        if not _may_recover(current):
            continue
        for step in current.steps:
            if _step_recovers(step, catalogue):
                return True
            if step.runbook and step.runbook not in visited_names:
                visited_names.add(step.runbook)
                try:
                    runbooks.append(load(step.runbook))
                except InputError:
                    return True  # a skipped child need not exist; if in doubt, ask for proof
    return False


def _may_recover(runbook: Runbook) -> bool:
    """Return false for a runbook that has `recovers: false`, and no input `incident_at`."""
    inputs = {spec.means or name for name, spec in runbook.inputs.items()}
    return runbook.recovers or "incident_at" in inputs


def _step_recovers(step: Step, catalogue: Catalogue) -> bool:
    """Return whether a step waits for a restore blob, or has an action that recovers something."""
    if step.delivery is not None:
        return step.delivery.kind == "restore_blob"
    spec = catalogue.actions.get(step.action)
    return spec is not None and spec.recovers


def is_urgent(
    runbook: Runbook, step: Step, load: Callable[[str], Runbook], catalogue: Catalogue
) -> bool:
    """Return whether a step helps to restore consumers' access to their keys.

    It does if it or its child recovers something or restores access, or if the runbook prepares a
    later recovery. Clean-up steps, optional steps and the final checks never do. A step that an
    extension adds must not stop or delay such a step, unless it is marked `required`.
    """
    if step.clean_up or step.optional or step.phase == _FINAL_CHECKS:
        return False
    if recovers(replace(runbook, steps=(step,)), catalogue, load):
        return True
    steps: tuple[Step, ...] = (step,)
    with suppress(InputError):  # a skipped child need not exist
        steps = load(step.runbook).steps if step.runbook else steps
    if precedes_recovery(runbook, load, catalogue):
        return True
    specs = (catalogue.actions.get(inner.action) for inner in steps)
    return any(spec and spec.restores_access for spec in specs)


def precedes_recovery(
    runbook: Runbook, load: Callable[[str], Runbook], catalogue: Catalogue
) -> bool:
    """Return whether a runbook responds to an incident but leaves the recovery to a later run.

    A standby's catch-up is an example.
    """
    return bool(runbook.name_of("incident_at")) and not recovers(runbook, catalogue, load)


def rolls_back_on_failure(runbook: Runbook) -> bool:
    """Return whether a failed step starts the clean-up, which undoes the run's work."""
    return any(step.clean_up and not step.clean_up_until for step in runbook.steps)


def watches_databases(step: Step) -> bool:
    """Return whether a step keeps checking the databases for a time after they are online."""
    return step.action == "proof.databases" and "watch_ms" in step.with_
