"""Look up what the frozen plan of a run says about its steps."""

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from drengine.common.errors import DrError
from drengine.common.ids import RunId, root_of
from drengine.common.unexpected import tolerate_unreadable
from drengine.engine.journal.chain import RunRow
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.run import RunState
from drengine.evidence.facts.planned import outline_of
from drengine.host.runbooks.library import catalogue
from drengine.runbook.loading.check_expressions import expression_texts
from drengine.runbook.planning.critical_path import who_does
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import Runbook, RunClass, Step


def plan_of(store: JournalStore, run: RunId) -> Plan | None:
    """Return a run's stored plan; None if it is missing, damaged or of another version."""
    try:
        return Plan.from_json(store.get_document(run, "plan"))
    except DrError, KeyError, TypeError, ValueError, AttributeError:
        return None


def class_label_of(store: JournalStore, row: RunRow) -> str:
    """Return what people are shown as the class of a listed run; see `Plan.class_label`."""
    plan = plan_of(store, row.run) if row.run_class == RunClass.INCIDENT else None
    return plan.class_label if plan else row.run_class


def runbook_of(store: JournalStore, state: RunState) -> Runbook | None:
    """Return the runbook of a run from its stored plan; None if that can't be read.

    It isn't checked against today's actions, so a run's history outlives their parameters.
    """
    with tolerate_unreadable():
        if plan := plan_of(store, root_of(state.run)):
            return runbook_in(plan, tuple(state.first_record["path"]))
    return None


def runbook_in(plan: Plan, path: tuple[str, ...]) -> Runbook:
    """Return the runbook of the part of a plan at `path`, without checking its actions.

    Raises:
        InputError: there is no such part, or this version can't read its runbook.
    """
    return outline_of(plan, path).runbook


def dependent_steps(runbook: Runbook, step: str) -> tuple[list[Step], list[Step]]:
    """Return the steps that wait for `step`, and the steps that read its outputs."""
    waiting = [other for other in runbook.steps if step in other.needs]
    reference = f"steps.{step}."
    reading = [other for other in runbook.steps if reference in "".join(expression_texts(other))]
    return waiting, reading


def poll_limits(plan: Plan | None) -> Callable[[RunState, str], int | None]:
    """Return a function that gives the time until which a step is polled without a result.

    The function returns None if the plan can't be read: a display must not stop a run.
    """

    def until_ms(state: RunState, step: str) -> int | None:
        if plan is None:
            return None
        try:
            action = runbook_in(plan, tuple(state.first_record["path"])).step(step).action
            limit_ms = catalogue().actions[action].timeout_ms
        except DrError, KeyError:  # no such step, or its plugin isn't installed
            return None
        step_state = state.steps[step]
        since_ms = step_state.in_doubt_since_ms
        if since_ms is None:
            since_ms = step_state.entered_ms
        return max(since_ms, state.opened_ms) + limit_ms

    return until_ms


class PlannedStep(NamedTuple):
    """A step as it was planned.

    Attributes:
        title: from the runbook; the step's id if there is no plan.
        who: the people that the step waits for; empty if it waits for none.
        needs: the steps that must be done first.
    """

    title: str
    kind: str = ""
    expected_ms: int | None = None
    who: str = ""
    needs: tuple[str, ...] = ()


def planned_steps(plan: Plan | None) -> Callable[[RunState, str], PlannedStep]:
    """Return a function that gives the `PlannedStep` for each step of a run.

    If there is no plan, or the step can't be found in it, the result has only the step's id as its
    title.
    """
    if plan is None:
        return lambda _, step: PlannedStep(step)
    legs = plan.summary.get("critical_path", ())

    @cache
    def look_up(path: tuple[str, ...], name: str) -> PlannedStep:
        try:
            step = runbook_in(plan, path).step(name)
        except DrError, KeyError:
            return PlannedStep(name)
        expected_ms = step.expected_ms
        if expected_ms is None:
            spec = catalogue().actions.get(step.action)
            if spec:
                expected_ms = spec.expected_ms
        if expected_ms is None:  # for a child runbook, use its critical path
            prefix = "/".join((*path, name, ""))
            child_legs = [leg for leg in legs if str(leg["step"]).startswith(prefix)]
            expected_ms = sum(leg["expected_ms"] * leg["times"] for leg in child_legs) or None
        needs = tuple(step.needs)
        return PlannedStep(step.title, str(step.kind), expected_ms, who_does(step), needs)

    return lambda state, step: look_up(tuple(state.first_record["path"]), step)
