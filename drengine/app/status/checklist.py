"""Keep the manual tasks of a recovery and of its follow-up runs as one checklist.

The tasks are read from the journals, so none is lost if a process is killed. A task leaves the list
in two ways: a person ticks it off, or a later run compares the same resources with the inventory.
That run lists a task of its own for anything that is still missing. The task of a lost listener
comes first, and stays until a follow-up run finds its failover group working.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.evidence.facts.json_fields import mapping, objects, text, texts
from drengine.evidence.facts.purpose import PROVES_PROTECTION, PROVES_SEEDING, steps_that
from drengine.model.canonical import sha256_hex
from drengine.model.earlier_releases.tasks import (
    consumer_of,
    is_about_missing_key,
    kinds_by_words,
    late_inputs,
    repeats_failed_switch,
)
from drengine.model.findings import format_names
from drengine.model.follow_up import (
    ALL_KNOWN,
    CONSUMERS,
    EARLIER_RECOVERIES,
    PROTECTORS,
    TASK_KINDS,
    task_key,
)
from drengine.model.known_inputs import as_names
from drengine.model.listeners import WORKING_GROUPS, LostListener
from drengine.model.recorded_text import is_about_retention
from drengine.model.run import WORK_LEFT, RunState, RunStatus, StepStatus, manual_tasks
from drengine.model.times import utc_text

PREFIX: Final = "MT-"
OPEN: Final = "open"
IN_PROGRESS: Final = "in progress"
CLOSED: Final = "closed"

DONE: Final = "done"
REPLACED: Final = "replaced"
ACCEPTED: Final = "accepted"

_DATABASE_SETTINGS: Final = ("retention", "database-tags", "inventory")
"""The kinds of missing items that continue a task about `ALL_KNOWN`."""

_UNLISTED: Final = "more"
"""The kind of the item that represents all missing items that didn't fit into the record."""

CLOSURES: Final = "closures"
"""The kit's folder of signed changes."""

KEPT_CLOSURES: Final = f"kits/*/files/{CLOSURES}"
"""The pattern for the copies of that folder in a state directory."""


@dataclass(frozen=True, slots=True)
class RunTasks:
    """The manual tasks that one run and its child runs have left.

    Attributes:
        ticked: task text -> who marked the task as done in the journal.
        listeners: the failover group listeners that no longer work, each of which has a task.
        working_groups: the failover groups that the run found working, in lower case.
        kinds: the merged `TASK_KINDS` outputs of all the run's steps.
    """

    root: RunState
    tasks: Sequence[str]
    ticked: Mapping[str, str]
    listeners: Sequence[LostListener] = ()
    working_groups: Collection[str] = ()
    kinds: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_follow_up(self) -> bool:
        """Whether the run compares the estate with the inventory."""
        return bool(steps_that(self.root.first_record, PROVES_PROTECTION))


@dataclass(frozen=True, slots=True)
class TaskChange:
    """A status that someone has given a task with `drengine actions`.

    Attributes:
        run: a run that lists the task, so that the change can't be used for another incident.
        at: the time of the change, as formatted by `utc_text`.
        by, record: the operator who signed the change, and its file in the kit; empty if unsigned.
        flaw: why the change doesn't count; empty if it counts.
    """

    task: str
    run: str
    at: str
    status: str
    note: str
    by: str = ""
    record: str = ""
    flaw: str = ""


@dataclass(frozen=True, slots=True)
class Task:
    """One item of the checklist.

    Attributes:
        runs: the runs that list the task.
        note: why the task has its status.
        history: the changes that people made with `drengine actions`.
        listener: the lost listener that the task is about; None for all other tasks.
        checked_at: the start time of the run that found the task done; empty if there is none.
        closed_as: for a closed task, whether it is done, replaced by another task, or about an
            item that was accepted as missing.
    """

    id: str
    text: str
    runs: tuple[str, ...]
    status: str = OPEN
    note: str = ""
    history: tuple[TaskChange, ...] = ()
    listener: LostListener | None = None
    checked_at: str = ""
    closed_as: str = DONE

    @property
    def is_done(self) -> bool:
        """Whether the task is closed; `closed_as` says why."""
        return self.status == CLOSED


