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
    """Return whether a plan protects the estate after a recovery, and is no recovery itself."""
    actions = {step.action for step in env.load(plan.root).steps}
    return "incident_at" not in plan.root.inputs and not actions.isdisjoint(PROVES_PROTECTION)


def unneeded_standbys(env: RunSetup, plan: Plan) -> set[str]:
    """Return the standbys that a follow-up run has finished attaching, as reservation targets.

    The run no longer needs to reserve them. The set is empty for any other kind of run.
    """
    if not is_follow_up(env, plan) or not env.store.exists(plan.run_id):
        return set()
    steps = fold(env.store.read(plan.run_id)).steps
    standbys = set()
    for name, child in plan.root.children.items():
        attaches = any(_is_standby_restore(env, step.action) for step in env.load(child).steps)
        if attaches and _has_ended(steps.get(name)):
            standbys.add(_hsm_target(child))
    return standbys - {_hsm_target(plan.root)}


def pause_for(env: RunSetup, run: RunId, *, restores_standby: bool) -> None:
    """Pause a follow-up run, so that the recovery in `env` can take its reservations.

    Parameters:
        restores_standby: the recovery restores a standby, whose keys the follow-up run could
            overwrite by undoing its own restore.

    Raises:
        Locked: a request that can't be undone must end first.
    """
    _refuse_unsafe_pause(env, run, restores_standby=restores_standby)
    body = {"reason": f"it gives way to the recovery {env.plan.run_id}"}
    now_ms = env.clock.now_ms()
    env.store.put_signal(Signal(secrets.token_hex(12), run, "pause", "engine", body, now_ms))
    # A process reads the inbox before each request, and may have sent one since the first check.
    _refuse_unsafe_pause(env, run, restores_standby=restores_standby)


def _refuse_unsafe_pause(env: RunSetup, run: RunId, *, restores_standby: bool) -> None:
    """Raise `Locked` if a step that can't be undone must end before a follow-up run is paused."""
    view = read_run(env.store, run, env.clock)
    for state in view.states.values():
        if state.status.is_over:
            continue
        for step, action in _irreversible_steps(env, state):
            is_followed = view.owner is not None and not step.status.is_stuck
            if step.is_in_flight and not is_followed:
                why = "its request may still be in progress, and no process follows it"
            elif restores_standby and _is_standby_restore(env, action) and was_sent(step):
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
    """Yield each step that can't be undone or restores a standby, with the name of its action.

    A step whose action is unknown is included.
    """
    actions = state.first_record.get("actions") or {}
    for step, name in actions.items():
        action = env.registry.actions.get(name)
        if action is None or action.spec.irreversible or isinstance(action, RestoreStandby):
            yield state.steps[step], name


def _is_standby_restore(env: RunSetup, action: str) -> bool:
    return isinstance(env.registry.actions.get(action), RestoreStandby)


def _hsm_target(part: PlanPart) -> str:
    return f"hsm:{str(part.inputs.get('target_hsm')).lower()}"


def _has_ended(step: StepState | None) -> bool:
    """Whether a step is done, and none of its child runs can still send a request."""
    if step is None or not step.status.is_done:
        return False
    return all(child.status.is_over for child in step.children.values())
