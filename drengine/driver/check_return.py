"""Notice that a written-off HSM or primary instance responds again, and have people decide again.

The first request of a declaring gate records what is silent. The run asks that again at each gate,
and before each switch or irreversible request. `core/gates.undecided_gates` then holds those
requests until the declaring gates have passed again.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from drengine.actions.key_use.ask_written_off import find_responding, list_written_off
from drengine.actions.lookup.replacement import read_source_replacement
from drengine.driver.check_gates import request_kind_of, with_children
from drengine.driver.context import RunContext, record_step
from drengine.driver.holder_tag import RequestDelay
from drengine.engine.core.gates import has_begun_group_switch
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import RunState, RunStatus, StepStatus
from drengine.estate.recovery.written_off import (
    approves_data_loss,
    declares_loss,
    describe_return,
    is_instance,
    list_noted_returns,
    list_returned,
    warn_of_response,
    warn_of_return,
)
from drengine.runbook.types.catalogue import RequestKind
from drengine.runbook.types.findings import Findings
from drengine.runbook.types.gate_context import WrittenOff
from drengine.runbook.types.runbook import RunClass, Step

_OTHER_GROUPS_MS: Final = 15_000
"""How often a request checks whether the other groups have finished their switch."""


@dataclass(frozen=True, slots=True)
class ReturnsAtGate:
    """What a gate's request records and shows about the subjects that are written off."""

    written_off: WrittenOff = field(default_factory=WrittenOff)
    findings: Findings = ()


async def check_return(active_run: RunContext, step: Step) -> RequestDelay | None:
    """Before a switch or an irreversible request, return why it must wait; None if it need not."""
    if not any(_watching_gates(active_run)):
        return None
    if request_kind_of(active_run, step) is not RequestKind.SWITCH:
        return None
    if has_begun_group_switch(active_run.runbook, active_run.chain.state, active_run.env.specs):
        return None
    returned = await _ask(active_run, _list_watched(active_run))
    if not returned:
        return None
    why = describe_return(returned)
    if _record_return(active_run, returned) is RecordType.GATE_VOIDED:
        return RequestDelay(why, not_before_ms=0)
    not_before_ms = active_run.env.clock.now_ms() + _OTHER_GROUPS_MS
    return RequestDelay(f"{why}; the switches that have begun finish first", not_before_ms)


async def read_returns_at_gate(active_run: RunContext, gate_id: str) -> ReturnsAtGate:
    """Ask what is written off before a gate asks people. A return voids the declaring gates."""
    step, own = active_run.step(gate_id)
    is_tabletop = active_run.chain.state.run_class is RunClass.TABLETOP  # its loss is assumed
    first_asked: set[str] = set()
    if declares_loss(step) and own.silent is None and not is_tabletop:
        first_asked = set(list_written_off(active_run.step_context(gate_id)))
    watched = _list_watched(active_run) | (set(own.silent or ()) - set(own.returned))
    responding = await _ask(active_run, watched | first_asked)

    if responding & watched:
        _record_return(active_run, responding)
    returned = (responding & watched) | list_returned(
        owner.chain.state for owner in _owners(active_run)
    )
    findings = [warn_of_return(returned)] if returned else []
    never_silent = (responding & first_asked) - returned
    has_hsm = not all(map(is_instance, never_silent))
    if has_hsm and await read_source_replacement(active_run.step_context(gate_id)):
        never_silent = set(filter(is_instance, never_silent))  # another HSM has its name
    if never_silent:
        findings.append(warn_of_response(never_silent))

    written_off: WrittenOff = {}
    if first_asked:
        written_off["silent"] = sorted(first_asked - responding)
    if shown := returned & set(own.silent or ()):
        written_off["returned"] = sorted(shown)
    return ReturnsAtGate(written_off, tuple(findings))


async def _ask(active_run: RunContext, subjects: set[str]) -> set[str]:
    """Return the subjects that respond, or whose response no gate has asked about yet."""
    if not subjects:
        return set()
    env = active_run.env
    responding = await find_responding(env.cloud, subjects, env.where.hsm_suffix)
    noted = list_noted_returns(owner.chain.state for owner in _owners(active_run))
    return responding | (noted & subjects)


def _owners(active_run: RunContext) -> Iterator[RunContext]:
    """Yield a run, and then each of its parents."""
    yield active_run
    if active_run.parent is not None:
        yield from _owners(active_run.parent.active_run)


def _watching_gates(active_run: RunContext) -> Iterator[tuple[RunContext, str, set[str]]]:
    """Yield each declaring gate that a return would void, with its run and the silent subjects."""
    for owner in _owners(active_run):
        for gate_id, gate in owner.chain.state.steps.items():
            if not gate.silent:
                continue
            if gate.status not in (StepStatus.SUCCEEDED, StepStatus.AWAITING_APPROVAL):
                continue  # its next request asks for itself
            if approves_data_loss(owner.runbook.step(gate_id)) and _is_used_up(owner, gate_id):
                continue
            if subjects := set(gate.silent) - set(gate.returned):
                yield owner, gate_id, subjects


def _list_watched(active_run: RunContext) -> set[str]:
    return {subject for _, _, subjects in _watching_gates(active_run) for subject in subjects}


def _is_used_up(owner: RunContext, gate_id: str) -> bool:
    """Whether every step that needs a gate directly is done."""
    steps = owner.chain.state.steps
    return all(
        steps[step.id].status.is_done for step in owner.runbook.steps if gate_id in step.needs
    )


def _record_return(active_run: RunContext, responding: set[str]) -> RecordType:
    """Void each declaring gate that hasn't yet shown the return of one of these subjects.

    That would stop a group in the middle of its switch. Until it has ended, the return is only
    noted, so that it counts even if the subject is silent again. Returns the type of the records.
    """
    is_deferred = _is_any_group_switching(active_run)
    kind = RecordType.NOTE if is_deferred else RecordType.GATE_VOIDED
    for owner, gate_id, subjects in list(_watching_gates(active_run)):
        returned = subjects & responding
        if is_deferred:
            returned -= set(owner.step(gate_id)[1].noted_returns)
        if returned:
            body = {"why": describe_return(returned), "returned": sorted(returned)}
            record_step(owner, kind, gate_id, body)
    return kind


def _is_any_group_switching(active_run: RunContext) -> bool:
    """Whether a group of this recovery has begun its switch, and can finish it without a person."""
    env = active_run.env
    *_, root = _owners(active_run)
    for state in with_children(env.store, root.chain.state):
        if state.run == active_run.chain.run or not _is_under_way(state):
            continue
        runbook = env.load(env.plan.part(state.first_record["path"]))
        if has_begun_group_switch(runbook, state, env.specs):
            return True
    return False


def _is_under_way(state: RunState) -> bool:
    if state.status is RunStatus.STOPPED:  # an interrupted run is about to be resumed
        return not any(step.error for step in state.steps.values())
    return state.status is RunStatus.RUNNING
