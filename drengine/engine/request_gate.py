"""Record the request of a gate: everything that its approvers are shown, and sign.

Decide what a gate asks for in a run that an unverified person has driven.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from drengine.engine.context import RunContext, evaluate_rules, fail, observe, with_exchanges
from drengine.engine.core.fold import fold
from drengine.engine.core.scope import scope_of, text_of
from drengine.engine.environment import Environment
from drengine.errors import DrError
from drengine.model.canonical import digest
from drengine.model.excerpts import excerpted
from drengine.model.records import RecordType as R
from drengine.model.run import RunState, StepState, StepStatus
from drengine.model.runbook import Gate, RunClass
from drengine.model.unverified import SECOND_PERSON, TWO_PEOPLE, UNVERIFIED
from drengine.runbook.gate_context import gate_context
from drengine.runbook.production import question_at
from drengine.trust.approval import read_standing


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


def unverified_terms(env: Environment, state: RunState, step_id: str, gate: Gate) -> dict[str, Any]:
    """Return the members to add to a gate's request; none if only operators drove the run."""
    operator = state.unverified
    if operator is None:
        return {}
    # Approvers sign the key, so nobody else can use their approvals to call the custodians.
    terms: dict[str, Any] = {UNVERIFIED: operator.to_json()}
    if gate.approvals < TWO_PEOPLE and _needs_second_person(env, state, step_id, operator.keyid):
        terms |= {"approvals": TWO_PEOPLE, SECOND_PERSON: True}
    return terms


def confirms_operator(step: StepState, keyid: str) -> bool:
    """Return whether two people have passed this gate for the unverified person with a key.

    Parameters:
        keyid: empty for a person without a key.
    """
    gate = step.gate
    if gate is None or step.status is not StepStatus.SUCCEEDED:
        return False
    return gate.unverified_keyid == keyid and gate.suffices(TWO_PEOPLE)


def _needs_second_person(env: Environment, state: RunState, step_id: str, keyid: str) -> bool:
    if state.run_class is RunClass.TABLETOP:  # it changes nothing
        return False
    if env.standing is not None and state.run_class is not RunClass.INCIDENT:
        # Its signer has approved this gate for runs that nobody attends, whoever starts them.
        _, standing = read_standing(env.standing)
        if standing.step == step_id:
            return False
    steps = (step for run in _with_ancestors(env, state) for step in run.steps.values())
    return not any(confirms_operator(step, keyid) for step in steps)


def _with_ancestors(env: Environment, state: RunState) -> Iterator[RunState]:
    yield state
    while parent := state.first_record["parent"]:
        state = fold(env.store.read(parent))
        yield state
