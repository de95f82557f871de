"""Reduce a runbook's steps to the few boxes of an overview diagram."""

from dataclasses import replace
from graphlib import TopologicalSorter
from itertools import groupby

from drengine.runbook.describe import DescribedStep, Description

StepPath = tuple[DescribedStep, ...]
"""A step, preceded by the steps that run it."""


def path_id(path: StepPath) -> str:
    """Return the id of a step at any depth, such as `repoint/approve-repoint`."""
    return "/".join(step.id for step in path)


def to_overview(description: Description) -> Description:
    """Put child runbooks in place, and join neighboring routine steps into one with several lines.

    Approvals, deliveries, commands, added steps and points of no return stay on their own. Steps
    are joined only if they wait for the same gates, so none appears to have an approval it lacks.
    """
    paths = [path for path in description.paths() if not path[-1].child]
    upstream = _upstream_ids(paths, description)
    gates = {path_id(path) for path in paths if path[-1].approvals}
    phase_of = {step.id: phase.id for phase in description.phases for step in phase.steps}

    def box_key(path: StepPath) -> object:
        step = path[-1]
        if step.kind in ("gate", "delivery") or step.command or step.added or step.irreversible:
            return path_id(path)
        parent = path[0].id if path[1:] else ""
        return phase_of[path[0].id], parent, upstream[path_id(path)] & gates

    boxes = [list(box) for _, box in groupby(paths, box_key)]
    box_of = {path_id(path): path_id(box[0]) for box in boxes for path in box}
    waits_for: dict[str, set[str]] = {}
    steps: dict[str, list[DescribedStep]] = {phase.id: [] for phase in description.phases}
    for box in boxes:
        name = path_id(box[0])
        earlier = {box_of[other] for path in box for other in upstream[path_id(path)]} - {name}
        direct = earlier.difference(*(waits_for.get(other, ()) for other in earlier))
        waits_for[name] = earlier
        steps[phase_of[box[0][0].id]].append(_join_steps(box, tuple(sorted(direct))))
    phases = (replace(phase, steps=tuple(steps[phase.id])) for phase in description.phases)
    return replace(description, phases=tuple(phases))


def _upstream_ids(paths: list[StepPath], description: Description) -> dict[str, set[str]]:
    """Map each of `paths` to all of them that are done before it, by id."""
    needs: dict[str, set[str]] = {path_id(path): set() for path in description.paths()}
    for path in description.paths():
        prefix = ""
        for step in path:
            needs[path_id(path)] |= {prefix + need for need in step.after}
            prefix += f"{step.id}/"
        if path[1:]:  # a parent is done when the steps of its child are
            needs[path_id(path[:-1])].add(path_id(path))
    for name in tuple(TopologicalSorter(needs).static_order()):
        needs[name] = needs[name].union(*(needs[need] for need in needs[name]))
    ids = set(map(path_id, paths))
    return {name: needs[name] & ids for name in ids}


def _join_steps(box: list[StepPath], after: tuple[str, ...]) -> DescribedStep:
    """Return one step whose title has a line for each step of a box."""
    first = box[0][-1]
    steps = [step for path in box for step in path]
    titles = (
        f"{path[-1].title} (conditional)" if any(step.when for step in path) else path[-1].title
        for path in box
    )
    inherited = next((step.irreversible for step in steps if step.irreversible), None)
    return replace(
        first,
        id=path_id(box[0]),
        title="\n".join(f"• {title}" for title in titles) if box[1:] else next(titles),
        when="",
        after=after,
        added=any(step.added for step in steps),
        who="" if box[1:] else first.who,
        irreversible=first.irreversible or inherited,
    )
