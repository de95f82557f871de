"""Read facts and check rules against them, for a run or for a plan that has not started."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import Registry, StepContext
from drengine.actions.cached_reads import CachedReads
from drengine.actions.permissions import access_findings, read_findings
from drengine.errors import DrError, ExpressionError
from drengine.model.canonical import Json, plain
from drengine.model.catalogue import ActionSpec, Repeat
from drengine.model.findings import Finding, Findings, Severity
from drengine.model.gather import gather
from drengine.model.known_inputs import KnownValues
from drengine.model.plan import PlanPart
from drengine.model.runbook import Runbook, Step, StepKind
from drengine.runbook.expressions import evaluate

_REPORTED: Final = (Severity.BLOCK, Severity.WARN)
_RIGHTS: Final = "rights"


async def read_facts(registry: Registry, ctx: StepContext, names: Iterable[str]) -> dict[str, Any]:
    """Read the named facts concurrently."""
    wanted = sorted(set(names))
    answers = await gather(*(registry.observers[name](ctx) for name in wanted))
    return {name: plain(fact) for name, fact in zip(wanted, answers, strict=True)}


async def check_rules(registry: Registry, ctx: StepContext, rules: Iterable[str]) -> Findings:
    """Read the facts that the rules need, and return the rules' findings."""
    chosen = [registry.rules[rule] for rule in rules]
    if not chosen:
        return ()
    facts = await read_facts(registry, ctx, (need for rule in chosen for need in rule.needs))
    return tuple(finding for rule in chosen for finding in rule.check(facts, ctx))


def planned_actions(
    registry: Registry, runbook: Runbook, part: PlanPart, load: Callable[[PlanPart], Runbook]
) -> list[ActionSpec]:
    """Return the specs of the steps of a runbook and its children, except for clean-up steps."""
    steps = [step for step in runbook.steps if not step.clean_up]
    specs = [registry.specs[step.action] for step in steps if step.kind is StepKind.ACTION]
    for child in (part.children[step.id] for step in steps if step.id in part.children):
        specs += planned_actions(registry, load(child), child, load)
    return specs


async def evaluate_planned_guards(
    registry: Registry,
    runbook: Runbook,
    part: PlanPart,
    ctx: StepContext,
    load: Callable[[str], Runbook],
) -> dict[str, Findings]:
    """Return the warnings and refusals of the steps that no changing request precedes.

    Their guards check the inputs and the current state of the cloud. What they find now, they would
    also find in the run, after someone was woken up to approve. A guard that cannot be checked now
    is left to the run. Findings of a gate's rules are included if no guard has them.

    Parameters:
        ctx: a context that belongs to no step; its cloud and clock are used.
        load: returns a child's runbook by its name; findings about its steps are included.
    """
    inputs, plan = KnownValues(part.inputs), KnownValues(part.discovery)
    cached = replace(
        ctx,
        cloud=CachedReads(ctx.cloud),
        inputs=inputs,
        plan=plan,
        steps=runbook.steps,
        planned_actions=lambda: planned_actions(
            registry, runbook, part, lambda child: load(child.runbook_name)
        ),
    )
    found: dict[str, Findings] = {}
    reported: set[str] = set()
    scope = {"inputs": part.inputs, "plan": part.discovery, "run": {"class": str(ctx.run_class)}}
    first = _first_steps(registry, runbook, scope)
    for step, rules in _rules_of(first):
        here = replace(cached, step=step.id)
        each = await gather(*(_check_if_readable(registry, here, rule) for rule in rules))
        findings = (finding for findings in each for finding in findings)
        against = tuple(one for one in findings if one.severity in _REPORTED or one.is_reminder)
        if step.gate is not None:
            against = tuple(finding for finding in against if finding.message not in reported)
        reported |= {finding.message for finding in against}
        if against:
            found[step.id] = against
    for step in first:
        if step.kind is StepKind.RUNBOOK and step.foreach is None:
            child = part.children[step.id]
            below = await evaluate_planned_guards(registry, load(step.runbook), child, ctx, load)
            for name, against in below.items():
                if new := tuple(one for one in against if not _is_repeated(one, reported)):
                    found[f"{step.id}/{name}"] = new
    return found


