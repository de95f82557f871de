"""Fold the steps of a run and its child runs into a few phases, for the terminal and the pages."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from drengine.app.status.view import RunView
from drengine.engine.core.retry import outage_of
from drengine.model.run import RunState, StepState, UndoStatus
from drengine.model.run import StepStatus as S
from drengine.model.runbook import Step, StepKind

PHASE_SYMBOLS: Final = {
    "pending": ("·", ""),
    "running": ("●", "cyan"),
    "waiting": ("⏸", "yellow"),
    "failed": ("✗", "red"),
    "stopped": ("⚠", "yellow"),
    "undone": ("↶", "yellow"),
    "done": ("✓", "green"),
    "skipped": ("○", ""),
}
"""The states of a phase, with symbol and colour. `stopped`: the run was ended during it."""

_FEW_STEPS: Final = 10


@dataclass(frozen=True, slots=True)
class Phase:
    """A part of a run.

    Attributes:
        state: a key of `PHASE_SYMBOLS`.
        steps: ids of the root run's steps, skipped ones included. Each is in exactly one phase.
        detail: the current activity, as the titles of the active steps; empty if there is none.
        people: who has approved the phase's gates, or contributed to its ceremony.
    """

    id: str
    title: str
    state: str
    steps: tuple[str, ...]
    started_ms: int | None
    ended_ms: int | None
    detail: str
    people: tuple[str, ...]


def phases_of(view: RunView) -> list[Phase]:
    """Return all phases of a run in order.

    If the view was not created by `read_run`, call its `take_plan` first.
    """
    runbook = view.runbook(view.root)
    if runbook is None:
        return [_build_phase(view, step, step, [step]) for step in view.root.steps]
    if runbook.phases:
        return [
            _build_phase(
                view, name, title, [step.id for step in runbook.steps if step.phase == name]
            )
            for name, title in runbook.phases.items()
        ]
    phases = []
    for group in _group_steps(runbook.steps):
        # A group is named after its longest step that the plan doesn't skip.
        main = max(
            group, key=lambda step: (step.id not in view.planned_skips, step.expected_ms or 0)
        )
        phases.append(
            _build_phase(view, main.id, main.title or main.id, [step.id for step in group])
        )
    return phases


def _group_steps(steps: Sequence[Step]) -> list[list[Step]]:
    """Divide the steps of a runbook that declares no phases into groups.

    In a short runbook, each step is a group. In a long one, a new group begins at each step that
    is not an action, that is, at a step for people or at a child run.
    """
    groups: list[list[Step]] = []
    for step in steps:
        if not groups or len(steps) <= _FEW_STEPS or step.kind is not StepKind.ACTION:
            groups.append([])
        groups[-1].append(step)
    return groups


def _build_phase(view: RunView, name: str, title: str, ids: Sequence[str]) -> Phase:
    root_steps = [view.root.steps[step] for step in ids if step in view.root.steps]
    needed = [
        step
        for step in root_steps
        if step.status is not S.SKIPPED and step.id not in view.planned_skips
    ]
    all_steps = list(_with_children(view, view.root, needed))
    active = [(run, step) for run, step in all_steps if _is_active(view, run, step)]
    state = _phase_state(view, needed, [step for _, step in active])
    if any(step.undo is UndoStatus.DONE for _, step in all_steps):
        state = "undone"
    people = [person for _, step in all_steps for person in _contributors(step)]
    started_ms = min((step.began_ms for step in needed if step.began_ms is not None), default=None)
    ended_ms = None
    if state == "done":
        ended_ms = max(step.ended_ms or step.entered_ms for step in needed)
    return Phase(
        id=name,
        title=title,
        state=state,
        steps=tuple(ids),
        started_ms=started_ms,
        ended_ms=ended_ms,
        detail=_describe_activity(view, active)
        if state in ("running", "waiting", "failed")
        else "",
        people=tuple(dict.fromkeys(people)),
    )


def _is_active(view: RunView, run: RunState, step: StepState) -> bool:
    """Whether a step has begun and is not done. The steps of an ended child run don't count."""
    if step.status.is_done or step.status is S.PENDING:
        return False
    return run is view.root or not run.status.is_over


def _with_children(
    view: RunView, run: RunState, steps: Iterable[StepState]
) -> Iterator[tuple[RunState, StepState]]:
    for step in steps:
        yield run, step
        for _, child in view.children_of(run.run, step.id):
            yield from _with_children(view, child, child.steps.values())


def _phase_state(view: RunView, needed: Sequence[StepState], active: Sequence[StepState]) -> str:
    if all(step.status.is_done for step in needed):
        return "done" if needed else "skipped"
    if any(step.status.is_stuck and not (view.owner and outage_of(step)) for step in active):
        return "failed"
    if view.root.status.is_over or view.rolls_back:
        if view.rolls_back and any(step.id in view.root.clean_up for step in active):
            return "running"
        return "stopped" if any(step.status is not S.PENDING for step in needed) else "pending"
    if any(step.status.is_waiting for step in active):
        return "waiting"
    return "running" if active else "pending"


def _contributors(step: StepState) -> Iterator[str]:
    yield from (actor.rpartition(":")[2] for actor in (step.gate.approvers if step.gate else ()))
    transcript = step.transcripts.get(str(step.outputs.get("sha256")), {})
    yield from map(str, transcript.get("signed", ()))  # "custodians" has only thumbprints


def _describe_activity(view: RunView, active: Sequence[tuple[RunState, StepState]]) -> str:
    """Return the titles of the steps in progress, and how many child runs are left."""
    titles = dict.fromkeys(view.title(run, step.id) for run, step in active if not step.children)
    for run, step in active:
        total = len(step.children) + view.not_begun(run.run, step)
        if total > 1:
            ended = sum(child.status.is_over for child in step.children.values())
            return f"{'; '.join(titles)} ({total - ended} of {total} left)".lstrip()
    return "; ".join(titles)
