"""Work out where the added steps of an extension run among the steps of a shipped runbook.

Shipped runbooks have parallel branches, some of which are skipped, so a neighbor in the file says
little about order. Dependencies are only ever added: each shipped step keeps its gates.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from drengine.model.runbook import Runbook, Step
from drengine.runbook.graph import upstream
from drengine.runbook.suggest import did_you_mean, shown

Upstream = Mapping[str, frozenset[str]]

_HELD_WITH: Final = {
    "groups": {"late-groups"},
    "databases": {"late-groups", "switch-consumers"},
    "repoint": {"switch-consumers"},
    "fail-over": {"switch-consumers"},
}
"""An added step that blocks one of these steps also blocks its parallel changes to production.

An extension may be older than the parallel steps, and they must not bypass a gate that it adds.
"""


class Misplaced(ValueError):
    """An extension's `before` or `after` names a place where no step can be added."""


@dataclass(slots=True)
class Slot:
    """A place in the shipped runbook, with the steps that are added there, in order.

    Attributes:
        index: how many shipped steps are above it.
        after: all shipped steps that are done first.
        before: the shipped steps that wait for it.
    """

    index: int
    is_before: bool
    phase: str
    after: set[str]
    before: set[str]
    added: list[str] = field(default_factory=list)


def find_slot(base: Runbook, name: str, urgent: Collection[str], *, is_before: bool) -> Slot:
    """Return the slot before or after a phase or step of a shipped runbook.

    Parameters:
        urgent: the ids of the steps that restore access to the keys.

    Raises:
        Misplaced: the name is unknown, or the place is inside a group or the clean-up.
    """
    named = _find_steps(base, name)
    above = upstream(base)
    # Optional steps, such as the search of the tenant, run beside their phase and delay nothing.
    members = {step.id for step in named if not step.optional} or {step.id for step in named}
    index = base.steps.index(named[0]) if is_before else base.steps.index(named[-1]) + 1
    earlier = {step.id for step in base.steps[:index] if not (step.optional or step.clean_up)}
    if is_before:
        needed = _with_upstream(members, above) - {step.id for step in named}
        if members & _with_upstream(urgent, above):
            earlier &= needed  # the keys must not start to wait for a parallel check
        if len(named) == 1:
            earlier |= needed
        after = _with_upstream(earlier, above)
        before = members - after
    else:
        after = _with_upstream(earlier | members | _alternatives(base, named[-1]), above)
        before = {step.id for step in base.steps if after <= above[step.id]}
    held_too = {other for step in before for other in _HELD_WITH.get(step, ())}
    before |= {step.id for step in base.steps if step.clean_up or step.id in held_too} - after
    before |= {step.id for step in base.steps if above[step.id] & before}
    _require_outside_groups(base, after, before)
    return Slot(index, is_before, named[0].phase, after, before)


def _find_steps(base: Runbook, name: str) -> list[Step]:
    """Return the steps of the phase `name`, or else the step with that id, without clean-up.

    Raises:
        Misplaced: the name is unknown, or all of its steps clean up.
    """
    steps = [step for step in base.steps if step.phase and step.phase == name]
    steps = steps or [step for step in base.steps if step.id == name.removeprefix("step/")]
    if not steps:
        suggestion = did_you_mean(name, [*base.phases, *(step.id for step in base.steps)])
        raise Misplaced(f"{base.name} has no phase or step {shown(name)}{suggestion}")
    if all(step.clean_up for step in steps):
        raise Misplaced(f"'{name}' cleans up however the run ends, so no step can be added there")
    return [step for step in steps if not step.clean_up]


def _alternatives(base: Runbook, step: Step) -> set[str]:
    """Return the steps that may run instead of a conditional step; empty for any other step.

    Waiting for the conditional step alone is not enough: if it is skipped, it ends at once.
    """
    if not step.when:
        return set()
    place = (step.phase, step.kind, step.needs)
    return {
        other.id
        for other in base.steps
        if other.when and not other.optional and (other.phase, other.kind, other.needs) == place
    }


def _require_outside_groups(base: Runbook, after: set[str], before: set[str]) -> None:
    for group in dict.fromkeys(step.group for step in base.steps if step.group):
        inside = [step.id for step in base.steps if step.group == group]
        if after.intersection(inside) and before.intersection(inside):
            raise Misplaced(
                f"this place is inside group '{group}', whose steps are repeated together;"
                f" add the step before '{inside[0]}' or after '{inside[-1]}'"
            )


def _with_upstream(steps: Collection[str], above: Upstream) -> set[str]:
    return set(steps).union(*(above[step] for step in steps))


def merged_needs(base: Runbook, slots: Sequence[Slot]) -> dict[str, list[str]]:
    """Return the `needs` of all shipped and added steps, in the order of the merged runbook."""
    above = upstream(base)
    ids = [step.id for step in base.steps]
    needs = {step.id: list(step.needs) for step in base.steps}
    slots = sorted(slots, key=lambda slot: (slot.index, slot.is_before))
    for number, slot in enumerate(slots):
        # Only the ends of branches: a gate that is needed directly is checked again.
        ends = slot.after.difference(*(above[step] for step in slot.after))
        previous = [step for step in ids if step in ends]
        previous += [other.added[-1] for other in slots[:number] if other.after <= slot.after]
        for added in slot.added:
            needs[added] = previous
            previous = [added]
        for step in slot.before:
            if not above[step] & slot.before:
                needs[step] += previous
    for slot in reversed(slots):
        ids[slot.index : slot.index] = slot.added
    return {step: needs[step] for step in _in_order_of_needs(ids, needs)}


def _in_order_of_needs(ids: Sequence[str], needs: Mapping[str, Sequence[str]]) -> list[str]:
    """Order step ids so that each follows its needs.

    This moves an added step up if it blocks a step above its place.
    """
    ordered: list[str] = []

    def add(step: str) -> None:
        if step in ordered:
            return
        for needed in needs[step]:
            add(needed)
        ordered.append(step)

    for step in ids:
        add(step)
    return ordered
