"""Check the gates of a step before its request, and void one whose approval is no longer valid.

`core/gates` has the rules. This module adds what needs I/O: the journals of child runs, and the
facts that people approved. Those are read again before each request that needs the gate directly.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.canonical_json import sha256_hex
from drengine.common.ids import RunId
from drengine.driver.context import RunContext, read_step_facts, record_step
from drengine.engine.core.gates import (
    GuardingGate,
    InvalidGate,
    expired,
    first_invalid_gate,
    gate_without_given_values,
    guarding_gates,
    must_be_renewed,
    undecided_gates,
)
from drengine.engine.core.scope import expression_scope, request_kind
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType, with_excerpts
from drengine.engine.state.run import CheckedGates, GateState, RunState, StepStatus
from drengine.estate.recovery.follow_up import TURNED_BACK_FACT
from drengine.runbook.types.catalogue import RequestKind
from drengine.runbook.types.runbook import Step, StepKind


def invalid_gate_in_journal(active_run: RunContext, step: Step) -> InvalidGate | None:
    """Return the first gate that doesn't allow a step's request, by the journals alone."""
    gates = _gates_to_check(active_run, step)
    if not gates:
        return None
    kind = request_kind_of(active_run, step)
    now_ms = active_run.env.clock.now_ms()
    if invalid_gate := first_invalid_gate(gates, now_ms, kind):
        return invalid_gate
    for gate in gates:
        if must_be_renewed(gate, kind, now_ms, with_children(active_run.env.store, gate.state)):
            return expired(gate)
    if step.kind is not StepKind.ACTION:
        return None
    return gate_without_given_values(active_run.lineage(step.id), kind)


def find_undecided_gate(active_run: RunContext, step: Step) -> InvalidGate | None:
    """Return a gate that must pass again before a step's request; None if none must."""
    kind = request_kind_of(active_run, step)
    gates = undecided_gates(active_run.lineage(step.id), kind, active_run.env.specs)
    return gates[0] if gates else None


async def drifted_gate(
    active_run: RunContext, step: Step, reads: CachedReads
) -> InvalidGate | None:
    """Return the first gate that doesn't allow a step's request; None if all of them do.

    This checks the journals first. It then reads the approved facts of the direct gates again, and
    compares them. It records nothing, and an error of a read is raised.
    """
    if invalid_gate := invalid_gate_in_journal(active_run, step):
        return invalid_gate
    for gate in _gates_to_check(active_run, step):
        approved = gate.step_state.gate
        if not gate.is_direct or gate.step.gate is None or approved is None:
            continue
        owner = owner_of(active_run, gate.state.run)
        gate_id = gate.step.id
        names = [name for name in gate.step.gate.facts if name != TURNED_BACK_FACT]
        facts = await read_step_facts(owner, gate_id, names, reads)
        if _changed_facts(approved, facts):
            # The cached responses may be older than the approval, so read without them.
            facts = await read_step_facts(owner, gate_id, names)
        if owner.chain.state.steps[gate_id].gate != approved:
            why = f"{gate_id} was decided again in the meantime"
            return InvalidGate(gate.state.run, gate_id, why, was_decided_again=True)
        if changed := _changed_facts(approved, facts):
            why = f"changed since the approval: {', '.join(changed)}"
            return InvalidGate(gate.state.run, gate_id, why)
    return None


def void_gate(active_run: RunContext, invalid_gate: InvalidGate) -> None:
    """Record that the approval of a gate of this run or a parent is void, so that it asks again.

    Nothing is recorded if the gate is not approved now, or was decided again during the check.
    """
    owner = owner_of(active_run, invalid_gate.run)
    is_approved = owner.chain.state.steps[invalid_gate.gate].status is StepStatus.SUCCEEDED
    if not is_approved or invalid_gate.was_decided_again:
        return
    body: dict[str, Any] = {"why": invalid_gate.why}
    if invalid_gate.given:
        body["given"] = [value._asdict() for value in invalid_gate.given]
    record_step(owner, RecordType.GATE_VOIDED, invalid_gate.gate, body)


def checked_gates(active_run: RunContext, step: Step) -> CheckedGates | None:
    """Return what the intent of a step's request records about its gates; None if it has none.

    A request uses up only the approvals of its nearest gates, as their first request or switch.
    """
    gates = [gate for gate in _gates_to_check(active_run, step) if gate.is_nearest]
    if not gates:
        return None
    seqs = {(str(gate.state.run), gate.step.id): gate.state.head.seq for gate in gates}
    return CheckedGates(request_kind_of(active_run, step), seqs)


def _gates_to_check(active_run: RunContext, step: Step) -> list[GuardingGate]:
    """Return a step's gates. For a fan-out these are only the ones that it needs directly.

    A fan-out sends nothing itself, and each request of its children checks all of its gates.
    """
    gates = guarding_gates(active_run.lineage(step.id))
    if step.kind is StepKind.ACTION:
        return gates
    return [gate for gate in gates if gate.is_direct and gate.state.run == active_run.chain.run]


def request_kind_of(active_run: RunContext, step: Step) -> RequestKind:
    """Return how recent the approval of a step's request must be."""
    if step.kind is not StepKind.ACTION:
        return RequestKind.ORDINARY
    scope = expression_scope(active_run.chain.state, active_run.part)
    return request_kind(step, active_run.env.specs[step.action], scope)


def with_children(store: JournalStore, state: RunState) -> Iterator[RunState]:
    """Yield the state of a run, and then those of its child runs at any depth."""
    yield state
    for step_state in state.steps.values():
        for child in step_state.children.values():
            if store.exists(child.run):
                yield from with_children(store, read_state(store, child.run))


def owner_of(active_run: RunContext, run: RunId) -> RunContext:
    """Return the context of `run`, which is the active run or one of its parents."""
    while active_run.chain.run != run and active_run.parent is not None:
        active_run = active_run.parent.active_run
    return active_run


def _changed_facts(approved: GateState, facts: Mapping[str, Any]) -> list[str]:
    """Return the names of the facts that differ from what people approved.

    A gate's request stores a long list as an excerpt with its digest, or in full if an earlier
    release recorded it. Either form counts as unchanged.
    """
    return [
        name
        for name, fact in facts.items()
        if approved.facts.get(name) not in (fact, with_excerpts(fact, sha256_hex))
    ]
