"""Work out what a plan says about steps in addition to the text of its runbooks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from drengine.model.catalogue import Catalogue
from drengine.model.plan import DerivedStep, with_derived
from drengine.model.runbook import Step
from drengine.runbook.critical_path import action_ms
from drengine.runbook.draft_plan import Branch
from drengine.runbook.irreversible import ALWAYS, IrreversibleAction, irreversible_actions


def derive_steps(branch: Branch, catalogue: Catalogue, *, is_marked: bool = False) -> None:
    """Add order, points of no return and durations to a branch and its children.

    Parameters:
        is_marked: a parent's step is marked `irreversible`. That step is the point of no return
            for everything below it, and it has the gate.
    """
    if not is_marked:
        branch.irreversible = _irreversible_in(branch, catalogue)
    for name, child in branch.children.items():
        mark = branch.runbook.step(name).irreversible
        marks_child = mark is not None and branch.known_truth(mark) is not False
        derive_steps(child, catalogue, is_marked=is_marked or marks_child)
    branch.derived = tuple(_derived_steps(branch, catalogue))
    # The summary takes durations from the actions, together with their sources.
    untimed = [replace(step, expected_ms=None) for step in branch.derived]
    branch.runbook = with_derived(branch.runbook, untimed)


def _irreversible_in(branch: Branch, catalogue: Catalogue) -> dict[str, IrreversibleAction]:
    """Return a branch's irreversible actions by step id, given what its children do."""
    children = [
        name
        for name, child in branch.children.items()
        if _has_irreversible_action(child, catalogue)
    ]
    return irreversible_actions(branch.runbook, catalogue, branch.known_truth, children)


def _has_irreversible_action(branch: Branch, catalogue: Catalogue) -> bool:
    """Return whether a branch or one of its children does something irreversible."""
    if irreversible_actions(branch.runbook, catalogue, branch.known_truth):
        return True
    return any(_has_irreversible_action(child, catalogue) for child in branch.children.values())


def _derived_steps(branch: Branch, catalogue: Catalogue) -> Iterator[DerivedStep]:
    """Yield the order, condition and estimate of each step whose text doesn't state them."""
    for step in branch.runbook.steps:
        spec = catalogue.actions.get(step.action)
        needs = None
        if not step.has_needs and len(step.needs) > 1:
            needs = step.needs
        condition = _derived_condition(branch, step)
        expected_ms = None
        if spec and step.expected_ms is None:
            expected_ms = action_ms(branch, step, spec)
        derived = DerivedStep(step.id, needs=needs, irreversible=condition, expected_ms=expected_ms)
        if derived != DerivedStep(step.id):
            yield derived


def _derived_condition(branch: Branch, step: Step) -> str | None:
    """Return the condition under which the plan makes a step a point of no return.

    None means that the action can be undone, or that the step's own `irreversible` covers it.
    """
    action = branch.irreversible.get(step.id)
    if action is None or step.irreversible == action.condition:
        return None
    if step.irreversible is None:
        return action.condition
    is_marked = branch.known_truth(step.irreversible)
    if is_marked is None:
        return ALWAYS  # two conditions that only the run knows: assume that one is true
    if is_marked:
        return None
    return action.condition
