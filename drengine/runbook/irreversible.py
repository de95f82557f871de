"""Find the steps whose actions can't be undone, whether or not the runbook marks them."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from drengine.common.canonical_json import Json
from drengine.common.text import parse_boolean
from drengine.runbook.expressions.evaluate import texts
from drengine.runbook.graph import upstream
from drengine.runbook.types.catalogue import Catalogue, Irreversible
from drengine.runbook.types.runbook import Runbook, Step

ALWAYS: Final = "${true}"

Truth = Callable[[Json], bool | None]
"""Evaluates a value of a step as a boolean; None if the result isn't known yet."""


@dataclass(frozen=True, slots=True)
class IrreversibleAction:
    """Why a step's action can't be undone, and an expression that is true when it can't."""

    reason: str
    condition: str


def literal_truth(value: Json) -> bool | None:
    """Return a literal value as a boolean; None if it contains an expression."""
    return None if any("${" in text for text in texts(value)) else bool(parse_boolean(value))


def irreversible_actions(
    runbook: Runbook,
    catalogue: Catalogue,
    truth: Truth = literal_truth,
    children: Collection[str] = (),
) -> dict[str, IrreversibleAction]:
    """Return, by step id, the steps that may run and whose action may be irreversible.

    Clean-up steps never count. Neither does an action that deleting the HSM would undo
    (`unless_disposable`), if this runbook has created that HSM and every permanent step comes
    later.

    Parameters:
        truth: evaluates a condition or parameter; it returns None if the value isn't known yet.
        children: the steps whose child runbook does something irreversible.
    """
    candidates: dict[str, tuple[Irreversible, str]] = {}
    for step in runbook.steps:
        spec = catalogue.actions.get(step.action)
        if spec is None or spec.irreversible is None or _will_run(step, truth) is False:
            continue
        if step.clean_up:  # it removes the run's own effects, and must never wait for an approval
            continue
        if condition := _irreversible_condition(step, spec.irreversible, truth):
            candidates[step.id] = (spec.irreversible, condition)
    if not candidates:
        return {}
    above = upstream(runbook)
    # Deleting a new HSM does not undo these steps.
    permanent = [name for name, (rule, _) in candidates.items() if not rule.unless_disposable]
    permanent += children

    def is_irreversible(name: str) -> bool:
        if name in permanent:
            return True
        if not _has_new_target(runbook.step(name), runbook, above, catalogue, truth):
            return True  # the HSM may not be this run's own, so it isn't disposable
        if any(runbook.step(earlier).action == "practice.create" for earlier in above[name]):
            return False  # a practice deletes its target even with purge protection
        # After purge protection, for example, deleting the new HSM no longer undoes the step.
        return any(name not in above[other] for other in permanent)

    return {
        name: IrreversibleAction(rule.reason, condition)
        for name, (rule, condition) in candidates.items()
        if is_irreversible(name)
    }


def _will_run(step: Step, truth: Truth) -> bool | None:
    """Return whether a step's `when` is true or absent; None if that isn't known yet."""
    return True if step.when is None else truth(step.when)


def _irreversible_condition(step: Step, rule: Irreversible, truth: Truth) -> str | None:
    """Return an expression that is true when a step's action can't be undone; None if it can."""
    if not rule.when:
        return ALWAYS
    # `rule.when` is the name of the boolean parameter that makes the action irreversible.
    parameter = step.with_.get(rule.when)
    is_set = truth(parameter)
    if is_set is None:  # only the run knows
        return parameter if isinstance(parameter, str) else ALWAYS
    if rule.applies({rule.when: is_set}):
        return ALWAYS
    return None


def _has_new_target(
    step: Step,
    runbook: Runbook,
    above: Mapping[str, frozenset[str]],
    catalogue: Catalogue,
    truth: Truth,
) -> bool:
    """Return whether an earlier step has certainly created the target HSM when `step` runs."""
    for earlier in map(runbook.step, above[step.id]):
        spec = catalogue.actions.get(earlier.action)
        if spec is None or "target_hsm" not in spec.creates:
            continue
        if earlier.optional:
            continue  # the run may have continued without it
        if earlier.when == step.when or _will_run(earlier, truth):
            return True
    return False


def missing_gate(path: str, action: IrreversibleAction) -> str:
    """Return the warning for a step that has an irreversible action but no gate."""
    certainty = "is" if action.condition == ALWAYS else "may be"
    return (
        f"step '{path}' {certainty} a point of no return, but has no gate right before it:"
        f" {action.reason}"
    )
