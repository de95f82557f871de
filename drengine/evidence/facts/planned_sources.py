"""Find the security domain and the backup that a run has used, by its plan."""

from collections.abc import Mapping
from typing import Any, Final

from drengine.common.errors import DrError
from drengine.common.json_values import count, mapping, text, texts
from drengine.common.times import instant_ms
from drengine.engine.state.run import RunState
from drengine.estate.recovery.purpose import RESTORES, TAKES_BACKUP
from drengine.evidence.facts.types import BackupFacts, Quorum
from drengine.runbook.expressions.evaluate import evaluate
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import Step

_DOMAIN_FIELDS: Final = frozenset({"custodians", "required", "sha256"})


def find_domain(part: PlanPart) -> Mapping[str, object]:
    """Return the security domain that a part of the plan has read; empty if it has read none."""
    discovered = map(mapping, part.discovery.values())
    # Only the description of a security domain has all of these fields.
    return next((doc for doc in discovered if doc.keys() >= _DOMAIN_FIELDS), {})


def find_quorum(part: PlanPart) -> Quorum | None:
    """Return the quorum of the security domain that a part of the plan has read."""
    domain = find_domain(part)
    return Quorum(count(domain["required"]), len(texts(domain["custodians"]))) if domain else None


def find_backup(step: Step, state: RunState, part: PlanPart) -> BackupFacts | None:
    """Return the backup that a step has taken, or the one that it restores."""
    if step.action in TAKES_BACKUP:
        folder = text(state.steps[step.id].outputs.get("folder"))
        return BackupFacts(folder) if folder else None
    if step.action not in RESTORES:
        return None
    steps = {name: {"outputs": dict(outputs)} for name, outputs in state.outputs().items()}
    scope: dict[str, Any] = {
        "inputs": dict(part.inputs),
        "plan": dict(part.discovery),
        "steps": steps,
    }
    try:
        folder = text(evaluate(text(step.with_.get("folder")), scope))
    except DrError:  # the step that names it hasn't run
        return None
    planned = mapping(part.discovery.get("backup"))
    taken_ms = instant_ms(planned.get("taken_at")) if planned.get("folder") == folder else None
    return BackupFacts(folder, taken_ms) if folder else None