def checklist_of(
    runs: Sequence[RunTasks],
    changes: Sequence[TaskChange],
    inherited: Sequence[Task] = (),
    later: Sequence[Task] = (),
) -> list[Task]:
    """Return the manual tasks of an incident, each once and with its current status.

    Tasks about consumers without a key come first, then those about failover group listeners that
    no longer work.

    Parameters:
        runs: the recovery, if it can be read, and then the later runs, the oldest first.
        changes: the status changes of any tasks, the oldest first.
        inherited: the open listener tasks of earlier recoveries.
        later: the tasks of the recovery that has superseded this one.
    """
    tasks_by_id: dict[str, Task] = {}
    for index, run in enumerate(runs):
        for task in _tasks_of(run, runs[index + 1 :], runs[0].root.run):
            earlier = tasks_by_id.get(task.id, replace(task, runs=()))
            with_status = earlier if earlier.is_done else task
            tasks_by_id[task.id] = replace(with_status, runs=(*earlier.runs, *task.runs))
    newest_by_text = {task.text: task for task in (*tasks_by_id.values(), *later)}
    for task_id, task in tasks_by_id.items():
        checked = _close_if_group_works(task, runs)
        tasks_by_id[task_id] = _close_if_listed_again(checked, newest_by_text[task.text])
    tasks_by_id |= {task.id: task for task in _carry_over(inherited, runs)}
    return sorted(
        (_apply_changes(task, changes) for task in tasks_by_id.values()),
        key=lambda task: (not is_about_missing_key(task.text), task.listener is None),
    )


def _apply_changes(task: Task, changes: Sequence[TaskChange]) -> Task:
    """Return a task with the status of its last valid change, and with its history.

    A change is valid unless it has a `flaw`, or is older than the run that found the task done. If
    the newest change is a closure with a flaw, an open task is shown as in progress, with that
    flaw.
    """
    history = [change for change in changes if change.task == task.id and change.run in task.runs]
    valid = [change for change in history if not change.flaw and change.at >= task.checked_at]
    if valid:
        last_valid = valid[-1]
        # Someone who began a task need not close it once a run has found it done.
        if not (task.is_done and last_valid.status == IN_PROGRESS):
            note = last_valid.note
            if last_valid.by:
                note += f"; signed by {last_valid.by}"
            task = replace(task, status=last_valid.status, note=note, closed_as=DONE)
    if history and not task.is_done:
        newest = history[-1]
        if newest.flaw and newest.status == CLOSED:
            task = replace(task, status=IN_PROGRESS, note=f"closed, but {newest.flaw}")
    return replace(task, history=tuple(history))


def working_groups(states: Iterable[RunState]) -> set[str]:
    """Return the failover groups that the runs have seeded or found working, in lower case."""
    groups: set[str] = set()
    for state in states:
        for step in state.steps.values():
            groups.update(texts(step.outputs.get(WORKING_GROUPS)))
        seeding = [state.steps[step] for step in steps_that(state.first_record, PROVES_SEEDING)]
        if any(step.status is StepStatus.SUCCEEDED for step in seeding):
            groups.add(text(mapping(state.first_record["inputs"].get("pair")).get("group")))
    return {name.lower() for name in groups}


def task_kinds(states: Iterable[RunState]) -> dict[str, str]:
    """Return the kinds of resources that each task is about, as the steps recorded them.

    The keys are from `task_key`, and each value has the kinds separated by spaces.
    """
    kinds: dict[str, str] = {}
    for state in states:
        for step in state.steps.values():
            recorded = mapping(step.outputs.get(TASK_KINDS))
            kinds |= {key: text(kind) for key, kind in recorded.items()}
    return kinds


def _carry_over(inherited: Sequence[Task], runs: Sequence[RunTasks]) -> Iterator[Task]:
    """Yield the listener tasks of earlier recoveries, closed if a run found the group working.

    They are carried over because a later recovery can't see a failover group that is gone.
    """
    reported = {listener.group.lower() for run in runs for listener in run.listeners}
    for task in inherited:
        if task.listener is None or task.listener.group.lower() in reported:
            continue  # these runs have a newer task for the group
        group = task.listener.group
        witnesses = [run for run in runs if group.lower() in run.working_groups]
        yield _close_as_working(task, group, witnesses[0]) if witnesses else task


def _close_as_working(task: Task, group: str, run: RunTasks) -> Task:
    """Return a listener's task as closed, because `run` found its failover group working."""
    note = f"run {run.root.run} found {group} working: applications can use its listener"
    return replace(task, status=CLOSED, note=note)


