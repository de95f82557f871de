"""Convert a checked document into the values of `model/runbook`.

Here a step without `needs` gets only the step right above it. `graph.in_file_order` adds the others
when a file is loaded; for a planned run they come from the plan.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from drengine.model.canonical import Json, sha256_hex
from drengine.model.catalogue import CHECKED_COMMAND, COMMAND, READ_COMMAND, WORK, WORK_ACTION
from drengine.model.runbook import (
    Delivery,
    Discovery,
    Foreach,
    Gate,
    InputSpec,
    InputType,
    Objectives,
    RetryPolicy,
    Runbook,
    Step,
    StepKind,
)
from drengine.runbook.problems import Problems
from drengine.runbook.schema import (
    DeliveryDoc,
    ForeachDoc,
    GateDoc,
    InputDoc,
    RetryDoc,
    RunbookDoc,
    StepDoc,
    WorkDoc,
)
from drengine.text import truth_of

_INPUT_REFERENCE: Final = re.compile(r"\$\{\s*inputs\.(\w+)\s*\}")
KINDS: Final = (*(str(kind) for kind in StepKind), WORK)


def build_runbook(doc: RunbookDoc, problems: Problems) -> Runbook:
    """Return the runbook that `doc` describes. Each step must already have exactly one kind."""
    merged = doc.merged_from
    steps = tuple(_build_step(doc, index, problems) for index in range(len(doc.steps)))
    inputs = {
        name: _build_input(name, input_doc, steps, problems)
        for name, input_doc in doc.inputs.items()
    }
    discoveries = tuple(
        Discovery(
            name=name,
            source=discovery.source,
            with_=discovery.with_,
            when=discovery.when,
            position=problems.position(("discovery", name)),
        )
        for name, discovery in doc.discovery.items()
    )
    runbook = Runbook(
        name=doc.name,
        title=doc.title,
        description=doc.description,
        objectives=Objectives(doc.objectives.rto, doc.objectives.rpo),
        inputs=inputs,
        discovery=discoveries,
        steps=steps,
        sha256=sha256_hex(problems.tree.text.encode()),
        text=problems.tree.text,
        file=problems.tree.file,
        situation=doc.situation,
        recovers=doc.recovers,
        phases=doc.phases,
        owner=doc.owner,
    )
    if merged is None:
        return runbook
    return replace(
        runbook,
        extends=merged.runbook,
        added=tuple(merged.added),
        required=tuple(merged.required),
        roles=merged.roles,
        approvals=merged.approvals,
        defaults=merged.defaults,
    )


def kinds_of(doc: StepDoc) -> list[str]:
    """Return which of the keys action, gate, delivery, runbook and work a step has."""
    return [kind for kind in KINDS if getattr(doc, kind) is not None]


def _build_input(name: str, doc: InputDoc, steps: Sequence[Step], problems: Problems) -> InputSpec:
    # A secret that only optional commands get must not keep a recovery from being planned.
    receivers = [step for step in steps if name in step.secrets.values()]
    is_optional_secret = bool(receivers) and all(step.optional for step in receivers)
    return InputSpec(
        name=name,
        type=doc.type,
        description=doc.description,
        optional=doc.optional or is_optional_secret,
        default=doc.default,
        has_default="default" in doc.model_fields_set,
        choices=tuple(doc.choices),
        means=doc.means,
        position=problems.position(("inputs", name)),
    )


def _build_step(runbook: RunbookDoc, index: int, problems: Problems) -> Step:
    doc = runbook.steps[index]
    if doc.needs is not None:
        needs = tuple(doc.needs)
    elif index:
        needs = (runbook.steps[index - 1].id,)
    else:
        needs = ()
    if doc.work:
        kind = StepKind.ACTION
        parameters = _work_parameters(doc.work)
    else:
        kind = StepKind(kinds_of(doc)[0])
        parameters = doc.with_
    gate = _build_gate(doc.gate) if doc.gate else None
    delivery = _build_delivery(doc.delivery) if doc.delivery else None
    foreach = _build_foreach(doc.foreach) if doc.foreach else None
    expected_ms = None
    then_ms = 0
    expected_source = ""
    if doc.expected:
        expected_ms = doc.expected.duration
        then_ms = doc.expected.then or 0
        expected_source = doc.expected.source
    return Step(
        id=doc.id,
        kind=kind,
        title=doc.title,
        action=_action_name(doc),
        runbook=doc.runbook or "",
        gate=gate,
        delivery=delivery,
        foreach=foreach,
        with_=parameters,
        needs=needs,
        has_needs=doc.needs is not None,
        when=doc.when,
        group=doc.group,
        guards_before=tuple(doc.guards.before),
        guards_after=tuple(doc.guards.after),
        irreversible=doc.irreversible,
        clean_up=bool(doc.clean_up),
        clean_up_until=doc.clean_up if isinstance(doc.clean_up, str) else "",
        optional=doc.optional,
        rollback=doc.rollback,
        retry=_build_retry(doc.retry),
        timeout_ms=doc.timeout,
        expected_ms=expected_ms,
        then_ms=then_ms,
        expected_source=expected_source,
        position=problems.position(("steps", index)),
        phase=_find_phase(runbook, index),
        description=doc.description,
        owner=doc.owner,
        secrets=_secret_variables(runbook, doc),
    )


def _find_phase(runbook: RunbookDoc, index: int) -> str:
    """Return the phase of a step: the last one named at or above it, otherwise the first phase.

    The result is empty if the runbook has no phases.
    """
    if not runbook.phases:
        return ""
    for step in runbook.steps[index::-1]:
        if step.phase:
            return step.phase
    return next(iter(runbook.phases))


def _secret_variables(runbook: RunbookDoc, doc: StepDoc) -> dict[str, str]:
    """Map each environment variable of a command that is exactly one secret input to that input.

    Only the runbook's text decides this, so a value that looks like a reference is never read.
    """
    variables = doc.with_.get("environment")
    if doc.action != COMMAND or not isinstance(variables, dict):
        return {}
    secret_inputs = {name for name, spec in runbook.inputs.items() if spec.type is InputType.SECRET}
    matches = {name: _INPUT_REFERENCE.fullmatch(str(value)) for name, value in variables.items()}
    return {
        name: match[1] for name, match in matches.items() if match and match[1] in secret_inputs
    }


def _action_name(doc: StepDoc) -> str:
    """Return the action that the engine runs for a step; empty if it is not an action."""
    if doc.work:
        return WORK_ACTION
    if doc.action == COMMAND and truth_of(doc.with_.get("read_only")) is True:
        return READ_COMMAND
    if doc.action == COMMAND and "check" in doc.with_:
        return CHECKED_COMMAND
    return doc.action or ""


def _work_parameters(docs: Sequence[WorkDoc]) -> dict[str, Json]:
    return {WORK: [doc.model_dump(exclude_defaults=True) for doc in docs]}


def _build_gate(doc: GateDoc) -> Gate:
    return Gate(
        approvals=doc.approvals,
        roles=tuple(doc.roles),
        facts=tuple(doc.facts),
        rules=tuple(doc.rules),
        ask=doc.ask,
        break_glass=doc.break_glass,
    )


def _build_delivery(doc: DeliveryDoc) -> Delivery:
    return Delivery(kind=doc.kind, expects=doc.expects, ask=doc.ask)


def _build_foreach(doc: ForeachDoc) -> Foreach:
    return Foreach(
        items=doc.in_,
        variable=doc.as_,
        parallel=doc.parallel,
        stop_after_failures=doc.stop_after_failures,
        canary=doc.canary,
    )


def _build_retry(doc: RetryDoc) -> RetryPolicy:
    return RetryPolicy(
        attempts=doc.attempts, first_wait_ms=doc.first_wait, max_wait_ms=doc.max_wait
    )
