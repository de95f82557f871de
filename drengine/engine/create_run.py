"""Create a run by writing its first record, and reserve its targets."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import cast

from drengine.actions.action import Action
from drengine.engine.chain import draft
from drengine.engine.environment import RunSetup
from drengine.model.canonical import JsonObject, digest
from drengine.model.first_record import FirstRecord, ToolFacts
from drengine.model.ids import RunId
from drengine.model.kit_version import KIT_VERSION
from drengine.model.known import KIT
from drengine.model.plan import Plan, PlanPart
from drengine.model.records import RecordType
from drengine.model.runbook import Objectives, Runbook, RunClass
from drengine.model.unverified import UNVERIFIED, UnverifiedOperator


def targets_of(
    plan: Plan, load: Callable[[PlanPart], Runbook], actions: Mapping[str, Action]
) -> list[str]:
    """Return what a run reserves: its target HSMs, those that it creates, and its fan-outs' items.

    A tabletop reserves nothing: it changes nothing, and must not block a recovery.
    """
    if plan.run_class is RunClass.TABLETOP:
        return []
    targets = set(_targets_of(plan.root, load, actions))
    if plan.root.inputs.get("only_instances"):
        # It switches instances that a recovery missed, while that recovery still holds the HSM.
        targets = {one for one in targets if not one.startswith("hsm:")}
    return sorted(targets)


def _targets_of(
    part: PlanPart, load: Callable[[PlanPart], Runbook], actions: Mapping[str, Action]
) -> Iterator[str]:
    specs = (actions[step.action].spec for step in load(part).steps if step.action)
    for name in ("target_hsm", *(created for spec in specs for created in spec.creates)):
        if isinstance(hsm := part.inputs.get(name), str):
            yield f"hsm:{hsm.lower()}"
    for found in part.discovery.values():
        if isinstance(found, (list, tuple)):
            ids = [item.get("id") for item in found if isinstance(item, dict)]
            yield from (str(item).lower() for item in ids if item)
        elif isinstance(found, dict) and isinstance(group := found.get("group"), dict):
            yield str(group.get("id", "")).lower()
    for child in part.children.values():
        yield from _targets_of(child, load, actions)


def create_run(
    env: RunSetup,
    run: RunId,
    runbook: Runbook,
    *,
    part: PlanPart,
    inputs: JsonObject,
    initiator: str,
    tool: ToolFacts,
    path: Sequence[str] = (),
    item: JsonObject | None = None,
    parent: RunId | None = None,
    targets: Sequence[str] = (),
    unverified: UnverifiedOperator | None = None,
) -> None:
    """Write record 0 of a run or child run; do nothing if the run exists.

    Parameters:
        targets: reserved in the same commit, so a crash can't leave a reservation without its run.
        unverified: who starts the run, if it has a kit and no operator's key was opened.

    Raises:
        Locked: a run of that id exists with another record 0, or another run holds a target.
    """
    if env.store.exists(run):
        return
    objectives = runbook.objectives
    if parent is None and KIT in env.plan.summary:  # those of the kit replace the runbook's
        objectives = Objectives(**env.plan.summary["objectives"])
    # The gates judge the backup by this input, so the evidence must, too.
    rpo_ms = inputs.get(runbook.name_of("rpo_ms")) if parent is None else None
    rpo_ms = rpo_ms if isinstance(rpo_ms, int) else objectives.rpo_ms
    body: FirstRecord = {
        "class": str(env.plan.run_class),
        "title": runbook.title,
        "plan": env.plan.digest,
        "runbook": {"name": runbook.name, "sha256": part.runbook_sha256},
        "inputs": dict(inputs),
        "inputs_digest": digest(inputs),
        "objectives": {"rto_ms": objectives.rto_ms, "rpo_ms": rpo_ms},
        "steps": [step.id for step in runbook.steps],
        "actions": {step.id: step.action for step in runbook.steps if step.action},
        "path": list(path),
        "item": item,
        "parent": parent,
        "cloud": env.plan.cloud.to_json(),
        "initiator": initiator,
        "tool": cast("ToolFacts", dict(tool)),
    }
    if steps := {step.id: step.action for step in runbook.steps if step.clean_up}:
        body["clean_up"] = steps
    if until := next((step.clean_up_until for step in runbook.steps if step.clean_up_until), ""):
        body["clean_up_until"] = until
    if parent is None and "origin" in env.plan.summary:
        body["origin"] = env.plan.summary["origin"]
    if parent is None and "child_actions" in env.plan.summary:
        body["child_actions"] = env.plan.summary["child_actions"]
    if env.approvers:
        body["approvers"] = env.approvers
    if env.kit_version:
        body[KIT_VERSION] = env.kit_version.copy()
    if unverified:
        body[UNVERIFIED] = unverified.to_json()
    record = draft(env.clock, RecordType.RUN_CREATED, body, actor=initiator)
    env.store.create(run, runbook.title, str(env.plan.run_class), record, targets)
