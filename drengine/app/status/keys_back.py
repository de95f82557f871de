"""Find when the databases of a recovery regained access to their keys."""

from __future__ import annotations

from collections.abc import Iterator

from drengine.actions.registry import CATALOGUE
from drengine.app.status.view import RunView
from drengine.model.run import RunState, StepState, StepStatus


def keys_back_at(view: RunView) -> int | None:
    """Return when the last step that restores the databases' key access succeeded.

    Return None if the plan has no such step, if it isn't done in every child run yet, or if it was
    skipped everywhere.
    """
    if not view.key_path:
        return None
    *parents, name = view.key_path[-1]["step"].split("/")
    runs = [run for run in view.states.values() if list(run.first_record["path"]) == parents]
    if not runs or len(runs) < (view.planned or {}).get("/".join(parents), 0):
        return None  # not every group of instances has begun
    if not all(run.steps[name].status.is_done for run in runs):
        return None
    steps = [step for run in runs for step in _deciding_steps(view, run, name)]
    ended_ms = [step.ended_ms for step in steps if step.status is StepStatus.SUCCEEDED]
    return max(filter(None, ended_ms), default=None)


def _deciding_steps(view: RunView, run: RunState, name: str) -> Iterator[StepState]:
    """Yield a step or, if it has child runs, the steps in those runs that restore key access."""
    if not run.steps[name].children:
        yield run.steps[name]
    for _, child in view.children_of(run.run, name):
        for step, action in child.first_record.get("actions", {}).items():
            spec = CATALOGUE.actions.get(action)
            if spec is not None and spec.brings_key_back:
                yield child.steps[step]
