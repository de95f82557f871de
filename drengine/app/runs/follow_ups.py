"""Keep an open follow-up of a recovery, such as mhsm-protect-again, from blocking other runs.

It can wait for days, for a gate or for a seeding. Unlike a refresh, it is paused when it gives way:
its changes were approved for the estate as it was before the new incident.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator

from drengine.actions.lookup.target import was_sent
from drengine.actions.standby.refresh import RestoreStandby
from drengine.app.status.view import read_run
from drengine.engine.core.fold import fold
from drengine.engine.environment import RunSetup
from drengine.errors import Locked
from drengine.evidence.facts.purpose import PROVES_PROTECTION
from drengine.model.ids import RunId
from drengine.model.plan import Plan, PlanPart
from drengine.model.records import Signal
from drengine.model.run import RunState, StepState
from drengine.shell import command


def is_follow_up(env: RunSetup, plan: Plan) -> bool:
    """Whether a run protects the estate again after a recovery, and is no recovery itself."""
    actions = {step.action for step in env.load(plan.root).steps}
    return "incident_at" not in plan.root.inputs and not actions.isdisjoint(PROVES_PROTECTION)


def unneeded_standbys(env: RunSetup, plan: Plan) -> set[str]:
    """Return the targets of the standbys whose attachment by a follow-up has ended."""
    if not is_follow_up(env, plan) or not env.store.exists(plan.run_id):
        return set()
    steps = fold(env.store.read(plan.run_id)).steps
    standbys = {
        _target(child)
        for name, child in plan.root.children.items()
        if any(_restores_standby(env, step.action) for step in env.load(child).steps)
        and _has_ended(steps.get(name))
    }
    return standbys - {_target(plan.root)}


def pause_for(env: RunSetup, run: RunId, *, restores_standby: bool) -> None:
    """Pause a follow-up, so that the recovery of `env` can have its reservations.

    Parameters:
        restores_standby: the recovery does, so the follow-up's undo could overwrite its keys.

    Raises:
        Locked: a request that can't be undone must end first.
    """
    _refuse_if_unsafe(env, run, restores_standby=restores_standby)
    body = {"reason": f"it gives way to the recovery {env.plan.run_id}"}
    now_ms = env.clock.now_ms()
    env.store.put_signal(Signal(secrets.token_hex(12), run, "pause", "engine", body, now_ms))
    # A process reads the inbox before each request, and may have sent one since the first check.
    _refuse_if_unsafe(env, run, restores_standby=restores_standby)


def _refuse_if_unsafe(env: RunSetup, run: RunId, *, restores_standby: bool) -> None:
    view = read_run(env.store, run, env.clock)
    for state in (one for one in view.states.values() if not one.status.is_over):
        for step, action in _irreversible_steps(env, state):
            is_followed = view.owner is not None and not step.status.is_stuck
            if step.is_in_flight and not is_followed:
                why = "its request may still be in progress, and no process follows it"
            elif restores_standby and _restores_standby(env, action) and was_sent(step):
                why = "it may still undo its restore, which would overwrite this recovery's"
            else:
                continue
            raise Locked(
                f"run {run} can't give way to this recovery yet, because of the step {step.id} of"
                f" {state.run}: {why}; this recovery has sent nothing",
                hint=command(
                    "Let it finish that step, then run this command again: drengine resume {}"
                    "   # to end it instead: drengine cancel {} --reason TEXT",
                    run,
                    run,
                ),
                holder=run,
            )


def _irreversible_steps(env: RunSetup, state: RunState) -> Iterator[tuple[StepState, str]]:
    actions = state.first_record.get("actions") or {}
    for step, name in actions.items():
        action = env.registry.actions.get(name)
        if action is None or action.spec.irreversible or isinstance(action, RestoreStandby):
            yield state.steps[step], name


def _restores_standby(env: RunSetup, action: str) -> bool:
    return isinstance(env.registry.actions.get(action), RestoreStandby)


def _target(part: PlanPart) -> str:
    return f"hsm:{str(part.inputs.get('target_hsm')).lower()}"


def _has_ended(step: StepState | None) -> bool:
    """Whether a step is done, and none of its child runs can still send a request."""
    if step is None or not step.status.is_done:
        return False
    return all(child.status.is_over for child in step.children.values())
