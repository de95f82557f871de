"""Decide what a gate asks for in a run that an unverified person has started."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from drengine.engine.core.fold import fold
from drengine.engine.environment import Environment
from drengine.model.run import RunState, StepState, StepStatus
from drengine.model.runbook import Gate, RunClass
from drengine.model.unverified import SECOND_PERSON, UNVERIFIED, unverified_operator
from drengine.trust.standing import read_standing

_TWO_PEOPLE: Final = 2


def unverified_terms(env: Environment, state: RunState, step_id: str, gate: Gate) -> dict[str, Any]:
    """Return the members to add to a gate's request; none if an operator started the run."""
    operator = unverified_operator(state.first_record)
    if operator is None:
        return {}
    # Approvers sign the key, so nobody else can use their approvals to call the custodians.
    operator = replace(operator, keyid=env.unverified_keyid or operator.keyid)
    terms: dict[str, Any] = {UNVERIFIED: operator.to_json()}
    if gate.approvals < _TWO_PEOPLE and _needs_second_person(env, state, step_id):
        terms |= {"approvals": _TWO_PEOPLE, SECOND_PERSON: True}
    return terms


def confirms_operator(step: StepState, keyid: str) -> bool:
    """Return whether two people have passed this gate for the unverified person with a key.

    Parameters:
        keyid: empty for any key.
    """
    gate = step.gate
    if gate is None or gate.unverified_keyid is None or step.status is not StepStatus.SUCCEEDED:
        return False
    return keyid in ("", gate.unverified_keyid) and gate.suffices(_TWO_PEOPLE)


def _needs_second_person(env: Environment, state: RunState, step_id: str) -> bool:
    if state.run_class is RunClass.TABLETOP:  # it changes nothing
        return False
    if env.standing is not None and state.run_class is not RunClass.INCIDENT:
        # Its signer has approved this gate for runs that nobody attends, whoever starts them.
        _, standing = read_standing(env.standing)
        if standing.step == step_id:
            return False
    steps = (step for run in _with_ancestors(env, state) for step in run.steps.values())
    return not any(confirms_operator(step, env.unverified_keyid) for step in steps)


def _with_ancestors(env: Environment, state: RunState) -> Iterator[RunState]:
    yield state
    while parent := state.first_record["parent"]:
        state = fold(env.store.read(parent))
        yield state