def _is_repeated(finding: Finding, reported: set[str]) -> bool:
    """Whether a child's finding is a warning that its parent has, too."""
    return finding.severity is Severity.WARN and finding.message in reported


async def check_permissions(
    registry: Registry,
    runbook: Runbook,
    part: PlanPart,
    ctx: StepContext,
    load: Callable[[str], Runbook],
) -> Findings:
    """Return the permissions that the steps of a plan lack, whether or not a gate asks for them.

    Parameters:
        ctx, load: as in `evaluate_planned_guards`.
    """
    steps = list(_steps_ahead(runbook, part, ctx, load))
    specs = [registry.specs[step.action] for step in steps if step.kind is StepKind.ACTION]
    ctx = replace(
        ctx,
        inputs=KnownValues(part.inputs),
        plan=KnownValues(part.discovery),
        planned_actions=lambda: specs,
    )
    found = [one for some in await gather(read_findings(ctx), access_findings(ctx)) for one in some]
    gates = (step.gate.rules for step in steps if step.gate is not None)
    if not any(_RIGHTS in rules for rules in (*gates, *(step.guards_before for step in steps))):
        found[:0] = await _check_if_readable(registry, ctx, _RIGHTS)
    return tuple(finding for finding in found if finding.severity in _REPORTED)


def _steps_ahead(
    runbook: Runbook, part: PlanPart, ctx: StepContext, load: Callable[[str], Runbook]
) -> Iterator[Step]:
    """Yield the steps of a runbook and its children, except clean-up steps and skipped ones."""
    scope = {"inputs": part.inputs, "plan": part.discovery, "run": {"class": str(ctx.run_class)}}
    for step in runbook.steps:
        if not (step.clean_up or _is_skipped(step, scope)):
            yield step
            if child := part.children.get(step.id):
                yield from _steps_ahead(load(child.runbook_name), child, ctx, load)


async def _check_if_readable(registry: Registry, ctx: StepContext, rule: str) -> Findings:
    try:
        return await check_rules(registry, ctx, (rule,))
    except DrError:
        return ()


def _first_steps(registry: Registry, runbook: Runbook, scope: Mapping[str, Json]) -> list[Step]:
    """Return the steps that depend, directly or indirectly, on no step that sends a request.

    An optional step counts as skipped, because the run continues without it.
    """
    steps = {step.id: step for step in runbook.steps}

    def follows_a_send(step: Step) -> bool:
        needed = [steps[need] for need in step.needs]
        sends = (
            _sends(registry, each) and not (each.optional or _is_skipped(each, scope))
            for each in needed
        )
        return any(sends) or any(map(follows_a_send, needed))

    return [
        step
        for step in runbook.steps
        if not (step.optional or _is_skipped(step, scope) or follows_a_send(step))
    ]


def _rules_of(steps: Sequence[Step]) -> list[tuple[Step, tuple[str, ...]]]:
    """Return each step that has rules, with its rules; gates come last."""
    guarded = [(step, step.guards_before) for step in steps]
    gates = [(step, step.gate.rules) for step in steps if step.gate is not None]
    return [(step, rules) for step, rules in (*guarded, *gates) if rules]


def _is_skipped(step: Step, scope: Mapping[str, Json]) -> bool:
    """Whether it is already certain that the run will skip a step."""
    try:
        return step.when is not None and evaluate(step.when, scope) is False
    except ExpressionError:
        return False  # only the run will know


def _sends(registry: Registry, step: Step) -> bool:
    if step.kind is StepKind.ACTION:
        return registry.actions[step.action].spec.repeat is not Repeat.READ
    return step.kind is StepKind.RUNBOOK
