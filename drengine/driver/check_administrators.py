"""Compare the administrators of an adopted candidate with those whom people have approved.

A removal passes, and is recorded. Anyone who is added, or returns after a recorded removal, voids
the approval of the adoption. `core/gates.undecided_gates` then holds each switch and irreversible
request until that gate has passed again.
"""

from typing import Final

from drengine.actions.hsm.candidate import (
    ADMINISTRATORS,
    CANDIDATE_FACT,
    RECORD_ADMINISTRATORS,
    find_adoption_gate,
    has_sent_restore,
    read_current_administrators,
    require_same_administrators,
)
from drengine.actions.lookup.target import ADOPT_CANDIDATE
from drengine.common.canonical_json import JsonObject, parse_strict
from drengine.common.errors import GuardError
from drengine.common.text import format_names
from drengine.driver.check_gates import request_kind_of
from drengine.driver.context import RunContext, record_step
from drengine.driver.holder_tag import RequestDelay
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import StepStatus
from drengine.runbook.types.catalogue import RequestKind
from drengine.runbook.types.runbook import Step

_REMOVED: Final = "removed_administrators"


async def check_administrators(active_run: RunContext, step: Step) -> RequestDelay | None:
    """Before a switch or an irreversible request, return why it must wait; None if it need not.

    The run that adopted the candidate may be a parent, and hours may pass at a child's own gates.

    Raises:
        DrError: the administrators can't be read, the operator is no longer one of them, or they
            have changed and nobody can be asked about that.
    """
    if request_kind_of(active_run, step) is not RequestKind.SWITCH:
        return None
    owner: RunContext | None = active_run
    while owner is not None:
        adoption = next((own for own in owner.runbook.steps if own.action == ADOPT_CANDIDATE), None)
        if adoption is not None and owner.part.discovery.get("adopted_candidate"):
            delay = await _compare_with_approved(owner, adoption.id)
            if delay:
                return delay
        owner = owner.parent.active_run if owner.parent else None
    return None


async def _compare_with_approved(owner: RunContext, adoption_id: str) -> RequestDelay | None:
    ctx = owner.step_context(adoption_id)
    gate_id = find_adoption_gate(ctx)
    if not gate_id:
        await require_same_administrators(ctx)
        return None
    name = ctx.target.name
    current = set(await read_current_administrators(ctx))
    approved = _read_approved(owner, gate_id, has_restored=has_sent_restore(ctx))
    operator = ctx.where.principal.lower()
    if removed := sorted(approved - current - {operator}):
        why = f"no longer administrators of {name}: {format_names(removed)}"
        owner.chain.append(RecordType.NOTE, {"why": why, _REMOVED: removed})
    if operator in approved - current:
        raise GuardError(
            f"the operator {operator} is no longer an administrator of {name}; nothing was sent",
            hint="Ask one of its administrators to assign that role again, and then resume.",
        )
    if added := sorted(current - approved):
        why = f"{name} has administrators who aren't approved: {format_names(added)}"
        _ask_again(owner, gate_id, why)
        return RequestDelay(why, not_before_ms=0)
    return None


def _ask_again(owner: RunContext, gate_id: str, why: str) -> None:
    gate = owner.chain.state.steps[gate_id]
    if gate.holds_switches and not gate.status.is_done:
        return  # another group has voided it during the read
    if gate.status not in (StepStatus.SUCCEEDED, StepStatus.AWAITING_APPROVAL):
        hint = f"Remove them, or have {gate_id} approved again. Then resume."
        raise GuardError(f"{why}; nothing was sent", hint=hint)
    record_step(owner, RecordType.GATE_VOIDED, gate_id, {"why": why, "holds_switches": True})


def _read_approved(owner: RunContext, gate_id: str, *, has_restored: bool) -> set[str]:
    """Return who may administer the candidate now, according to the run's journal."""
    recorders = {step.id for step in owner.runbook.steps if step.action == RECORD_ADMINISTRATORS}
    shown: set[str] = set()
    approved: set[str] = set()
    removed: set[str] = set()
    for record in owner.env.store.read(owner.chain.run):
        step_id = record.body.get("step")
        if record.type is RecordType.NOTE:
            removed.update(record.body.get(_REMOVED, ()))
        elif record.type is RecordType.GATE_REQUESTED and step_id == gate_id:
            shown = _list_shown(owner, record.body["facts"])
        elif record.type is RecordType.STEP_SUCCEEDED and step_id == gate_id:
            approved = shown
            removed -= shown
        elif record.type is RecordType.STEP_SUCCEEDED and step_id in recorders:
            listed = set(owner.chain.state.steps[step_id].outputs.get(ADMINISTRATORS, approved))
            # Only the run's own restore, which people have approved, explains new administrators.
            approved = listed if has_restored else approved & listed
    return approved - removed


def _list_shown(owner: RunContext, facts: JsonObject) -> set[str]:
    """Return the administrators in a gate's request; none if they couldn't be read for it."""
    administrators = facts.get(CANDIDATE_FACT, {}).get(ADMINISTRATORS, ())
    if isinstance(administrators, dict):  # the excerpt of a long list
        document = owner.env.store.get_object(administrators["sha256"])
        return set(parse_strict(document.decode())["rows"])
    return set(administrators)
