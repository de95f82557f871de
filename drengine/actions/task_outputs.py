"""Turn the manual tasks that an action leaves into its outputs."""

from collections.abc import Iterable
from typing import Any

from drengine.actions.action import StepContext
from drengine.engine.state.tasks import ManualTask, assumed_hsm, store_tasks


def task_outputs(ctx: StepContext, tasks: Iterable[ManualTask]) -> dict[str, Any]:
    """Return the outputs that list a step's manual tasks. They replace those that it had listed."""
    return store_tasks(tasks, assumed_hsm(ctx.inputs, (step.action for step in ctx.steps)))
