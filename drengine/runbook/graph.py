"""Order the steps of a runbook, and refuse orders that are not safe."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from graphlib import CycleError, TopologicalSorter
from typing import Final

from drengine.common.errors import ExpressionError
from drengine.runbook.expressions.syntax import parse_template
from drengine.runbook.problems import Problems
from drengine.runbook.suggest import did_you_mean, quote_text
from drengine.runbook.types.runbook import Runbook, Step, StepKind

_MOST_CACHED: Final = 32


def upstream(runbook: Runbook) -> dict[str, frozenset[str]]:
    """Map each step id to the ids of all steps that are done before it. There must be no cycle."""
    return dict(_upstream(tuple((step.id, step.needs) for step in runbook.steps)))


# A run asks again for each step, and a forecast for each plan.
@lru_cache(maxsize=_MOST_CACHED)
def _upstream(needs_of_steps: tuple[tuple[str, tuple[str, ...]], ...]) -> dict[str, frozenset[str]]:
    needs = dict(needs_of_steps)
    above: dict[str, frozenset[str]] = {}
    for step_id in TopologicalSorter(needs).static_order():
        above[step_id] = frozenset(needs[step_id]).union(*(above[need] for need in needs[step_id]))
    return above


def can_be_ordered(runbook: Runbook) -> bool:
    """Return whether all `needs` name steps of the runbook, and form no cycle."""
    try:
        in_order(runbook)
    except KeyError, CycleError:
        return False
    return True


def in_order(runbook: Runbook) -> list[Step]:
    """Return the steps so that each comes after what it needs."""
    by_id = {step.id: step for step in runbook.steps}
    sorter = TopologicalSorter({step.id: step.needs for step in runbook.steps})
    return [by_id[step_id] for step_id in sorter.static_order()]


def in_file_order(runbook: Runbook) -> Runbook:
    """Return the runbook in which each step without `needs` waits for all steps above it.

    Only the last steps of parallel chains are added to its needs, because a gate that is needed
    directly is checked again before the step sends its request. A step above that itself waits for
    this one is left out. The graph must be acyclic.
    """
    above = {name: set(names) for name, names in upstream(runbook).items()}
    steps = list(runbook.steps)
    for index, step in enumerate(runbook.steps):
        if step.has_needs:
            continue
        missing = [
            other.id
            for other in runbook.steps[:index]
            if other.id not in above[step.id] and step.id not in above[other.id]
        ]
        if not missing:
            continue
        indirect = {name for other in missing for name in above[other]}
        ends = [name for name in missing if name not in indirect]
        steps[index] = replace(step, needs=(*step.needs, *ends))
        for name, names in above.items():
            if name == step.id or step.id in names:
                names.update(missing, indirect)
    return replace(runbook, steps=tuple(steps))


def check_needs(runbook: Runbook, problems: Problems) -> bool:
    """Report unknown, repeated and circular `needs`; return whether the steps can be ordered."""
    step_ids = {step.id for step in runbook.steps}
    is_sound = True
    for index, step in enumerate(runbook.steps):
        for position, need in enumerate(step.needs):
            path = ("steps", index, "needs", position)
            if need not in step_ids:
                suggestion = did_you_mean(need, step_ids)
                problems.add(
                    path, f"step '{step.id}' needs unknown step {quote_text(need)}{suggestion}"
                )
                is_sound = False
            elif need in step.needs[:position]:
                problems.add(path, f"step '{step.id}' needs '{need}' twice")
    return is_sound and _check_cycle(runbook, problems)


def _check_cycle(runbook: Runbook, problems: Problems) -> bool:
    """Report steps that wait for each other; return True if there are none."""
    try:
        TopologicalSorter({step.id: step.needs for step in runbook.steps}).prepare()
    except CycleError as error:
        cycle: list[str] = error.args[1]
        first = next(index for index, step in enumerate(runbook.steps) if step.id in cycle)
        chain = " needs ".join(f"'{step_id}'" for step_id in reversed(cycle[-12:]))
        problems.add(("steps", first, "needs"), f"steps wait for each other: {chain}")
        return False
    return True


def check_groups(runbook: Runbook, above: Mapping[str, frozenset[str]], problems: Problems) -> None:
    """Report groups whose steps aren't connected, or have another step between them.

    The steps of a group start again together, and a step between two of them would then keep an
    outdated result. `above` is the result of `upstream`. `check_needs` must have passed.
    """
    groups: dict[str, list[int]] = {}
    for index, step in enumerate(runbook.steps):
        if step.group is not None:
            groups.setdefault(step.group, []).append(index)
    for name, indexes in groups.items():
        members = [runbook.steps[index] for index in indexes]
        inside = {step.id for step in members}
        if disconnected := _disconnected_members(members):
            index = next(i for i in indexes if runbook.steps[i].id in disconnected)
            message = (
                f"step '{runbook.steps[index].id}' is in group '{name}', but no chain of `needs` "
                f"inside the group joins it with '{members[0].id}'"
            )
            problems.add(("steps", index, "group"), message)
            continue
        for index, step in enumerate(runbook.steps):
            if step.id in inside:
                continue
            earlier = above[step.id] & inside
            if not earlier:
                continue
            if later := [member.id for member in members if step.id in above[member.id]]:
                message = (
                    f"step '{step.id}' runs between '{min(earlier)}' and '{later[0]}' of group "
                    f"'{name}' but is not in the group; when the group is begun again, its result "
                    "would be stale: put it into the group"
                )
                problems.add(("steps", index), message)


def _disconnected_members(members: list[Step]) -> set[str]:
    """Return the members that no chain of `needs` inside the group connects to the first one."""
    inside = {step.id for step in members}
    neighbors: dict[str, set[str]] = {step_id: set() for step_id in inside}
    for step in members:
        for need in inside.intersection(step.needs):
            neighbors[step.id].add(need)
            neighbors[need].add(step.id)
    return inside - _reachable(members[0].id, neighbors)


def _reachable(start: str, neighbors: Mapping[str, Iterable[str]]) -> set[str]:
    reached = {start}
    pending = [start]
    while pending:
        for step_id in neighbors[pending.pop()]:
            if step_id not in reached:
                reached.add(step_id)
                pending.append(step_id)
    return reached


def check_points_of_no_return(runbook: Runbook, problems: Problems) -> None:
    """Report each step with `irreversible` that directly needs no gate, or only skippable gates."""
    by_id = {step.id: step for step in runbook.steps}
    for index, step in enumerate(runbook.steps):
        if step.irreversible is None or _is_same_expression(step.irreversible, "${false}"):
            continue
        gates = [by_id[need] for need in step.needs if by_id[need].kind is StepKind.GATE]
        path = ("steps", index, "irreversible")
        if not gates:
            message = (
                f"step '{step.id}' is irreversible, but has no gate before it: "
                "what cannot be undone is "
                "decided by a person, right before it"
            )
            problems.add(path, message, hint="Add a gate step and name it in `needs`.")
        elif not has_gate(runbook, step):
            message = (
                f"step '{step.id}' is irreversible, but gate '{gates[0].id}' is skipped where its "
                "own `when` is false, and the step is not"
            )
            hint = "Give the gate no `when`, or the same as the step's `when` or `irreversible`."
            problems.add(path, message, hint=hint)


def has_gate(runbook: Runbook, step: Step) -> bool:
    """Return whether a step directly needs a gate that is not skipped when the step runs.

    A gate whose `when` is the step's `irreversible` condition counts too.
    """
    return any(need.gate and _gate_runs_with(need, step) for need in map(runbook.step, step.needs))


def check_clean_up(
    runbook: Runbook, above: Mapping[str, Collection[str]], problems: Problems
) -> None:
    """Report clean-up steps that run in parallel with other steps, or that need a gate.

    All clean-up steps must also have the same value of `clean_up`: true, or the id of a step that
    doesn't clean up. `above` is the result of `upstream`.
    """
    others = [step for step in runbook.steps if not step.clean_up]
    until = {step.clean_up_until for step in runbook.steps if step.clean_up}
    for index, step in enumerate(runbook.steps):
        if not step.clean_up:
            continue
        parallel = [
            other.id
            for other in others
            if other.id not in above[step.id] and step.id not in above[other.id]
        ]
        if len(until) > 1 or not until <= {"", *(other.id for other in others)}:
            message = (
                f"step '{step.id}' cleans up: `clean_up` must be true, or the id of one step that"
                " does not clean up; the same in all of them"
            )
            problems.add(("steps", index, "clean_up"), message)
        elif parallel:
            message = f"step '{step.id}' cleans up, but does not wait for '{parallel[0]}'"
            hint = f"Add '{parallel[0]}' to its `needs`, or put it last without `needs`."
            problems.add(("steps", index, "needs"), message, hint=hint)
        elif any(other.id in step.needs for other in others if other.kind is StepKind.GATE):
            message = f"step '{step.id}' cleans up however the run ends; it cannot need a gate"
            problems.add(("steps", index, "needs"), message, hint="Ask before there is anything.")


def _gate_runs_with(gate: Step, step: Step) -> bool:
    """Return whether a gate has no `when`, or the same one as the step's `when` or `irreversible`.

    The gate is then sure to ask when the step runs, or at least when it is irreversible.
    """
    if gate.when is None:
        return True
    return any(
        condition is not None and _is_same_expression(gate.when, condition)
        for condition in (step.when, step.irreversible)
    )


def _is_same_expression(left: str, right: str) -> bool:
    """Return whether two texts are the same expression, white space aside."""
    try:
        # Compared by `repr`, because `True == 1` in Python but not in an expression.
        return repr(parse_template(left)) == repr(parse_template(right))
    except ExpressionError:
        return False  # reported at the expression
