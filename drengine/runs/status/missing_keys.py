"""Find the consumers that stop a run because the target HSM lacks their key version.

Each has a child run of its own, which covers both instances of a failover group. Cancelling that
child run leaves the consumer out, and the run finishes for the others. Consumers other than managed
instances never stop a run, because all steps of their switch are optional.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from drengine.common.ids import RunId
from drengine.estate.consumers.missing_keys import find_missing_key, member_ids
from drengine.runs.status.view import RunView

LEAVE_OUT_REASON: Final = "left out, because the target HSM lacks its key"


@dataclass(frozen=True, slots=True)
class ConsumerWithoutKey:
    """A consumer or failover group whose child run has stopped.

    Attributes:
        name: the instance's name, or a phrase with those of a failover group's instances.
        problem: the error that has stopped the child run.
        advice: that error's hint.
    """

    run: RunId
    name: str
    problem: str
    advice: str


def list_consumers_without_key(view: RunView) -> list[ConsumerWithoutKey]:
    """Return the consumers that can be left out, unless that was already submitted."""
    if view.rolls_back:
        return []
    cancelled = {signal.run for signal in view.inbox if signal.kind == "cancel"}
    consumers = []
    for state, step in view.steps_of_open_runs:
        error = find_missing_key([step])
        group = state.first_record.get("item") or {}
        if error and member_ids(group) and state.run not in cancelled:
            problem, advice = str(error["message"]), str(error.get("hint", ""))
            consumers.append(ConsumerWithoutKey(state.run, _name_of(group), problem, advice))
    return list({consumer.run: consumer for consumer in consumers}.values())


def _name_of(group: Mapping[str, Any]) -> str:
    instances = [instance.rpartition("/")[2] for instance in member_ids(group)]
    if len(instances) > 1:
        return f"the failover group of {' and '.join(instances)}"
    return instances[0]
