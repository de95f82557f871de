"""Read from a run's state which consumers need a key version that the target HSM lacks. Pure."""

from collections.abc import Iterable, Mapping
from typing import Any

from drengine.common.canonical_json import JsonObject
from drengine.common.traits import Trait
from drengine.engine.state.read_traits import traits_of_error
from drengine.engine.state.run import WITHOUT_KEY, RunState, RunStatus, StepState, StepStatus


def find_missing_key(steps: Iterable[StepState]) -> JsonObject | None:
    """Return the error of a step that has stopped because the target HSM lacks a key version."""
    for step in steps:
        has_stopped = step.status in (StepStatus.FAILED, StepStatus.REFUSED)
        if has_stopped and Trait.KEY_MISSING in traits_of_error(step.error):
            return step.error
    return None


def member_ids(item: Mapping[str, Any]) -> list[str]:
    """Return the lower-case ids of the instances in an item of a `foreach`, if it is a group."""
    return [str(member["id"]).lower() for member in item.get("members", ())]


def list_left_without_key(run: RunState, item: Mapping[str, Any]) -> list[str]:
    """Return the ids of the instances that an ended child run leaves out for a missing key.

    If it was cancelled for that, or after SQL refused the key, these are all instances of its
    `item`, so a failover group is never split. If it has finished, they are those that its own
    child runs have left out.
    """
    steps = run.steps.values()
    if run.status is RunStatus.FINISHED:
        return list_without_key(step.outputs for step in steps)
    is_refused = any(Trait.KEY_REFUSED in traits_of_error(step.error) for step in steps)
    return member_ids(item) if is_refused or find_missing_key(steps) else []


def list_without_key(step_outputs: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the ids that any of these steps has in its output `WITHOUT_KEY`."""
    return sorted({left for outputs in step_outputs for left in outputs.get(WITHOUT_KEY, ())})