def _close_if_listed_again(task: Task, newest: Task) -> Task:
    """Return an open task as closed and replaced, if `newest` has another id.

    `newest` is the newest task with the same text. In all other cases the task is unchanged.
    """
    if task.is_done or task.id == newest.id:
        return task
    note = f"run {newest.runs[-1]} lists it as {newest.id}"
    return replace(task, status=CLOSED, note=note, closed_as=REPLACED)


def _close_if_group_works(task: Task, runs: Sequence[RunTasks]) -> Task:
    """Return a listener's task as closed if a follow-up run found its failover group working.

    Only runs since the listener was last reported as lost count. Other tasks are returned
    unchanged.
    """
    if task.listener is None or task.is_done:
        return task
    group = task.listener.group
    for run in reversed(runs):
        if run.is_follow_up and group.lower() in run.working_groups:
            return _close_as_working(task, group, run)
        if task.listener in run.listeners:
            break
    return task


def _tasks_of(run: RunTasks, later_runs: Sequence[RunTasks], first_run: str) -> Iterator[Task]:
    """Yield the tasks of one run, closing those that a person or a later run has dealt with.

    A task is closed if a person marked it as done, a later run switched its instances, a later
    follow-up run compared its resources with the inventory, or it repeats another task of the run.

    Parameters:
        first_run: the id of the incident's first run. Task ids are derived from it, except for
            items that a follow-up run found missing.
    """
    root = run.root
    follow_ups = [later for later in later_runs if later.is_follow_up]
    proof_steps = steps_that(root.first_record, PROVES_PROTECTION)
    comparison_tasks = manual_tasks(root.steps[step] for step in proof_steps)
    listeners = {listener.task: listener for listener in run.listeners}
    missing = _still_missing(root) if proof_steps else {}
    for task_text in run.tasks:
        kinds = {missing[task_text]} if task_text in missing else _kinds_of(run, task_text)
        # An item that a follow-up finds missing is open again, even if it was ticked off before.
        is_found_missing = task_text in comparison_tasks or bool(proof_steps and CONSUMERS in kinds)
        id_run = root.run if is_found_missing else first_run
        listener = listeners.get(task_text)
        task = Task(_task_id(id_run, task_text), task_text, (root.run,), listener=listener)
        if is_found_missing:
            checked_by = [later for later in follow_ups if _repeats_comparison(later.root, root)]
        elif proof_steps:
            checked_by = []
        else:
            checked_by = [later for later in follow_ups if _has_compared(later.root, kinds)]

        if task_text in run.ticked:
            yield replace(task, status=CLOSED, note=f"{run.ticked[task_text]} says that it is done")
            continue
        switching_runs = [
            later.root for later in later_runs if _has_switched(later.root, task_text)
        ]
        if switching_runs:
            note = f"run {switching_runs[-1].run} has switched them"
            checked_at = utc_text(switching_runs[-1].created_ms)
            yield replace(task, status=CLOSED, note=note, checked_at=checked_at)
            continue
        if checked_by:
            yield _close_as_checked(task, kinds, checked_by[-1])
            continue
        text_with_cause = _task_with_cause(run, task_text)
        if text_with_cause != task_text:
            replacement = _task_id(id_run, text_with_cause)
            note = f"{replacement} is the same task, with the cause and the next step"
            yield replace(task, status=CLOSED, note=note, closed_as=REPLACED)
        elif ALL_KNOWN in kinds and follow_ups and _comparison_outputs(follow_ups[-1].root):
            newest_run = follow_ups[-1].root.run
            note = f"run {newest_run} couldn't compare all of this; check the rest yourself"
            yield replace(task, note=note)
        else:
            yield task


def _task_id(scope: str, task_text: str) -> str:
    """Return a task's id, derived from its text and from the run id in `scope`."""
    return PREFIX + sha256_hex(f"{scope}\n{task_text}".encode())[:6]


