"""The graphs of the shipped runbooks, and generated ones, with stand-ins for their actions.

A graph keeps a runbook's needs, gates, deliveries, children, clean-up, points of no return and
kinds of requests. The seed decides its conditions, and how many children a fan-out has.
"""

import re
from dataclasses import dataclass, field, replace
from functools import cache
from random import Random

from drengine.actions.registry import CATALOGUE
from drengine.common.installation import runbook_folder
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.catalogue import COMMAND, READ_COMMAND, ActionSpec, Repeat, RequestKind
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import (
    Delivery,
    Foreach,
    Gate,
    Objectives,
    RetryPolicy,
    Runbook,
    Step,
    StepKind,
)

SHIPPED = sorted(path.stem for path in runbook_folder().glob("*.yaml"))
FACT = "fact"

_TRUE, _FALSE = "${true}", "${false}"
_YEAR_MS = 365 * 86_400_000
_RETRY = RetryPolicy(attempts=2, first_wait_ms=1000)


def _stand_in_name(repeat: Repeat, kind: RequestKind = RequestKind.ORDINARY) -> str:
    return f"{kind}.{repeat}"


def _spec(name: str, repeat: Repeat, kind: RequestKind = RequestKind.ORDINARY) -> ActionSpec:
    waits = {"quiet_ms": 2000, "look_gap_ms": 1000, "poll_ms": 1000, "timeout_ms": _YEAR_MS}
    return ActionSpec(name, name, repeat=repeat, request_kind=kind, **waits)


SPECS = {
    spec.name: spec
    for spec in (
        *(_spec(_stand_in_name(how, kind), how, kind) for how in Repeat for kind in RequestKind),
        _spec(COMMAND, Repeat.NEVER),
        _spec(READ_COMMAND, Repeat.READ),
    )
}


@dataclass(frozen=True)
class Condition:
    """A step's `when`. With a `source`, it is true if that step has reported "yes"."""

    is_true: bool = True
    source: str = ""

    @property
    def text(self) -> str:
        if self.source:
            return f"${{coalesce(steps.{self.source}.outputs.answer, '') == 'yes'}}"
        return _TRUE if self.is_true else _FALSE


@dataclass
class Graph:
    """A runbook with its child runbooks; `name` is unique within a plan."""

    name: str
    steps: dict[str, Step] = field(default_factory=dict)
    conditions: dict[str, Condition] = field(default_factory=dict)
    children: dict[str, Graph] = field(default_factory=dict)
    items: dict[str, list[dict[str, str]]] = field(default_factory=dict)

    def add(self, step: Step, condition: Condition | None = None) -> None:
        if condition is not None:
            self.conditions[step.id] = condition
        self.steps[step.id] = replace(step, when=condition and condition.text, retry=_RETRY)

    def fan_out(self, random: Random, canary: int) -> Foreach:
        """Choose the items of a fan-out, and return its `foreach`."""
        key = f"items{len(self.items)}"
        self.items[key] = [{"name": name} for name in "abc"[: random.choice((1, 1, 2, 2, 3))]]
        return Foreach(f"${{plan.{key}}}", "member", parallel=random.randint(1, 2), canary=canary)

    def at(self, path: list[str]) -> Graph:
        return self.children[path[0]].at(path[1:]) if path else self

    def part(self) -> PlanPart:
        children = {step_id: child.part() for step_id, child in self.children.items()}
        return PlanPart(self.name, "", "0", {}, self.items, children=children)

    def runbooks(self) -> dict[str, Runbook]:
        """Return the runbooks of this graph and of all below it, by name."""
        steps = tuple(self.steps.values())
        runbooks = {self.name: Runbook(self.name, "", "", Objectives(), {}, (), steps, "0", "")}
        for child in self.children.values():
            runbooks |= child.runbooks()
        return runbooks

    def gate_paths(self) -> list[str]:
        paths = [step.id for step in self.steps.values() if step.gate]
        for step_id, child in self.children.items():
            paths += [f"{step_id}/{path}" for path in child.gate_paths()]
        return paths

    def is_output_needed(self, step_id: str) -> bool:
        return any(step.with_ == _reading(step_id) for step in self.steps.values())

    def describe(self) -> list[str]:
        lines = [f"{self.name}:"]
        for step in self.steps.values():
            marks = (step.when, step.irreversible and "irreversible", step.clean_up and "clean-up")
            what = step.action or step.kind
            lines.append(f"  {step.id} {what} {list(step.needs)} {' '.join(filter(None, marks))}")
        return lines + [line for child in self.children.values() for line in child.describe()]


def _reading(step_id: str) -> dict[str, str]:
    return {"value": f"${{steps.{step_id}.outputs.value}}"}


