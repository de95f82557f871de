"""Find the steps of a plan that decide how long it takes: to its end, and to the databases' key.

Times are planned times. If a condition is not known yet, the longer path is used.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from drengine.model.canonical import Json
from drengine.model.catalogue import ActionSpec, Catalogue
from drengine.model.people_times import ceremony_ms
from drengine.model.plan_summary import PlannedLeg
from drengine.model.runbook import Step, leading
from drengine.runbook.draft_plan import Branch
from drengine.runbook.graph import in_order


@dataclass(frozen=True, slots=True)
class Leg:
    """A step of a critical path.

    Attributes:
        path: ids from the root runbook down, joined by `/`.
        times: how often it is done, one after the other.
        who: the people who do it; empty for the service.
    """

    path: str
    expected_ms: int
    source: str
    times: int
    who: str = ""

    def to_json(self) -> PlannedLeg:
        """Return it as a plan has it."""
        found: PlannedLeg = {
            "step": self.path,
            "expected_ms": self.expected_ms,
            "source": self.source,
            "times": self.times,
        }
        return {**found, "who": self.who} if self.who else found


def length_ms(legs: Sequence[Leg]) -> int:
    """Return how long the steps take together."""
    return sum(leg.expected_ms * leg.times for leg in legs)


def critical_path(branch: Branch, catalogue: Catalogue) -> list[Leg]:
    """Return the longest chain of steps, in order."""
    return _critical_path(branch, catalogue, "", 1)


def key_path(branch: Branch, catalogue: Catalogue) -> list[Leg]:
    """Return the steps until the last database can reach its key again; empty if none loses it.

    People for whom these steps wait are among them, with no time of their own, even if something
    else takes longer than they do.
    """
    legs = max(_key_paths(branch, catalogue, ""), key=length_ms, default=[])
    return _with_people(branch, legs, "")


def _with_people(branch: Branch, legs: list[Leg], prefix: str) -> list[Leg]:
    own: dict[str, list[Leg]] = {}
    for leg in legs:
        own.setdefault(leg.path.removeprefix(prefix).partition("/")[0], []).append(leg)
    before, found = set(own), list[Leg]()
    for step in reversed(in_order(branch.runbook)):
        if step.id not in before:
            continue
        before |= set(step.needs)
        path, child = f"{prefix}{step.id}", branch.children.get(step.id)
        if child and step.id in own and all(leg.path != path for leg in own[step.id]):
            own[step.id] = _with_people(child, own[step.id], f"{path}/")
        waits = step.id not in own and step.id not in branch.skipped and who_does(step)
        beside = [Leg(path, 0, step.expected_source, 1, who_does(step))] if waits else []
        found = [*own.get(step.id, beside), *found]
    return found


def _critical_path(branch: Branch, catalogue: Catalogue, prefix: str, times: int) -> list[Leg]:
    chains = [before + own for _, before, own in _chains(branch, catalogue, prefix, times)]
    return max(chains, key=length_ms, default=[])


def _chains(
    branch: Branch, catalogue: Catalogue, prefix: str, times: int
) -> Iterator[tuple[Step, list[Leg], list[Leg]]]:
    """Yield each step with the longest chain before it, and its own part."""
    chains: dict[str, list[Leg]] = {}
    for step in in_order(branch.runbook):
        before = max((chains[need] for need in step.needs), key=length_ms, default=[])
        own = _legs(branch, step, catalogue, prefix, times)
        if step.delivery and step.delivery.kind == "restore_blob":
            # Custodians gather during the earlier steps, so only the rest of that time counts.
            least_ms = ceremony_ms(length_ms(before))
            own = [replace(leg, expected_ms=max(leg.expected_ms, least_ms)) for leg in own]
        chains[step.id] = before + own
        yield step, before, own


def _key_paths(branch: Branch, catalogue: Catalogue, prefix: str) -> Iterator[list[Leg]]:
    has_key: set[str] = set()  # the steps after which the key is there
    for step, before, own in _chains(branch, catalogue, prefix, 1):
        spec, child = catalogue.actions.get(step.action), branch.children.get(step.id)
        if step.id in branch.skipped:
            continue
        follows_key = has_key.intersection(step.needs)
        if (spec and spec.brings_key_back) or (follows_key and _connects(step, spec)):
            has_key.add(step.id)
            yield before + own
        elif child is not None and (times := _times(branch, step)):
            path = f"{prefix}{step.id}/"
            if step.expected_ms is not None:  # the runbook's author knows better
                mean_ms = step.expected_ms + step.then_ms * (times - 1) // times
                key = [replace(leg, expected_ms=mean_ms) for leg in own]
                yield from [before + key] if any(_key_paths(child, catalogue, path)) else []
                continue
            earlier = _critical_path(child, catalogue, path, times - 1) if times > 1 else []
            for inside in _key_paths(child, catalogue, path):
                yield before + earlier + inside


def _connects(step: Step, spec: ActionSpec | None) -> bool:
    pair = spec.connects_with if spec else None
    return pair is not None and step.with_.get(pair[0]) == pair[1]


def action_ms(branch: Branch, step: Step, spec: ActionSpec) -> int:
    """Return the estimate of a step's action. Endpoints are created one after the other."""
    network: Any = branch.discovery.get("network")
    if _connects(step, spec) and isinstance(network, Mapping):
        return spec.connection_ms * _count_endpoints(branch, step, network) or spec.expected_ms
    return spec.expected_ms


