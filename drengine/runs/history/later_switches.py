"""Find the switches that have followed an abandoned recovery.

No follow-up run compares the estate after such a recovery, so only these can end its tasks.
"""

from collections.abc import Iterator, Sequence

from drengine.common.canonical_json import canonical
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.run import RunState, RunStatus, StepStatus
from drengine.engine.state.tasks import ManualTask
from drengine.estate.recovery.follow_up import CONSUMERS
from drengine.estate.recovery.purpose import (
    SWITCHES_CONSUMER,
    actions_of,
    needs_protection,
    only_switches,
    steps_that,
)
from drengine.runs.history.ended_tasks import TaskEnding
from drengine.runs.history.recoveries import has_switched, hsms_in


def find_hsm_gone_back_to(store: JournalStore, recovery: RunState) -> str:
    """Return an abandoned recovery's source, if the last switch has led back to it; else empty."""
    source, target = hsms_in(recovery.first_record["inputs"])
    last_switch = next(_list_later_switches(store, recovery), None)
    return source if last_switch and _has_moved(last_switch, target, source) else ""


def list_switches_back(store: JournalStore, recovery: RunState) -> Iterator[RunState]:
    """Yield the switches to an abandoned recovery's source that belong to no incident."""
    source, target = hsms_in(recovery.first_record["inputs"])
    for switch in _list_later_switches(store, recovery):
        first = switch.first_record
        is_recovery = needs_protection(actions_of(first), first["inputs"], run_class="")
        if _has_moved(switch, target, source) and not is_recovery:
            yield switch


def list_plain_switches(store: JournalStore, recovery: RunState) -> list[RunId]:
    """Return the switches between a cancelled recovery's HSMs since then, the oldest first."""
    hsms = set(hsms_in(recovery.first_record["inputs"]))
    switches = []
    for switch in reversed(list(_list_later_switches(store, recovery))):
        first = switch.first_record
        if not only_switches(first):
            break  # a later recovery or failback, which has the switches after it
        if switch.status.is_over and set(hsms_in(first["inputs"])) == hsms:
            switches.append(switch.run)
    return switches


def find_switched_consumers(
    store: JournalStore, recovery: RunState, tasks: Sequence[ManualTask]
) -> Iterator[tuple[str, TaskEnding]]:
    """Yield the sentence and the ending of each task whose consumer a later run has switched."""
    source, target = hsms_in(recovery.first_record["inputs"])
    for switch in _list_later_switches(store, recovery):
        if not _has_moved(switch, source, target):
            return  # it may have undone the earlier switches
        switched_ids = set(_list_switched_ids(store, switch))
        for task in tasks:
            if CONSUMERS in task.kinds and task.resource.lower() in switched_ids:
                yield task.sentence, TaskEnding(switch, f"run {switch.run} has switched it")


def _list_later_switches(store: JournalStore, recovery: RunState) -> Iterator[RunState]:
    """Yield the runs that have switched consumers from or to its target since, the newest first."""
    own = recovery.first_record
    source, target = hsms_in(own["inputs"])
    if not recovery.status.is_cancelled or source == target:
        return
    for run in reversed(store.search_first_records(canonical(target), with_routine=False)):
        if run == recovery.run:
            return
        later = store.first_record(run)
        is_same_estate = later["cloud"]["lab"] == own["cloud"]["lab"]
        if is_same_estate and later["class"] == own["class"] and has_switched(store, run):
            yield read_state(store, run)


def _has_moved(switch: RunState, source: str, target: str) -> bool:
    has_finished = switch.status is RunStatus.FINISHED
    return has_finished and hsms_in(switch.first_record["inputs"]) == (source, target)


def _list_switched_ids(store: JournalStore, switch: RunState) -> Iterator[str]:
    """Yield the lower-case id of each consumer that a child run has switched and verified."""
    for row in store.runs(switch.run):
        child = read_state(store, row.run)
        consumer_id = (child.first_record.get("item") or {}).get("id")
        for step_id in steps_that(child.first_record, SWITCHES_CONSUMER):
            step = child.steps[step_id]
            if consumer_id and step.status is StepStatus.SUCCEEDED and not step.marked_by:
                yield str(consumer_id).lower()
