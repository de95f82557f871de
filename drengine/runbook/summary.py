"""Summarize a plan for the person who must approve it.

Times are planned times along the longest chain of steps. If a condition is not known yet, the
longer path is used.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, cast

from drengine.errors import InputError
from drengine.model.canonical import Json
from drengine.model.catalogue import COMMANDS, Catalogue, Repeat
from drengine.model.plan_summary import (
    CommandLine,
    CommandVariable,
    GateEffect,
    PlannedCommand,
    PlannedDelivery,
    PlannedFanOut,
    PlannedGate,
    PlannedPoint,
    PlanSummary,
    ProductionChanges,
    StepEffects,
)
from drengine.model.runbook import Foreach, RunClass, Step, StepKind, leading
from drengine.runbook.critical_path import Leg, critical_path, key_path, length_ms, rounds
from drengine.runbook.draft_plan import Branch
from drengine.runbook.durations import format_duration
from drengine.runbook.gate_context import EFFECTS
from drengine.runbook.graph import in_order, upstream
from drengine.runbook.irreversible import missing_gate
from drengine.runbook.production import PRODUCTION, production_change


@dataclass(frozen=True, slots=True)
class _Entry:
    """A step of the plan in its place.

    Attributes:
        path: ids from the root runbook down, joined by `/`.
        times: how many children run it.
        conditions: what must be true for it to run, as far as only the run knows.
        gates: the gates that it waits for, directly or not, the nearest last.
        parent: the step that runs its runbook.
    """

    path: str
    prefix: str
    branch: Branch
    step: Step
    times: int
    conditions: tuple[str, ...]
    gates: tuple[_Entry, ...]
    parent: _Entry | None


def summarize(
    root: Branch, catalogue: Catalogue, *, run_class: RunClass, is_lab: bool
) -> PlanSummary:
    """Return the summary of a plan.

    Raises:
        InputError: when an `irreversible` is neither true nor false.
    """
    entries = list(_entries(root, None))
    running = [entry for entry in entries if entry.times]
    legs = critical_path(root, catalogue)
    total_ms = length_ms(legs)
    objectives = root.runbook.objectives
    commands = [_command(entry) for entry in running if entry.step.action in COMMANDS]
    changes = _production_changes(running, catalogue) if run_class is RunClass.DRILL else {}
    summary: PlanSummary = {
        "title": root.runbook.title,
        "objectives": {"rto_ms": objectives.rto_ms, "rpo_ms": objectives.rpo_ms},
        "steps": sum(entry.times for entry in entries),
        "skipped": [f"{prefix}{step}" for prefix, step in _skipped(root, "")],
        "points_of_no_return": list(_points(running, changes)),
        "gates": [_gate(entry) for entry in running if entry.step.gate],
        EFFECTS: {
            gate.path: [*_effects(gate, running, catalogue)] for gate in running if gate.step.gate
        },
        "deliveries": [
            _delivery(entry) for entry in entries if entry.step.delivery and entry.times
        ],
        "foreach": {
            entry.path: _fan_out(entry.branch, entry.step, entry.step.foreach, catalogue)
            for entry in entries
            if entry.step.foreach
        },
        "expected_ms": total_ms,
        "critical_path": [leg.to_json() for leg in legs],
        "key_path": [leg.to_json() for leg in key_path(root, catalogue)],
        "runbooks": dict(sorted(_digests(root))),
        "warnings": [
            *_class_warnings(run_class, is_lab=is_lab),
            *_gate_warnings(running),
            *_early_warnings(running, catalogue, run_class),
            *_time_warnings(root, entries, legs),
        ],
    }
    if changes:
        summary[PRODUCTION] = _production(running, [*changes], catalogue)
    if commands:
        summary["commands"] = commands
    return summary


def _entries(branch: Branch, parent: _Entry | None) -> Iterator[_Entry]:
    """Yield the steps of a branch in the order of its file, each followed by those of its child."""
    prefix, times = (f"{parent.path}/", parent.times) if parent else ("", 1)
    conditions, outer_gates = (parent.conditions, parent.gates) if parent else ((), ())
    fan_out = parent.step.foreach if parent else None
    if fan_out and fan_out.found_by:
        # What only the run finds counts as one item, so that the plan shows what may be done to it.
        finder, output = fan_out.found_by
        conditions += (f"${{len(steps.{finder}.outputs.{output}) > 0}}",)
    elif parent and fan_out:
        times *= len(parent.branch.items[parent.step.id])
    above = upstream(branch.runbook)
    found: dict[str, _Entry] = {}
    for step in in_order(branch.runbook):
        if step.id not in branch.skipped:
            late = (step.when,) if step.when is not None and branch.is_late(step.when) else ()
            gates = (one for name, one in found.items() if one.step.gate and name in above[step.id])
            path, before = f"{prefix}{step.id}", (*outer_gates, *gates)
            found[step.id] = _Entry(
                path, prefix, branch, step, times, conditions + late, before, parent
            )
    for entry in (found[step.id] for step in branch.runbook.steps if step.id in found):
        yield entry
        if child := branch.children.get(entry.step.id):
            yield from _entries(child, entry)


def _production_changes(entries: list[_Entry], catalogue: Catalogue) -> dict[str, _Entry]:
    """Return what the steps change in production, each change with the first step that makes it."""
    found: dict[str, _Entry] = {}
    for entry in entries:
        if change := production_change(entry.step, catalogue):
            found.setdefault(change, entry)
    return found


def _production(
    entries: list[_Entry], changes: list[str], catalogue: Catalogue
) -> ProductionChanges:
    """Return a drill's changes to production, and the gates that must name them."""
    gates = {entry.path: entry for entry in entries if _is_first_gate(entry)}
    by_gate: dict[str, list[str]] = {}
    for gate in gates:
        approved = [entry for entry in entries if _is_named_at(gate, entry, gates)]
        if (own := _production_changes(approved, catalogue)).keys() != set(changes):
            by_gate[gate] = [*own]
    production: ProductionChanges = {"changes": [*changes], "gates": [*gates]}
    if by_gate:
        production["by_gate"] = by_gate
    return production


