"""Limit the class `routine` to daily checks and standby refreshes.

Lists leave out routine runs, so no recovery may be one, not even as an added step or a child run.
"""

from collections.abc import Callable
from typing import Final

from drengine.actions.registry import CATALOGUE
from drengine.common.errors import DrError, InputError
from drengine.estate.recovery.purpose import SCHEDULED, purpose_by
from drengine.host.runbooks.library import Library
from drengine.runbook.loading.extension_gates import with_children
from drengine.runbook.types.catalogue import Repeat
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import Runbook, RunClass, Step

_ROUTINE_CHANGES: Final = (
    *("readiness.backup", "readiness.check_backup", "standby.backup", "standby.check_backup"),
    *("standby.refresh", "standby.go_back", "standby.mark"),
    *("hsm.grant_identities", "sql.link_keys"),
)


def check_class(run_class: RunClass, runbook: Runbook, load: Callable[[str], Runbook]) -> None:
    """Refuse the class `routine` for a runbook that does other work.

    Raises:
        InputError: it is no check or refresh, or a step changes more than those do.
    """
    if run_class is not RunClass.ROUTINE:
        return
    inputs = [spec.means or name for name, spec in runbook.inputs.items()]
    actions = [step.action for step in runbook.steps]
    if purpose_by(actions, inputs) not in SCHEDULED and actions != ["readiness.backup"]:
        why = "it is neither a daily check nor a standby refresh"
    elif step := _first_other_change(runbook, load):
        why = f"its step '{step.id}' changes more than a daily check or a standby refresh does"
    else:
        return
    raise InputError(
        f"{runbook.name} can't have the class routine, because {why}",
        hint="Plan it with --class incident for real work, or with --class drill for an exercise.",
    )


def is_scheduled_plan(plan: Plan) -> bool:
    """Whether a plan is for a daily check or a standby refresh, whatever its class."""
    if "incident_at" in plan.root.inputs:  # don't delay a recovery by loading its runbook twice
        return False
    try:
        steps = Library(CATALOGUE).from_part(plan.root).steps
    except DrError:  # starting the run reports it
        return False
    return purpose_by([step.action for step in steps], plan.root.inputs) in SCHEDULED


def _first_other_change(runbook: Runbook, load: Callable[[str], Runbook]) -> Step | None:
    """Return the first step, in child runbooks too, that changes more than a routine run may."""
    for included in with_children(runbook, load):
        for step in included.steps:
            if _exceeds_routine(step):
                return step
    return None


def _exceeds_routine(step: Step) -> bool:
    """Return whether a step changes something that a daily check or a standby refresh may not.

    A command or a plugin's action counts only if the step is declared as irreversible.
    """
    if not step.action or step.action in _ROUTINE_CHANGES:
        return False
    if step.action in ("command", "command.checked", *CATALOGUE.others):
        return step.irreversible is not None  # only its author knows what it does
    return CATALOGUE.actions[step.action].repeat is not Repeat.READ
