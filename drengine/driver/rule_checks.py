"""Read facts and check rules against them, for a run or for a plan that has not started."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import Registry, StepContext
from drengine.actions.hsm.tenant import require_own_tenant
from drengine.actions.lookup.cached_reads import CachedReads
from drengine.actions.permissions import access_findings, read_permission_findings
from drengine.actions.shapes.plan import as_discovered
from drengine.common.canonical_json import Json, plain
from drengine.common.errors import DrError, ExpressionError
from drengine.common.gather import gather
from drengine.runbook.expressions.evaluate import evaluate
from drengine.runbook.types.catalogue import ActionSpec, Repeat
from drengine.runbook.types.findings import Finding, Findings, Severity
from drengine.runbook.types.known_inputs import KnownValues
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import Runbook, Step, StepKind

_REPORTED_SEVERITIES: Final = (Severity.BLOCK, Severity.WARN)
_PERMISSIONS_RULE: Final = "rights"


async def read_facts(registry: Registry, ctx: StepContext, names: Iterable[str]) -> dict[str, Any]:
    """Read the named facts concurrently, and return them by name as JSON values."""
    fact_names = sorted(set(names))
    facts = await gather(*(registry.observers[name](ctx) for name in fact_names))
    return {name: plain(fact) for name, fact in zip(fact_names, facts, strict=True)}


async def check_rules(registry: Registry, ctx: StepContext, names: Iterable[str]) -> Findings:
    """Read the facts that the named rules need, and return the rules' findings."""
    rules = [registry.rules[name] for name in names]
    if not rules:
        return ()
    facts = await read_facts(registry, ctx, (need for rule in rules for need in rule.needs))
    return tuple(finding for rule in rules for finding in rule.check(facts, ctx))


def planned_actions(
    registry: Registry, runbook: Runbook, part: PlanPart, load: Callable[[PlanPart], Runbook]
) -> list[ActionSpec]:
    """Return the specs of the steps of a runbook and its children, except for clean-up steps."""
    steps = [step for step in runbook.steps if not step.clean_up]
    specs = [registry.specs[step.action] for step in steps if step.kind is StepKind.ACTION]
    for step in steps:
        if step.id in part.children:
            child = part.children[step.id]
            specs += planned_actions(registry, load(child), child, load)
    return specs


def planned_failovers(
    registry: Registry, runbook: Runbook, part: PlanPart, load: Callable[[PlanPart], Runbook]
) -> frozenset[str]:
    """Return the names of the failover groups that a runbook moves out of a lost region."""
    specs = planned_actions(registry, runbook, part, load)
    if not any(spec.fails_over for spec in specs):
        return frozenset()
    lost_region = as_discovered(KnownValues(part.discovery)).get("lost")
    # Another runbook may have its own discovery of this name.
    failovers: Any = lost_region.get("failovers", ()) if isinstance(lost_region, Mapping) else ()
    return frozenset(group["failover_group"]["name"] for group in failovers)


async def evaluate_planned_guards(
    registry: Registry,
    runbook: Runbook,
    part: PlanPart,
    ctx: StepContext,
    load: Callable[[str], Runbook],
) -> dict[str, Findings]:
    """Check a plan's guards in advance; return their warnings and refusals by step.

    Only the steps that no changing request precedes are checked. Their guards check the inputs and
    the current state of the cloud, so what they find now, they would also find in the run, after
    someone was woken up to approve. A guard that cannot be checked now is left to the run.
    Findings of a gate's rules are included if no guard has them.

    Parameters:
        ctx: a context that belongs to no step; its cloud and clock are used.
        load: returns a child's runbook by its name; findings about its steps are included.
    """

    def load_part(child: PlanPart) -> Runbook:
        return load(child.runbook_name)

    def find_failovers() -> frozenset[str]:
        return ctx.planned_failovers() | planned_failovers(registry, runbook, part, load_part)

    ctx_with_failovers = replace(ctx, planned_failovers=find_failovers)
    plan_ctx = replace(
        ctx_with_failovers,
        cloud=CachedReads(ctx.cloud),
        inputs=KnownValues(part.inputs),
        plan=as_discovered(KnownValues(part.discovery)),
        steps=runbook.steps,
        planned_actions=lambda: planned_actions(registry, runbook, part, load_part),
    )
    findings_by_step: dict[str, Findings] = {}
    reported_messages: set[str] = set()
    first_steps = _steps_before_first_send(registry, runbook, _plan_scope(part, ctx))
    for step, rules in _rules_by_step(first_steps):
        findings = await _findings_to_report(registry, replace(plan_ctx, step=step.id), rules)
        if step.gate is not None:
            findings = [finding for finding in findings if finding.message not in reported_messages]
        reported_messages.update(finding.message for finding in findings)
        if findings:
            findings_by_step[step.id] = tuple(findings)

    for step in first_steps:
        if step.kind is not StepKind.RUNBOOK or step.foreach is not None:
            continue
        child = part.children[step.id]
        in_child = await evaluate_planned_guards(
            registry, load(step.runbook), child, ctx_with_failovers, load
        )
        for child_step, child_findings in in_child.items():
            findings = [
                finding
                for finding in child_findings
                if not _is_repeated_warning(finding, reported_messages)
            ]
            if findings:
                findings_by_step[f"{step.id}/{child_step}"] = tuple(findings)
    return findings_by_step