def _is_named_at(gate: str, entry: _Entry, first_gates: dict[str, _Entry]) -> bool:
    """Whether a first gate names a step's change: yes, unless an independent gate approves it."""
    before = _gates_before(entry, seen_from=first_gates[gate])
    nearest = [one for one in before if one.path in first_gates][-1:]
    return all(gate in (each.path for each in (one, *one.gates)) for one in nearest)


def _is_first_gate(entry: _Entry) -> bool:
    """Whether it is a gate, and the run may skip every gate before it."""
    own = set(entry.conditions)
    return bool(entry.step.gate) and all(
        set(gate.conditions) - own for gate in _gates_before(entry, seen_from=entry)
    )


def _gates_before(entry: _Entry, *, seen_from: _Entry) -> list[_Entry]:
    """Return a step's gates. An added gate never takes anything out of a shipped gate's request."""
    return [one for one in entry.gates if _is_added(seen_from) or not _is_added(one)]


def _is_added(entry: _Entry) -> bool:
    is_own = entry.step.id in entry.branch.runbook.added
    return is_own or (entry.parent is not None and _is_added(entry.parent))


def _points(entries: list[_Entry], changes: dict[str, _Entry]) -> Iterator[PlannedPoint]:
    """Yield the points of no return: irreversible steps, and changes to production."""
    in_production = {entry.path: change for change, entry in changes.items()}
    for entry in entries:
        point = _point(entry)
        if change := in_production.get(entry.path):
            gate = entry.gates[-1].path if entry.gates else None
            yield {**(point or _described(entry, gate, entry.conditions)), PRODUCTION: change}
        elif point:
            yield point


def _skipped(branch: Branch, prefix: str) -> Iterator[tuple[str, str]]:
    for step in branch.runbook.steps:
        if step.id in branch.skipped:
            yield prefix, step.id
        if child := branch.children.get(step.id):
            yield from _skipped(child, f"{prefix}{step.id}/")


def _point(entry: _Entry) -> PlannedPoint | None:
    step, branch, conditions = entry.step, entry.branch, entry.conditions
    if step.irreversible is None:
        return None
    if step.is_unmarked:
        late = () if branch.known_truth(step.irreversible) else (step.irreversible,)
        return _described(entry, _direct_gate(entry), (*conditions, *late))
    if branch.is_late(step.irreversible):
        conditions = (*conditions, step.irreversible)
    elif not branch.truth(step.irreversible, f"`irreversible` of step '{step.id}'"):
        return None
    gates = [need for need in step.needs if branch.runbook.step(need).kind is StepKind.GATE]
    return _described(entry, f"{entry.prefix}{gates[0]}" if gates else None, conditions)


