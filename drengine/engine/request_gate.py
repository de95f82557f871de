"""Record the request of a gate: everything that its approvers are shown, and sign."""

from __future__ import annotations

from typing import Any

from drengine.engine.context import RunContext, evaluate_rules, fail, observe, with_exchanges
from drengine.engine.core.scope import scope_of, text_of
from drengine.engine.second_person import unverified_terms
from drengine.errors import DrError
from drengine.model.canonical import digest
from drengine.model.excerpts import excerpted
from drengine.model.records import RecordType as R
from drengine.model.run import RunState
from drengine.runbook.gate_context import gate_context
from drengine.runbook.production import question_at


async def request_gate(active: RunContext, step_id: str) -> None:
    """Read the facts of a gate and record what is to be approved."""
    step, st = active.step(step_id)
    gate = step.gate
    if gate is None:
        raise TypeError(f"step {step_id} is no gate")
    with active.env.collect() as exchanges:
        try:
            ask = text_of(gate.ask, scope_of(active.chain.state, active.part))
            reads = active.reads_for_gate(step_id)
            facts, _ = await observe(active, step_id, gate.facts, reads)
            findings = await evaluate_rules(active, step_id, gate.rules, reads)
        except DrError as error:
            fail(active, step_id, error, exchanges)
            return
    if active.step(step_id)[1].generation != st.generation:
        return  # another file was delivered during the reads, so the facts are outdated
    plan, path = active.env.plan, (*active.chain.state.first_record["path"], step_id)
    shown: dict[str, Any] = {
        "step": step_id,
        "ask": question_at(path, ask, plan.summary, is_lab=plan.cloud.lab),
        "facts": excerpted(facts, active.env.store.put_object),
        "findings": [finding.to_json() for finding in findings],
        "generation": st.generation,
        "approvals": gate.approvals,
        "roles": list(gate.roles),
    }
    if gate.break_glass:
        shown["break_glass"] = True
    shown |= unverified_terms(active.env, active.chain.state, step_id, gate)
    inputs = active.chain.state.first_record["inputs"]
    hsms = {name: inputs.get(active.runbook.name_of(name)) for name in ("source_hsm", "target_hsm")}
    if context := gate_context(plan, "/".join(path), hsms, active.env.acts_as, gate.facts):
        shown["context"] = context | _rejection(active.chain.state)
    shown["digest"] = digest(shown)
    active.chain.append(R.GATE_REQUESTED, with_exchanges(shown, exchanges))


def _rejection(state: RunState) -> dict[str, bool]:
    """Say whether a rejection can delete what the run creates while people decide."""
    until = state.steps.get(state.clean_up_until)
    is_past = until is None or until.sends or until.status.is_done
    return {} if is_past else {"reject_ends_run": True}
