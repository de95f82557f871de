"""Say what a gate's approval allows, from the frozen plan, so that the signature covers it."""

from collections.abc import Collection
from typing import Any, Final

from drengine.common.canonical_json import JsonObject, plain
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.plan_summary import PlanSummary
from drengine.runbook.types.unsigned_values import UNSIGNED, marks_at_gate, marks_in

EFFECTS: Final = "gate_effects"
"""The key in a plan's summary: gate -> its steps that grant, run a command or are irreversible.

Plans of released versions lack it, so their requests and digests stay the same.
"""


def approves_irreversible(summary: PlanSummary, gate: str) -> bool:
    """Return whether a gate, given by its path, may approve a step that can't be undone.

    That step may be in a child run, and need not follow the gate directly.
    """
    effects = summary.get(EFFECTS, {}).get(gate, ())
    if any(effect.get("irreversible") for effect in effects):
        return True
    return any(point["gate"] == gate for point in summary.get("points_of_no_return", ()))


def gate_context(
    plan: Plan, gate: str, inputs: JsonObject, acts_as: str = "", facts: Collection[str] = ()
) -> dict[str, Any]:
    """Return the `context` of a gate's approval request, without the keys that have no value.

    It names the source and target HSM, what the approval allows (`effects`) and as which principal,
    the values that no owner has signed, and, at the first gate, the recovery options (`ways`) and
    the runbook's unknown members. For an older plan without `EFFECTS`, it has at most the
    principals.

    Parameters:
        gate: the gate's path from the root runbook.
        inputs: the inputs of the run or child run that has the gate, by their standard names.
        acts_as: the principal of the workers, if it isn't the plan's. Every gate then names it.
        facts: the names of the facts that the gate shows.
    """
    summary = plan.summary
    principals = {"principal": acts_as, "planned_as": plan.cloud.principal} if acts_as else {}
    if EFFECTS not in summary:
        return principals
    effects = summary[EFFECTS].get(gate)
    planned_gates = summary["gates"]
    is_first = bool(planned_gates) and planned_gates[0]["step"] == gate
    unsigned_values = marks_at_gate(marks_in(summary), facts, is_first=is_first)
    unknown = summary.get("unknown_members")
    unknown_members = unknown["members"] if unknown and gate in unknown["gates"] else []
    context = {
        "source": inputs.get("source_hsm"),
        "target": inputs.get("target_hsm"),
        "effects": effects,
        "principal": effects and plan.cloud.principal,
        "ways": is_first and summary.get("ways"),
        UNSIGNED: [mark.to_json() for mark in unsigned_values],
        "unknown_members": unknown_members,
        **principals,
    }
    return {name: plain(value) for name, value in context.items() if value}
