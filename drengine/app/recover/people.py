"""Name the people whom a way needs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from drengine.app.kit.identity import read_identity
from drengine.app.kit.kit import Kit
from drengine.app.kit.runbooks import InUse
from drengine.app.recover.find_ways import Situation
from drengine.app.recover.ways import CATCH_UP, SWITCH_CONSUMERS, TAKE_OVER, Way
from drengine.errors import DrError
from drengine.kit.people import custodians
from drengine.kit.version import OPERATOR
from drengine.model.consumers import SWITCHED
from drengine.model.plan import Plan
from drengine.model.runbook import Gate, RunClass, Step
from drengine.trust.approvers import END_OF_TIME_MS, who_may_approve

_SWITCH_GATE: Final = "approve-switch"
_ONLY_IF_LATE: Final = "${inputs.found_late}"


def people_for(situation: Situation, way: Way, plan: Plan | None = None) -> list[str]:
    """Return who approves a way, and its custodians; without a kit, the roles.

    Parameters:
        plan: the plan of that way, if there is one. No one is needed for the steps that it skips.
    """
    kit, needed, for_late_instances = situation.kit, [], []
    skipped = plan.summary.get("skipped", ()) if plan else ()
    own_steps = situation.runbooks.usable(way.runbook).runbook.steps if plan else ()
    skipped_steps = [step for step in own_steps if step.id in skipped]
    steps = [step for step in steps_of(situation, way) if step not in skipped_steps]
    certain_gates = [step.gate for step in steps if step.gate and step.when != _ONLY_IF_LATE]
    for step in steps:
        if step.gate and _is_covered(step.gate, certain_gates, kit):
            continue
        if step.gate and step.when == _ONLY_IF_LATE:
            for_late_instances.append(_approvers(step.gate, kit))
        elif step.gate:
            needed.append(_approvers(step.gate, kit))
        elif step.delivery and step.delivery.kind == "restore_blob":
            needed.append(_custodians(kit))
    on_call = [
        f"{who} if more instances are found" for who in for_late_instances if who not in needed
    ]
    return [*dict.fromkeys((*needed, *on_call))]


def needs_second_person(situation: Situation, way: Way) -> bool:
    """Return whether a way's first gate would need one more person: no operator is here."""
    kit = situation.kit
    first_gate = next((step.gate for step in steps_of(situation, way) if step.gate), None)
    if kit is None or first_gate is None or situation.run_class is RunClass.TABLETOP:
        return False
    with suppress(DrError):
        me = read_identity(kit.home)
        if me and kit.content.people.signer_in_role(me.key.keyid, OPERATOR):
            return False
    return first_gate.approvals == 1


def steps_of(situation: Situation, way: Way) -> Iterator[Step]:
    """Yield the steps of a way and its children, except gates that this loss can't reach."""
    has_switched_kind = any(consumer.type in SWITCHED for consumer in situation.consumers)
    changes_address = way.rebuilds and not way.keeps_name and has_switched_kind
    for name in (way.runbook, TAKE_OVER) if way.runbook == CATCH_UP else (way.runbook,):
        used = situation.runbooks.usable(name)
        switches = _switches_consumers(situation, used)
        # Without a rebuild, no child run of a failover needs people.
        for step in used.runbook.steps if way.only_fails_over else used.steps():
            if step.id == _SWITCH_GATE and not (switches and changes_address):
                continue
            if step.when == _ONLY_IF_LATE and not switches:
                continue
            yield step


def _switches_consumers(situation: Situation, used: InUse) -> bool:
    """Return the value that the input `switch_consumers` will have."""
    if not used.runbook.name_of(SWITCH_CONSUMERS):
        return False
    values = {**used.defaults, **situation.proposal.given}
    return str(values.get(SWITCH_CONSUMERS, situation.switches_consumers)).lower() == "true"


def _is_covered(gate: Gate, others: Sequence[Gate], kit: Kit | None) -> bool:
    """Return whether someone who is needed anyway can approve it; one person may approve both."""
    if kit is None or gate.approvals > 1:
        return False
    names = set(_who_may_approve(gate, kit))
    needed_anyway = (set(_who_may_approve(other, kit)) for other in others)
    return any(fewer and fewer < names for fewer in needed_anyway)


def _who_may_approve(gate: Gate, kit: Kit) -> list[str]:
    me = None
    with suppress(DrError):
        me = read_identity(kit.home)
    people = who_may_approve(
        kit.content.people.register.people,
        gate.roles,
        at_ms=END_OF_TIME_MS,
        starters=[me.name] if me else [],
        is_lab_drill=True,  # a kit has simulated people only in a lab
    )
    return [person.name for person in people]


def _approvers(gate: Gate, kit: Kit | None) -> str:
    roles = " or ".join(gate.roles)
    if kit is None:
        return roles if gate.approvals == 1 else f"{gate.approvals} people as {roles}"
    names = _who_may_approve(gate, kit)
    if gate.approvals > 1:
        only = "only " if 0 < len(names) < gate.approvals else ""
        return f"{gate.approvals} people as {roles} ({only}{', '.join(names) or 'no one else'})"
    if len(names) > 1:
        return f"1 approver ({' or '.join(names)})"
    return names[0] if names else f"{roles} (no one else has this role)"


def _custodians(kit: Kit | None) -> str:
    if kit is None or not kit.content.domain:
        return "custodians"
    names = ", ".join(sorted({one.name for one in custodians(kit.content.people).values()}))
    return f"{kit.content.domain['required']} custodians" + (f" ({names})" if names else "")
