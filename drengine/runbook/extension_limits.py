"""Decide where an added step must not stop or delay a run, unless it is marked `required`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from drengine.errors import InputError
from drengine.model.catalogue import Catalogue
from drengine.model.runbook import Runbook, Step
from drengine.runbook.recovery import recovers

EARLY_LIMIT: Final = "2m"
"""The time limit of an added step that must not delay a recovery."""

_FINAL_CHECKS: Final = "verify"


def is_urgent(
    runbook: Runbook, step: Step, load: Callable[[str], Runbook], catalogue: Catalogue
) -> bool:
    """Return whether a step helps to restore consumers' access to their keys.

    An added step must not stop or delay such a step, unless it is marked `required`.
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
