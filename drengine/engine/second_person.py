"""Decide what a gate asks for in a run that an unverified person has driven."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from drengine.engine.core.fold import fold
from drengine.engine.environment import Environment
from drengine.model.run import RunState, StepState, StepStatus
from drengine.model.runbook import Gate, RunClass
from drengine.model.unverified import SECOND_PERSON, TWO_PEOPLE, UNVERIFIED
from drengine.trust.approval import read_standing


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
