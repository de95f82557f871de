"""Give recoveries priority over scheduled runs, such as the daily check and a standby's refresh.

The follow-up of an earlier recovery gives way, too: see `follow_ups`.
All kinds are recognized by what their runbooks do, so copies and a company's own runbooks count.

A refresh that loses its reservation stays safe: before its restore it checks that the source HSM
answers and that nothing uses the standby. It isn't cancelled, so it can still follow its restore.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drengine.actions.action import Action
from drengine.actions.backups.backup import RestoreHsm
from drengine.actions.drills.readiness import BackUpSource
from drengine.actions.hsm.prove_restore import ProveKeys
from drengine.actions.lookup.target import was_sent
from drengine.actions.standby.refresh import RestoreStandby
from drengine.app.reporter import SILENT, Reporter
from drengine.app.runs.follow_ups import is_follow_up, pause_for, unneeded_standbys
from drengine.app.status.home_runs import is_open_here
from drengine.engine.core.fold import fold
from drengine.engine.create_run import targets_of
from drengine.engine.environment import RunSetup
from drengine.errors import DrError, Locked
from drengine.model.ids import RunId, root_of
from drengine.model.plan import Plan, PlanPart
from drengine.model.run import StepStatus
from drengine.model.runbook import RunClass, Step
from drengine.shell import command


def make_way(env: RunSetup, targets: Sequence[str], reporter: Reporter = SILENT) -> list[str]:
    """Return which of its targets a run reserves, and release them from the runs that give way.

    Raises:
        Locked: a run that doesn't give way has reserved one.
    """
    if _is_recovery(env.plan):
        _take_over(env, targets, reporter)
    elif _is_scheduled(env, env.plan):
        return _beside_follow_ups(env, targets)
    return sorted(set(targets) - unneeded_standbys(env, env.plan))


def _take_over(env: RunSetup, targets: Sequence[str], reporter: Reporter) -> None:
    while True:
        try:
            env.store.claim(env.plan.run_id, targets)
        except Locked as error:
            holder = root_of(RunId(error.holder or ""))
            if not holder or (plan := _plan_of(env, holder)) is None:
                raise
            if is_follow_up(env, plan):
                pause_for(env, holder, restores_standby=_restores_standby(env))
                notice = command(
                    "The run {} gives way to this recovery, and is paused. Its plan is from before"
                    " this incident, so cancel it, and plan a new one after the recovery:"
                    " drengine cancel {} --reason TEXT",
                    holder,
                    holder,
                )
            elif _gives_way(env, holder, plan):
                notice = (
                    f"The scheduled run {holder} gives way to this recovery. If it has started a"
                    " restore, the recovery waits for that: a restore can't be stopped."
                )
            else:
                raise
            env.store.release_claims(holder)
            reporter.notice(notice)
        else:
            return


def _beside_follow_ups(env: RunSetup, targets: Sequence[str]) -> list[str]:
    """Return what a scheduled run reserves while follow-ups are open.

    A refresh only links keys to instances, so their groups stay with the follow-up. It needs the
    standby for itself, and gets it unless the follow-up has yet to attach it.
    """
    own = set(targets)
    for run in env.store.holders(env.plan.run_id, targets):
        if (plan := _plan_of(env, run)) is not None and is_follow_up(env, plan):
            env.store.release_claims(run, only=sorted(unneeded_standbys(env, plan)))
            theirs = targets_of(plan, env.load, env.registry.actions)
            own -= {one for one in theirs if not one.startswith("hsm:")}
    return sorted(own)


def step_back(env: RunSetup) -> None:
    """Refuse to start a scheduled run while one of its HSMs is being recovered.

    Its backup would delay the recovery's restore, and might become the newest backup of an HSM that
    has no keys yet, or the wrong ones.

    Raises:
        Locked: a recovery of this home is open.
    """
    if env.plan.run_class is RunClass.TABLETOP or not _is_scheduled(env, env.plan):
        return
    own = _hsms(env.plan, "source_hsm", "target_hsm")
    for run, plan in _open_recoveries(env):
        # A drill that only reads the production HSM must not stop its daily backup.
        sources = ("source_hsm",) if plan.run_class is RunClass.INCIDENT else ()
        shared = sorted(own & _hsms(plan, "target_hsm", *sources))
        # A recovery that is stuck on one instance must not leave the serving HSM without backups.
        if own == _hsms(plan, "target_hsm") and _has_proved_keys(env, run, plan):
            continue
        if shared:
            raise Locked(
                f"{env.plan.root.runbook_name} was not started, because {' and '.join(shared)} is"
                f" part of the recovery {run}, which has not ended; nothing was changed",
                hint=command(
                    "Run it again after the recovery: drengine status {}   # if that is no longer"
                    " needed: drengine cancel {} --reason TEXT",
                    run,
                    run,
                ),
                holder=run,
            )


def _has_proved_keys(env: RunSetup, run: RunId, plan: Plan) -> bool:
    states = fold(env.store.read(run)).steps
    proofs = (step for step, action in _steps(env, plan.root) if isinstance(action, ProveKeys))
    return any(
        step.id in states and states[step.id].status is StepStatus.SUCCEEDED for step in proofs
    )


def _is_recovery(plan: Plan) -> bool:
    """Whether a run responds to an incident; a rehearsal or the build of a standby doesn't."""
    return "incident_at" in plan.root.inputs and plan.run_class is not RunClass.TABLETOP


def _is_scheduled(env: RunSetup, plan: Plan) -> bool:
    """Whether a run backs up the production HSM, and replaces no keys but those of a standby."""
    if _is_recovery(plan) or is_follow_up(env, plan):
        return False
    steps = list(_steps(env, plan.root))
    return any(isinstance(action, BackUpSource) for _, action in steps) and not any(
        action.spec.brings_key_back or action.spec.irreversible or step.irreversible is not None
        for step, action in steps
        if not isinstance(action, RestoreStandby)
    )


def _restores_standby(env: RunSetup) -> bool:
    return any(isinstance(action, RestoreStandby) for _, action in _steps(env, env.plan.root))


def _gives_way(env: RunSetup, run: RunId, plan: Plan) -> bool:
    """Whether a run leaves its reservations to the recovery.

    One that has sent a restore may still undo it, and so would overwrite a recovery's own restore.
    """
    if not _is_scheduled(env, plan):
        return False
    if not _restores_standby(env):
        return True
    states = fold(env.store.read(run)).steps
    restores = (step for step, action in _steps(env, plan.root) if isinstance(action, RestoreHsm))
    return not any(was_sent(states.get(step.id)) for step in restores)


def _steps(env: RunSetup, part: PlanPart) -> Iterator[tuple[Step, Action]]:
    for step in env.load(part).steps:
        if step.action:
            yield step, env.registry.actions[step.action]
    for child in part.children.values():
        yield from _steps(env, child)


def _hsms(plan: Plan, *inputs: str) -> set[str]:
    return {str(hsm).lower() for name in inputs if (hsm := plan.root.inputs.get(name))}


def _open_recoveries(env: RunSetup) -> Iterator[tuple[RunId, Plan]]:
    for row in env.store.roots(routine=False, only_open=True):
        plan = _plan_of(env, row.run)
        if plan is not None and _is_recovery(plan) and is_open_here(env.store, row.run):
            yield row.run, plan


def _plan_of(env: RunSetup, run: RunId) -> Plan | None:
    """Return the plan of a run; a damaged one must not stop the daily backup of every HSM."""
    try:
        return Plan.from_json(env.store.get_document(run, "plan"))
    except (DrError, KeyError, TypeError, ValueError):
        return None