def _count_endpoints(branch: Branch, step: Step, network: Mapping[str, Any]) -> int:
    """Return how many endpoints a step creates: the first ones, the later ones, or all."""
    if step.with_.get("only_first"):
        return len(network.get("first_endpoints") or ())
    if any(other.with_.get("only_first") for other in branch.runbook.steps):
        return len(network.get("later_endpoints") or ())
    return len(network.get("endpoints") or ())


def _times(branch: Branch, step: Step) -> int:
    """Return how many child runs of a step run one after the other."""
    if step.foreach is None:
        return 1
    parallel = branch.count(step.foreach.parallel, f"`foreach.parallel` of step '{step.id}'")
    return rounds(branch.items[step.id], step.foreach.canary, parallel)


def _legs(branch: Branch, step: Step, catalogue: Catalogue, prefix: str, times: int) -> list[Leg]:
    if step.id in branch.skipped or step.clean_up_until:
        return []
    needs = [branch.runbook.step(need) for need in step.needs if need not in branch.skipped]
    is_done = any(step.action in _done_by(need, catalogue) for need in needs)
    if is_done and not _connects(step, catalogue.actions.get(step.action)):
        return []  # it finds what the step before has made
    path = f"{prefix}{step.id}"
    if step.foreach:
        times *= _times(branch, step)
    if step.expected_ms is not None:
        whole_ms = step.expected_ms + step.then_ms
        return [Leg(path, whole_ms, step.expected_source, times, who_does(step))]
    if child := branch.children.get(step.id):
        return _critical_path(child, catalogue, f"{path}/", times) if times else []
    if spec := catalogue.actions.get(step.action):
        return [Leg(path, action_ms(branch, step, spec), spec.expected_source, times)]
    return []


def _done_by(step: Step, catalogue: Catalogue) -> tuple[str, ...]:
    """Return the actions that have nothing left to do after a step."""
    spec = catalogue.actions.get(step.action)
    early = (step.action,) if step.optional else ()
    return (*early, spec.does_for) if spec and spec.does_for else early


def who_does(step: Step) -> str:
    """Return which people a step waits for."""
    if step.gate:
        return " or ".join(step.gate.roles) or "approver"
    if step.delivery:
        return "custodians" if step.delivery.kind == "restore_blob" else "the person with the file"
    work: Any = step.with_.get("work") or ()
    return " and ".join(str(one["who"]) for one in work if one.get("wait"))


def rounds(items: Sequence[Mapping[str, Json]], canary: int, parallel: int) -> int:
    """Return how many children run one after another: canaries, those that lead, the others."""
    ahead = {str(item["name"]) for item in items[:canary]}
    led = len({*leading(items)} - ahead)
    waves = (len(ahead), led, len(items) - len(ahead) - led)
    return sum(-(-wave // parallel) for wave in waves)