def _close_as_checked(task: Task, kinds: set[str], follow_up: RunTasks) -> Task:
    """Return a task as closed, because a follow-up run has compared its kinds of resources.

    It is closed as `REPLACED` if that run lists related items as still missing, otherwise as
    `ACCEPTED` if related items were accepted as missing, and otherwise as `DONE`.
    """
    run = follow_up.root.run
    consumer = consumer_of(task.text) if CONSUMERS in kinds else ""
    related_kinds = {*kinds, _UNLISTED}
    if ALL_KNOWN in kinds:
        related_kinds.update(_DATABASE_SETTINGS)
    successors = []
    for task_text, kind in _still_missing(follow_up.root).items():
        if kinds and kind not in related_kinds:
            continue
        if consumer and consumer_of(task_text) not in ("", consumer):
            continue
        successors.append(_task_id(run, _task_with_cause(follow_up, task_text)))
    comparison = _comparison_outputs(follow_up.root) or {}
    accepted = [
        text(missing.get("what"))
        for missing in objects(comparison.get("accepted"))
        if missing.get("kind") in related_kinds and consumer in text(missing.get("what"))
    ]
    if successors:
        closed_as = REPLACED
        note = f"run {run} lists what is still missing as {format_names(successors)}"
    elif accepted:
        closed_as = ACCEPTED
        note = f"run {run} has accepted as missing: {format_names(accepted)}"
    else:
        closed_as = DONE
        note = f"run {run} has checked this since, and found none of it missing"
    checked_at = utc_text(follow_up.root.created_ms)
    return replace(task, status=CLOSED, note=note, checked_at=checked_at, closed_as=closed_as)


def _still_missing(follow_up: RunState) -> dict[str, str]:
    """Return the tasks that a follow-up's comparison left, each with its kind of resource.

    The result is empty unless the comparison has succeeded.
    """
    comparison = _comparison_outputs(follow_up) or {}
    tasks = texts(comparison.get(WORK_LEFT))
    # The missing items come first, in their order. The other tasks are about stopped consumers.
    fallback_kinds = {task: CONSUMERS if consumer_of(task) else PROTECTORS for task in tasks}
    kinds = (text(missing.get("kind")) for missing in objects(comparison.get("missing")))
    return fallback_kinds | dict(zip(tasks, kinds, strict=False))


def _task_with_cause(run: RunTasks, task_text: str) -> str:
    """Return the task that says why a consumer's switch failed, if `task_text` refers to it.

    That is the run's first task about the same consumer. Otherwise return `task_text` unchanged.
    """
    switch_tasks = (
        other
        for other in run.tasks
        if CONSUMERS in _kinds_of(run, other) and consumer_of(other) == consumer_of(task_text)
    )
    return next(switch_tasks, task_text) if repeats_failed_switch(task_text) else task_text


def _comparison_outputs(follow_up: RunState) -> Mapping[str, Any] | None:
    """Return the outputs of the step that compares the estate with the inventory.

    Return None unless that step has succeeded.
    """
    step = follow_up.steps[steps_that(follow_up.first_record, PROVES_PROTECTION)[-1]]
    return step.outputs if step.status is StepStatus.SUCCEEDED else None


def _repeats_comparison(later: RunState, earlier: RunState) -> bool:
    """Whether a follow-up has compared the estate with the same inventory as an earlier one."""
    if _comparison_outputs(later) is None:
        return False
    later_inputs = later.first_record["inputs"]
    earlier_inputs = earlier.first_record["inputs"]
    if earlier_inputs.get("recovery") in texts(later_inputs.get(EARLIER_RECOVERIES)):
        return True  # its inventory includes that of the earlier loss
    return bool(later_inputs.get("inventory") == earlier_inputs.get("inventory"))


def _kinds_of(run: RunTasks, task: str) -> set[str]:
    """Return the kinds of resources that a task is about; none if no comparison can close it."""
    return set(run.kinds.get(task_key(task), "").split()) or kinds_by_words(task)


def _has_switched(run: RunState, task: str) -> bool:
    """Whether a finished run has switched all the SQL instances that a task asks to switch.

    Such a task names instances that were found too late for the recovery. The result is False for
    any other task.
    """
    inputs = run.first_record["inputs"]
    switched = {instance.lower() for instance in as_names(inputs.get("only_instances"))}
    if run.status is not RunStatus.FINISHED:
        return False
    for late in late_inputs([task]):
        if late["source_hsm"].lower() != str(inputs.get("source_hsm")).lower():
            continue
        if switched.issuperset(as_names(late["only_instances"].lower())):
            return True
    return False


def _has_compared(follow_up: RunState, kinds: set[str]) -> bool:
    """Whether a follow-up run has compared all these kinds of resources; False for no kinds.

    `ALL_KNOWN` counts as compared unless the run lists retention settings as not checked.
    """
    comparison = _comparison_outputs(follow_up) or {}
    lacks_retention = any(map(is_about_retention, texts(comparison.get("not_checked"))))
    compared = set(texts(comparison.get("compared")))
    if not lacks_retention:
        compared.add(ALL_KNOWN)
    return bool(kinds) and kinds <= compared
