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
    found = {(one.run, one.step): one for one in (*_planned(plan, view), *_waiting(view))}
    return list(found.values())


def _awaits_first_gate(view: RunView) -> bool:
    """Whether two people have yet to confirm an unverified operator. Custodians come after that."""
    if (operator := view.root.unverified) is None:
        return False
    if any(confirms_operator(step, operator.keyid) for step in view.steps):
        return False
    # A runbook may have no gate before its ceremony, and must not wait for one.
    is_asking = any(step.status is StepStatus.AWAITING_APPROVAL for step in view.steps)
    return is_asking or not any(_waiting(view))


def _waiting(view: RunView) -> Iterator[Ceremony]:
    for (run, step), request in view.requests.items():
        if request.get("kind") != RESTORE_BLOB:
            continue
        steps = view.states[run].steps
        is_rejected = any(rejected_file(view, run, one) == step for one in steps.values())
        if is_rejected or view.asks(run, step):
            rejected = str(steps[step].outputs.get("sha256", "")) if is_rejected else ""
            expects: Any = request["expects"]
            values = (str(expects.get(name, "")) for name in ("target", "domain", "exchange"))
            yield Ceremony(run, step, *values)._replace(rejected=rejected)


def _planned(plan: Plan, view: RunView) -> Iterator[Ceremony]:
    deliveries = plan.summary.get("deliveries", ())
    fan_outs = plan.summary.get("foreach", {})
    for delivery in deliveries:
        *path, step = str(delivery["step"]).split("/")
        # A child run of a fan-out has no id before it starts, so it is announced when it waits.
        if delivery["kind"] != RESTORE_BLOB or any(
            delivery["step"].startswith(f"{parent}/") for parent in fan_outs
        ):
            continue
        if not _is_done(view, [*path, step]):
            part, run = plan.part(path), RunId("/".join((view.root_run, *path)))
            domain = domain_digest(part.inputs, part.discovery) if "sd_file" in part.inputs else ""
            yield Ceremony(run, step, _target(plan, tuple(path), step), domain)


def _is_done(view: RunView, path: list[str]) -> bool:
    """Whether a step, or a step that runs its runbook, has succeeded or was skipped."""
    states = (
        view.states.get(RunId("/".join((view.root_run, *path[:n])))) for n in range(len(path))
    )
    return any(
        state is not None and state.steps[step].status.is_done
        for state, step in zip(states, path, strict=True)
    )


def _target(plan: Plan, path: tuple[str, ...], step: str) -> str:
    from drengine.runbook.expressions import resolve  # noqa: PLC0415 - only for a ceremony

    part = plan.part(path)
    with suppress(*UNREADABLE):
        if delivery := runbook_in(plan, path).step(step).delivery:
            scope = {"inputs": part.inputs, "plan": part.discovery}
            return str(resolve(delivery.expects["target"], scope))
    return ""