async def _findings_to_report(
    registry: Registry, ctx: StepContext, rules: Sequence[str]
) -> list[Finding]:
    """Check rules concurrently, and return their refusals, warnings and reminders."""
    findings_by_rule = await gather(*(_check_if_readable(registry, ctx, rule) for rule in rules))
    return [
        finding
        for findings in findings_by_rule
        for finding in findings
        if finding.severity in _REPORTED_SEVERITIES or finding.is_reminder
    ]


def _is_repeated_warning(finding: Finding, reported_messages: set[str]) -> bool:
    """Whether a child's finding is a warning that its parent has, too."""
    return finding.severity is Severity.WARN and finding.message in reported_messages


async def check_permissions(
    registry: Registry,
    runbook: Runbook,
    part: PlanPart,
    ctx: StepContext,
    load: Callable[[str], Runbook],
) -> Findings:
    """Return findings about the permissions that a plan's steps need and the operator lacks.

    They cover reads in Resource Manager and access to the data planes. Those of the rule `rights`
    are included only if no guard or gate of the plan has that rule.

    Parameters:
        ctx: a context that belongs to no step; its cloud and clock are used.
        load: returns a child's runbook by its name.

    Raises:
        GuardError: a step would give an HSM the wrong tenant. The plan could never run, because it
            is bound to this sign-in.
    """
    steps = list(_planned_steps(runbook, part, ctx, load))
    specs = [registry.specs[step.action] for step in steps if step.kind is StepKind.ACTION]
    ctx = replace(
        ctx,
        inputs=KnownValues(part.inputs),
        plan=as_discovered(KnownValues(part.discovery)),
        planned_actions=lambda: specs,
    )
    about_tenant, about_reads, about_access = await gather(
        _check_tenant(ctx), read_permission_findings(ctx), access_findings(ctx)
    )
    findings = (*about_tenant, *about_reads, *about_access)
    # If a guard or gate has the rule, `evaluate_planned_guards` or the run reports its findings.
    if not any(_PERMISSIONS_RULE in rules for _, rules in _rules_by_step(steps)):
        findings = await _check_if_readable(registry, ctx, _PERMISSIONS_RULE) + findings
    return tuple(finding for finding in findings if finding.severity in _REPORTED_SEVERITIES)


async def _check_tenant(ctx: StepContext) -> Findings:
    """Check the tenant of the sign-in, if the plan creates or undeletes an HSM."""
    if not any(spec.sets_tenant for spec in ctx.planned_actions()):
        return ()
    deleted_hsm = ctx.plan.get("deleted")
    deleted_from = deleted_hsm.get("resource_group") if deleted_hsm else None
    group = deleted_from or ctx.inputs.get("resource_group") or ""
    return await require_own_tenant(ctx, str(group))


def _plan_scope(part: PlanPart, ctx: StepContext) -> dict[str, Json]:
    """Return the names that expressions can use before the run has started."""
    return {"inputs": part.inputs, "plan": part.discovery, "run": {"class": str(ctx.run_class)}}


def _planned_steps(
    runbook: Runbook, part: PlanPart, ctx: StepContext, load: Callable[[str], Runbook]
) -> Iterator[Step]:
    """Yield the steps of a runbook and its children, except clean-up steps and skipped ones."""
    scope = _plan_scope(part, ctx)
    for step in runbook.steps:
        if step.clean_up or _is_skipped(step, scope):
            continue
        yield step
        if child := part.children.get(step.id):
            yield from _planned_steps(load(child.runbook_name), child, ctx, load)


async def _check_if_readable(registry: Registry, ctx: StepContext, rule: str) -> Findings:
    """Return a rule's findings; none if its facts can't be read now."""
    try:
        return await check_rules(registry, ctx, (rule,))
    except DrError:
        return ()


def _steps_before_first_send(
    registry: Registry, runbook: Runbook, scope: Mapping[str, Json]
) -> list[Step]:
    """Return the steps that depend, directly or indirectly, on no step that sends a request.

    An optional step counts as skipped, because the run continues without it.
    """
    steps = {step.id: step for step in runbook.steps}

    def counts_as_skipped(step: Step) -> bool:
        return step.optional or _is_skipped(step, scope)

    def follows_a_send(step: Step) -> bool:
        needs = [steps[need] for need in step.needs]
        if any(_may_send(registry, need) and not counts_as_skipped(need) for need in needs):
            return True
        return any(follows_a_send(need) for need in needs)

    return [
        step for step in runbook.steps if not counts_as_skipped(step) and not follows_a_send(step)
    ]


def _rules_by_step(steps: Sequence[Step]) -> list[tuple[Step, tuple[str, ...]]]:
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


def _may_send(registry: Registry, step: Step) -> bool:
    """Whether a step is an action that changes something, or starts child runs."""
    if step.kind is StepKind.ACTION:
        return registry.actions[step.action].spec.repeat is not Repeat.READ
    return step.kind is StepKind.RUNBOOK
