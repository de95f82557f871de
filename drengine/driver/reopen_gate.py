"""Read what a gate shows when its approval was voided, and it asks again.

The run may have changed much by then. The gate's rules are told what it has done, so that they
don't report its own work. What can no longer be read becomes a warning: a gate that couldn't ask
would keep a half-done recovery from ever ending.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final

from drengine.actions.gate_wording.news import list_news
from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError, InputError
from drengine.common.gather import each
from drengine.driver.context import RunContext
from drengine.driver.environment import Environment
from drengine.driver.rule_checks import planned_actions, read_facts
from drengine.engine.core.scope import expression_scope, fan_out_items
from drengine.engine.run_state import read_state
from drengine.engine.state.own_changes import OwnStep, OwnWork
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import KEPT_IF_SAME, UNVERIFIED, RunState, StepState, StepStatus
from drengine.runbook.graph import in_order, upstream
from drengine.runbook.step_values import step_values
from drengine.runbook.types.findings import Finding, Findings, Severity, warn
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import Gate, Runbook, Step, StepKind

_UNREAD: Final = "unread"
"""The rule id of the warning about a fact that the gate can't show."""


def describe_asking_again(active_run: RunContext, gate_id: str) -> dict[str, Any] | None:
    """Return why a gate asks again, and how far the run is; None if the gate was never voided.

    `done` and `begun` have the titles of the changing steps behind the gate.
    """
    why = _why_voided(active_run, gate_id)
    if why is None:
        return None
    done, begun = [], []
    for step, step_state in _list_started(active_run, gate_id):
        if _is_done(step_state):
            done.append(step.title or step.id)
        elif _may_have_changed(active_run.env, step_state):
            begun.append(step.title or step.id)
    return {"why": why, "done": done, "begun": begun}


def is_in_mid_run(active_run: RunContext, gate_id: str) -> bool:
    """Whether a step behind a gate has made a change, or has started a child run."""
    return any(_list_started(active_run, gate_id))


def _list_started(active_run: RunContext, gate_id: str) -> Iterator[tuple[Step, StepState]]:
    ancestors = upstream(active_run.runbook)
    for step in in_order(active_run.runbook):
        step_state = active_run.chain.state.steps[step.id]
        has_acted = _is_done(step_state) or step_state.may_have_changed
        has_started = step_state.children or (has_acted and _is_change(active_run.env, step))
        if has_started and gate_id in ancestors[step.id]:
            yield step, step_state


def _may_have_changed(env: Environment, step_state: StepState) -> bool:
    """Whether a step, or one in its child runs at any depth, may have changed something."""
    runs = (child.run for child in step_state.children.values() if env.store.exists(child.run))
    steps = (step for run in runs for step in read_state(env.store, run).steps.values())
    return step_state.may_have_changed or any(_may_have_changed(env, step) for step in steps)


def describe_news(active_run: RunContext, request: JsonObject) -> dict[str, list[str]]:
    """Return the members of `asked_again` that say what is new, or else whose approval is kept."""
    records = active_run.env.store.read(active_run.chain.run)
    requests = [record.body for record in records if record.type is RecordType.GATE_REQUESTED]
    earlier = [body for body in requests if body["step"] == request["step"]]
    if not earlier:
        return {}
    if news := list_news(request, earlier[-1]):
        return {"new": news}
    _, step_state = active_run.step(str(request["step"]))
    if step_state.voided_gate and _asks_the_same(request, earlier[-1]):
        return {"kept": list(step_state.voided_gate.approvers)}
    return {}


def _asks_the_same(request: JsonObject, last_request: JsonObject) -> bool:
    """Whether a request has nothing that the approvers of the last one haven't seen."""
    if UNVERIFIED in request:
        return False  # two approvals of one request must confirm such an operator
    if any(request[name] != last_request[name] for name in KEPT_IF_SAME):
        return False
    return _count_warnings(request) <= _count_warnings(last_request)


def _count_warnings(request: JsonObject) -> Counter[tuple[str, str]]:
    """Count a request's warnings and failed checks by rule. Their sentences may have times."""
    findings = ((finding["rule"], finding["severity"]) for finding in request["findings"])
    return Counter(finding for finding in findings if finding[1] in (Severity.WARN, Severity.BLOCK))


def _why_voided(active_run: RunContext, gate_id: str) -> str | None:
    """Return the reason in a gate's last `gate.voided` record; None if it has none."""
    if active_run.chain.state.steps[gate_id].began_ms is None:
        return None  # it has never asked
    why = None
    for record in active_run.env.store.read(active_run.chain.run):
        if record.type is RecordType.GATE_VOIDED and record.body["step"] == gate_id:
            why = str(record.body.get("why", ""))
    return why