def _direct_gate(entry: _Entry) -> str | None:
    """Return a gate that the step directly needs, or else the step that runs its runbook."""
    for need in entry.step.needs:
        if entry.branch.runbook.step(need).gate and need not in entry.branch.skipped:
            return f"{entry.prefix}{need}"
    return _direct_gate(entry.parent) if entry.parent else None


def _gate_warnings(entries: list[_Entry]) -> Iterator[str]:
    for entry in entries:
        if entry.step.is_unmarked and _direct_gate(entry) is None:
            yield missing_gate(entry.path, entry.branch.irreversible[entry.step.id])


def _described(entry: _Entry, gate: str | None, conditions: tuple[str, ...]) -> PlannedPoint:
    return {
        "step": entry.path,
        "title": entry.step.title,
        "gate": gate,
        "when": " and ".join(conditions) or None,
        "times": entry.times,
    }


def _gate(entry: _Entry) -> PlannedGate:
    gate = entry.step.gate
    assert gate is not None  # noqa: S101 - asked for by the caller
    return {
        "step": entry.path,
        "title": entry.step.title,
        "approvals": gate.approvals,
        "roles": list(gate.roles),
        "facts": list(gate.facts),
        "rules": list(gate.rules),
        "ask": _ask(entry, gate.ask),
        "when": " and ".join(entry.conditions) or None,
        "times": entry.times,
    }


def _effects(gate: _Entry, entries: list[_Entry], catalogue: Catalogue) -> Iterator[GateEffect]:
    """Yield the steps that a gate's approver must be told about."""
    for entry in entries:
        step = entry.step
        if step.clean_up or not _is_last_gate(gate, entry):
            continue
        command = _command_line(entry) if step.action in COMMANDS else {}
        found: StepEffects = {}
        spec = catalogue.actions.get(step.action)
        if spec and any(one.name == "admins" for one in spec.parameters):
            admins, branch = step.with_.get("admins"), entry.branch
            admins = admins if branch.is_late(admins) else branch.value(admins, entry.path)
            found["admins"] = cast("list[str] | str | None", admins)
        if ".grant" in step.action or (spec and spec.changes_roles):
            found["grants"] = True
        if _point(entry):
            found["irreversible"] = True
        if command or found:
            yield {"action": step.action, "title": step.title or step.id, **command, **found}


def _is_last_gate(gate: _Entry, entry: _Entry) -> bool:
    """Whether no other gate is sure to ask before a step. First gates name the ungated steps."""
    if not (gates := _gates_before(entry, seen_from=gate)):
        return _is_first_gate(gate)
    certain = (one for one in gates if set(one.conditions) <= set(entry.conditions))
    earlier = {each.path for one in certain for each in one.gates}
    return gate.path in {one.path for one in gates} - earlier


def _command(entry: _Entry) -> PlannedCommand:
    return {"step": entry.path, **_command_line(entry)}


def _command_line(entry: _Entry) -> CommandLine:
    """Show a command and its check as far as they are known."""
    found: CommandLine = {}
    for name in ("run", "check"):
        arguments = entry.step.with_.get(name)
        if isinstance(arguments, (list, tuple)):
            found[name] = [
                each if entry.branch.is_late(each) else entry.branch.value(each, entry.path)
                for each in arguments
            ]
    variables = entry.step.with_.get("environment")
    if variables and isinstance(variables, Mapping):
        found["environment"] = [_variable(entry, *each) for each in variables.items()]
    return found


def _variable(entry: _Entry, name: str, value: Json) -> CommandVariable:
    """Show a variable of a command: its value, or the reference to its secret."""
    is_secret = name in entry.step.secrets
    if not entry.branch.is_late(value):
        with suppress(InputError):  # the step reports that, if it runs
            value = entry.branch.value(value, entry.path)
    elif is_secret:
        raise InputError(
            f"the secret for {name} of step '{entry.path}' must be chosen when the plan is made",
            hint="Pass a secret input of the parent runbook, not an output or a loop variable.",
        )
    if is_secret:  # the value of a secret input is a reference, or None
        return {"name": name, "secret": cast("str | None", value)}
    return {"name": name, "value": value}


def _delivery(entry: _Entry) -> PlannedDelivery:
    delivery = entry.step.delivery
    assert delivery is not None  # noqa: S101 - asked for by the caller
    return {
        "step": entry.path,
        "title": entry.step.title,
        "kind": delivery.kind,
        "ask": _ask(entry, delivery.ask),
        "when": " and ".join(entry.conditions) or None,
        "times": entry.times,
    }