@cache
def _load(name: str) -> Runbook:
    return load_runbook((runbook_folder() / f"{name}.yaml").read_text(), name, CATALOGUE)


def shipped_graph(runbook_name: str, random: Random, name: str = "root") -> Graph:
    """Return the graph of a shipped runbook. Equal conditions get the same value."""
    graph = Graph(name)
    truths = {_TRUE: True, _FALSE: False}

    def is_true(text: str) -> bool:
        return truths.setdefault(text, random.random() < 0.6)

    for shipped in _load(runbook_name).steps:
        step = Step(
            shipped.id,
            shipped.kind,
            needs=shipped.needs,
            clean_up=shipped.clean_up,
            clean_up_until=shipped.clean_up_until,
            optional=shipped.optional,
        )
        is_irreversible = shipped.irreversible is not None and is_true(shipped.irreversible)
        if shipped.gate:
            step = replace(step, gate=Gate(shipped.gate.approvals, facts=(FACT,)))
        elif shipped.delivery:
            step = replace(step, delivery=Delivery("file", {}))
        elif shipped.runbook:
            graph.children[step.id] = shipped_graph(shipped.runbook, random, f"{name}/{step.id}")
            if shipped.foreach:
                step = replace(step, foreach=graph.fan_out(random, shipped.foreach.canary))
        else:
            spec = CATALOGUE.actions[shipped.action]
            step = replace(step, action=_stand_in_name(spec.repeat, spec.request_kind))
            if spec.irreversible:  # the planner marks such a step, unless its inputs rule that out
                is_conditional = spec.irreversible.when or spec.irreversible.unless_disposable
                is_irreversible |= not is_conditional or is_true(shipped.action)
        if is_irreversible:
            step = replace(step, irreversible=_TRUE)

        condition = None
        if shipped.when is not None:
            sources = re.findall(r"steps\.([\w-]+)\.outputs", shipped.when)
            condition = Condition(is_true(shipped.when), sources[0] if sources else "")
        graph.add(step, condition)
    return graph


_ACTIONS = (
    *[_stand_in_name(Repeat.BY_NAME)] * 3,
    *[_stand_in_name(Repeat.FINDABLE, RequestKind.SWITCH)] * 3,
    *[_stand_in_name(Repeat.HARMLESS, RequestKind.PROTECTIVE)] * 2,
    *(_stand_in_name(Repeat.NEVER), _stand_in_name(Repeat.READ), COMMAND, READ_COMMAND),
)


def generated_graph(random: Random, name: str = "root") -> Graph:
    """Return a small graph with gates, conditions and children up to two levels deep."""
    graph = Graph(name)
    depth = name.count("/")
    for number in range(random.randint(1, 3) if depth else random.randint(3, 7)):
        earlier = list(graph.steps.values())
        need_count = min(len(earlier), random.choice((0, 1, 1, 1, 1, 1, 2, 2)))
        needs = random.sample(earlier[-3:], need_count)
        step = Step(f"s{number}", StepKind.ACTION, needs=tuple(need.id for need in needs))
        is_first = not depth and not number
        if random.random() < (0.8 if is_first else 0.17):
            gate = Gate(random.choice((1, 1, 2)), facts=(FACT,))
            step = replace(step, kind=StepKind.GATE, gate=gate)
        elif depth < 2 and random.random() < 0.28:
            graph.children[step.id] = generated_graph(random, f"{name}/{step.id}")
            foreach = graph.fan_out(random, random.choice((0, 0, 1)))
            step = replace(step, kind=StepKind.RUNBOOK, foreach=random.choice((foreach, None)))
        else:
            step = _generated_action(graph, step, needs, random)

        condition = None
        if not is_first and random.random() < (0.45 if step.gate else 0.15):
            sources = [need.id for need in needs if need.action]
            condition = Condition(random.random() < 0.5, random.choice(("", *sources, *sources)))
        graph.add(step, condition)

    if not depth and random.random() < 0.1:
        needs = tuple(step.id for step in graph.steps.values())
        graph.add(Step("last", StepKind.ACTION, action=_stand_in_name(Repeat.READ), needs=needs))
        action = _stand_in_name(Repeat.BY_NAME)
        graph.add(Step("clean", StepKind.ACTION, action=action, needs=("last",), clean_up=True))
    return graph


def _generated_action(graph: Graph, step: Step, needs: list[Step], random: Random) -> Step:
    step = replace(step, action=random.choice(_ACTIONS))
    spec = SPECS[step.action]
    if spec.changes and spec.request_kind is RequestKind.ORDINARY and random.random() < 0.2:
        step = replace(step, irreversible=_TRUE)
    for need in needs:
        if need.action == COMMAND and need.id not in graph.conditions:
            step = replace(step, with_=_reading(need.id))
    return step