async def read_gate_in_mid_run(
    active_run: RunContext, gate_id: str, gate: Gate, reads: CachedReads
) -> tuple[dict[str, Any], Findings]:
    """Return the facts and findings of a gate that asks again after steps behind it have begun.

    A fact that Azure doesn't return is left out, with a warning. Nobody has approved it then, so
    a step that needs the gate directly voids the approval once it can read that fact.

    Raises:
        DrError: a read failed, and should be tried again.
    """
    env = active_run.env
    own_steps = _own_steps(env, active_run.runbook, active_run.part, active_run.chain.state)
    ctx = replace(active_run.step_context(gate_id), cloud=reads, own_work=OwnWork(tuple(own_steps)))
    step_state = active_run.chain.state.steps[gate_id]
    is_retry = step_state.status is StepStatus.FAILED and not step_state.is_rejected
    rules = [env.registry.rules[name] for name in gate.rules]
    facts: dict[str, Any] = {}
    why_unread: dict[str, str] = {}

    async def read(name: str) -> None:
        try:
            facts.update(await read_facts(env.registry, ctx, (name,)))
        except AzureError as error:
            if not _may_ask_despite(error, is_retry=is_retry):
                raise
            why_unread[name] = error.message

    await each(read, sorted({*gate.facts, *(need for rule in rules for need in rule.needs)}))

    findings: list[Finding] = [
        warn(_UNREAD, f"the fact {name} can't be read now, and isn't shown: {why_unread[name]}")
        for name in gate.facts
        if name in why_unread
    ]
    for rule in rules:
        if reasons := [why_unread[need] for need in rule.needs if need in why_unread]:
            findings.append(warn(rule.id, f"the check '{rule.title}' can't run now: {reasons[0]}"))
        else:
            findings += rule.check(facts, ctx)
    return {name: facts[name] for name in sorted(gate.facts) if name in facts}, tuple(findings)


def _may_ask_despite(error: AzureError, *, is_retry: bool) -> bool:
    """Whether a gate asks without the fact whose read failed, instead of failing."""
    if error.transient:
        return is_retry  # one transient error must not hide a finding
    # Without a sign-in, nothing could be read or sent. The operator can fix that.
    return error.status not in (0, HTTPStatus.UNAUTHORIZED)


def _own_steps(
    env: Environment, runbook: Runbook, part: PlanPart, state: RunState
) -> Iterator[OwnStep]:
    """Yield the changing steps of a run and its child runs, including those that are to come."""
    for step in runbook.steps:
        step_state = state.steps[step.id]
        was_not_needed = step.when is not None and not step_state.is_overridden
        if step_state.status is StepStatus.SKIPPED and was_not_needed and not step_state.sends:
            continue
        if step.kind is StepKind.RUNBOOK:
            yield from _steps_of_children(env, step, part, state)
        elif _is_change(env, step):
            is_done, has_acted = _is_done(step_state), step_state.may_have_changed
            values = _values_of(env, runbook, step, part, state) if is_done or has_acted else {}
            yield OwnStep(action=step.action, values=values, is_done=is_done, has_acted=has_acted)


def _steps_of_children(
    env: Environment, step: Step, part: PlanPart, state: RunState
) -> Iterator[OwnStep]:
    """Yield the changing steps of the child runs that a step has started, or will start."""
    step_state = state.steps[step.id]
    child_part = part.children.get(step.id)
    if child_part is None:
        return  # the plan already knew that the step's `when` is false
    child_runbook = env.load(child_part)
    created = [child.run for child in step_state.children.values() if env.store.exists(child.run)]
    for child_run in created:
        yield from _own_steps(env, child_runbook, child_part, read_state(env.store, child_run))
    if step_state.status is StepStatus.SUCCEEDED:
        return
    if created and len(created) >= len(fan_out_items(step, expression_scope(state, part))):
        return
    for spec in planned_actions(env.registry, child_runbook, child_part, env.load):
        if spec.changes:
            yield OwnStep(action=spec.name)


def _values_of(
    env: Environment, runbook: Runbook, step: Step, part: PlanPart, state: RunState
) -> JsonObject:
    """Return a step's resolved `with`; empty if an override has left it without an input."""
    try:
        return step_values(
            runbook, step, env.specs, expression_scope(state, part), may_refuse=False
        )
    except InputError:
        return {}


def _is_change(env: Environment, step: Step) -> bool:
    return step.kind is StepKind.ACTION and env.specs[step.action].changes


def _is_done(step_state: StepState) -> bool:
    """Whether a step has succeeded, other than in a tabletop exercise."""
    return step_state.status is StepStatus.SUCCEEDED and not step_state.is_talked_through