def _ask(entry: _Entry, ask: str) -> Json:
    """Show the question as far as it is known; what only the run knows stays an expression."""
    if entry.branch.is_late(ask):
        return ask
    return entry.branch.value(ask, f"`ask` of step '{entry.step.id}'")


def _fan_out(branch: Branch, step: Step, foreach: Foreach, catalogue: Catalogue) -> PlannedFanOut:
    child = branch.children.get(step.id)
    if step.expected_ms is not None:  # the runbook's author knows better
        one_ms = step.expected_ms + step.then_ms
    else:
        one_ms = length_ms(critical_path(child, catalogue)) if child else 0
    items = branch.items[step.id]
    parallel = branch.count(foreach.parallel, f"`foreach.parallel` of step '{step.id}'")
    more = min(_MORE * parallel, len(items))
    fan_out: PlannedFanOut = {
        "expected_ms": one_ms * rounds(items, foreach.canary, parallel),
        "runbook": step.runbook,
        "items": [item["name"] for item in items],
        "first": [*leading(items)],
        "parallel": parallel,
        "faster": {"parallel": more, "expected_ms": one_ms * rounds(items, foreach.canary, more)}
        if more > parallel
        else None,
        "canary": foreach.canary,
        "stop_after_failures": branch.count(
            foreach.stop_after_failures, f"`foreach.stop_after_failures` of step '{step.id}'"
        ),
    }
    if foreach.found_by:
        fan_out["found_by"] = {"step": foreach.found_by.step, "output": foreach.found_by.output}
    return fan_out


def _digests(branch: Branch) -> Iterator[tuple[str, str]]:
    yield branch.runbook.name, branch.runbook.sha256
    for child in branch.children.values():
        yield from _digests(child)


FOR_PEOPLE: Final = "of waiting for people"
NO_CHILD_RUN: Final = "it starts no child run"
SIMULATED: Final = "this incident is simulated in the lab; nothing changes in Azure"

_MORE: Final = 4
"""So many times as many children at once are shown as the faster way."""


def _class_warnings(run_class: RunClass, *, is_lab: bool) -> Iterator[str]:
    if is_lab and run_class is RunClass.INCIDENT:
        yield SIMULATED


def _early_warnings(
    entries: list[_Entry], catalogue: Catalogue, run_class: RunClass
) -> Iterator[str]:
    """Yield what is changed while people still decide, where a runbook asks them at all."""
    if run_class is RunClass.TABLETOP:
        return
    for entry in entries:
        step, asks = entry.step, any(one.gate for one in entry.branch.runbook.steps)
        spec = catalogue.actions.get(step.action)
        changes = spec is not None and spec.repeat is not Repeat.READ
        if asks and changes and not step.clean_up_until and not _follows_gate(entry):
            yield f"this step starts before anyone has approved: {step.title}"


def _follows_gate(entry: _Entry) -> bool:
    """Whether a step or its parent comes after a gate, even one that this plan skips."""
    runbook = entry.branch.runbook
    if entry.gates or any(runbook.step(one).gate for one in upstream(runbook)[entry.step.id]):
        return True
    return entry.parent is not None and _follows_gate(entry.parent)


def _time_warnings(root: Branch, entries: list[_Entry], legs: list[Leg]) -> Iterator[str]:
    for entry in entries:
        step = entry.step
        if entry.parent is not None:
            continue  # the user has chosen the runbook, not its children
        if step.foreach and not step.foreach.found_by and not entry.branch.items[step.id]:
            yield f"step '{entry.path}' has no items; {NO_CHILD_RUN}"
    unknown = [
        entry.path
        for entry in entries
        if entry.step.kind in (StepKind.GATE, StepKind.DELIVERY) and entry.step.expected_ms is None
    ]
    if unknown:
        yield f"how long people take is not counted for: {', '.join(unknown)}"
    if people_ms := length_ms([leg for leg in legs if leg.who]):
        yield f"the expected time includes {format_duration(people_ms)} {FOR_PEOPLE}"
    total_ms, rto_ms = length_ms(legs), root.runbook.objectives.rto_ms
    if rto_ms is not None and total_ms > rto_ms:
        yield (
            f"the expected duration {format_duration(total_ms)} is longer than the objective "
            f"{format_duration(rto_ms)}"
        )
