"""Find the ceremonies that a run still needs, so that custodians can gather from its start."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from drengine.app.status.next_commands import rejected_file
from drengine.app.status.planned import UNREADABLE, runbook_in
from drengine.app.status.view import RunView
from drengine.engine.core.scope import confirms_operator
from drengine.model.ids import RunId
from drengine.model.known_inputs import domain_digest
from drengine.model.plan import Plan
from drengine.model.run import StepStatus
from drengine.model.runbook import RunClass

RESTORE_BLOB: Final = "restore_blob"


class Ceremony(NamedTuple):
    """A step that needs a restore blob, now or later.

    Attributes:
        target: the name of the HSM; empty until it is known.
        domain: the SHA-256 of the security domain; empty until it is known.
        exchange: the `x5t#S256` of the exchange certificate; empty until the step waits.
        rejected: the SHA-256 of the delivered blob, if the gate after it was rejected.
    """

    run: RunId
    step: str
    target: str
    domain: str
    exchange: str = ""
    rejected: str = ""


def ceremonies_of(plan: Plan, view: RunView) -> list[Ceremony]:
    """Return the ceremonies that a run waits for, and those that its plan says will follow."""
    if not view.states or view.root.status.is_over or view.rolls_back:
        return []
    if plan.run_class is RunClass.TABLETOP:
        return []
    if _awaits_first_gate(view):
        return []
    # A ceremony that was requested replaces the planned ceremony of the same step.
    ceremonies = (*_planned_ceremonies(plan, view), *_requested_ceremonies(view))
    by_step = {(ceremony.run, ceremony.step): ceremony for ceremony in ceremonies}
    return list(by_step.values())


def _awaits_first_gate(view: RunView) -> bool:
    """Whether two people have yet to confirm an unverified operator. Custodians come after that."""
    operator = view.root.unverified
    if operator is None:
        return False
    if any(confirms_operator(step, operator.keyid) for step in view.steps):
        return False
    # A runbook may have no gate before its ceremony, and must not wait for one.
    is_asking = any(step.status is StepStatus.AWAITING_APPROVAL for step in view.steps)
    return is_asking or not any(_requested_ceremonies(view))


def _requested_ceremonies(view: RunView) -> Iterator[Ceremony]:
    """Yield the ceremonies whose step waits for a restore blob, or whose blob was rejected."""
    for (run, step), request in view.requests.items():
        if request.get("kind") != RESTORE_BLOB:
            continue
        steps = view.states[run].steps
        is_rejected = any(rejected_file(view, run, gate) == step for gate in steps.values())
        if is_rejected or view.asks(run, step):
            rejected = str(steps[step].outputs.get("sha256", "")) if is_rejected else ""
            expects: Any = request["expects"]
            expected = (str(expects.get(name, "")) for name in ("target", "domain", "exchange"))
            yield Ceremony(run, step, *expected)._replace(rejected=rejected)


def _planned_ceremonies(plan: Plan, view: RunView) -> Iterator[Ceremony]:
    """Yield the ceremonies of the plan that are not done, except those inside a fan-out."""
    deliveries = plan.summary.get("deliveries", ())
    fan_outs = plan.summary.get("foreach", {})
    for delivery in deliveries:
        *path, step = str(delivery["step"]).split("/")
        if delivery["kind"] != RESTORE_BLOB:
            continue
        # A child run of a fan-out has no id before it starts, so it is announced when it waits.
        if any(delivery["step"].startswith(f"{parent}/") for parent in fan_outs):
            continue
        if _is_done(view, [*path, step]):
            continue
        part = plan.part(path)
        run = RunId("/".join((view.root_run, *path)))
        domain = domain_digest(part.inputs, part.discovery) if "sd_file" in part.inputs else ""
        yield Ceremony(run, step, _target_hsm_name(plan, tuple(path), step), domain)


def _is_done(view: RunView, path: list[str]) -> bool:
    """Whether the step at a path, or one of its parent steps, has succeeded or was skipped."""
    for depth, step in enumerate(path):
        state = view.states.get(RunId("/".join((view.root_run, *path[:depth]))))
        if state is not None and state.steps[step].status.is_done:
            return True
    return False


def _target_hsm_name(plan: Plan, path: tuple[str, ...], step: str) -> str:
    """Return the HSM for which a step expects a restore blob; empty if the plan doesn't say."""
    from drengine.runbook.expressions import resolve  # noqa: PLC0415 - only for a ceremony

    part = plan.part(path)
    with suppress(*UNREADABLE):
        if delivery := runbook_in(plan, path).step(step).delivery:
            scope = {"inputs": part.inputs, "plan": part.discovery}
            return str(resolve(delivery.expects["target"], scope))
    return ""
