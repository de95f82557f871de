"""Say which gates guard a step, and whether their approvals allow its next request.

A step's gates are the nearest ones on each path through its needs and its parent runs. What became
of the steps in between doesn't matter, so skipping one or marking it as done opens no gate.

- Each gate must have passed, and no key that approved it may have been revoked as compromised.
- An approval must be unexpired at the first request that it guards, and at the first switch or
  irreversible request. After that, a long ceremony or observation doesn't make the gate ask again.
- A gate that a step, or a parent's step, needs directly must be unexpired at every request.
  `driver/check_gates` also reads its facts again.
- A switch or irreversible request uses a value from `--set` only if its gates have shown it.
- A protective request, such as a backup, doesn't wait for a gate further back to be approved again.
- After the return of what a gate declared lost, no switch or irreversible request leaves until that
  gate has passed again, however far back it is. A group's switch that has begun doesn't wait.
- The same holds for the adoption of an HSM that has a new administrator, but every group waits.
- Clean-up steps have no gates.

When a gate asks again, its rules leave out what the run itself has caused, such as the keys that
its own restore put on the target. Once a step behind it has begun, a fact that Azure no longer
returns becomes a warning, so that the run can still end. A step that has the gate in its `needs`
still sends nothing until that fact is approved.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from drengine.common.canonical_json import Json, canonical
from drengine.common.ids import RunId
from drengine.engine.state.run import GivenValue, RunState, StepState, StepStatus
from drengine.runbook.expressions.evaluate import references_in
from drengine.runbook.types.catalogue import ActionSpec, RequestKind
from drengine.runbook.types.runbook import Runbook, Step


@dataclass(frozen=True, slots=True)
class RunStep:
    """A step, with the runbook and the state of its run."""

    runbook: Runbook
    state: RunState
    step: Step


@dataclass(frozen=True, slots=True)
class NearestGates:
    """The nearest gates of a step within its own runbook.

    Attributes:
        inherits: whether a path has no gate, so that the gates of the parent's step count, too.
    """

    gates: tuple[Step, ...]
    inherits: bool


@dataclass(frozen=True, slots=True)
class GuardingGate:
    """A gate that guards a step.

    Attributes:
        state: the state of the run that has the gate: the step's own run, or a parent.
        is_direct: whether the step, or the parent's step that runs it, has the gate in its `needs`.
        is_nearest: false for a parent's direct gate if a child has a nearer one on each path.
    """

    state: RunState
    step: Step
    is_direct: bool
    is_nearest: bool

    @property
    def step_state(self) -> StepState:
        """The state of the gate's step."""
        return self.state.steps[self.step.id]

    @property
    def is_passed(self) -> bool:
        """Whether the gate has passed, and hasn't been voided since."""
        return self.step_state.status is StepStatus.SUCCEEDED

    def has_expired(self, now_ms: int) -> bool:
        """Whether one of the gate's approvals has expired."""
        gate = self.step_state.gate
        return gate is not None and gate.expires_ms is not None and now_ms > gate.expires_ms


@dataclass(frozen=True, slots=True)
class InvalidGate:
    """A gate that allows no request now, and why.

    Attributes:
        run: the run that has the gate.
        was_decided_again: whether a new, valid decision arrived while its facts were being read.
        given: the values from `--set` that the gate must show when it asks again.
    """

    run: RunId
    gate: str
    why: str
    was_decided_again: bool = False
    given: tuple[GivenValue, ...] = ()

    def why_for(self, run: RunId) -> str:
        """Return the reason for the journal of `run`; it names the gate's run if that differs."""
        return self.why if run == self.run else f"{self.run}: {self.why}"


def nearest_gates(runbook: Runbook, step: Step, skipped: Container[str]) -> NearestGates:
    """Return the nearest gate on each path through a step's needs, in the runbook's order.

    Parameters:
        skipped: the skipped steps. A gate among them is passed through if it has a `when`.
    """
    by_id = {other.id: other for other in runbook.steps}
    gate_ids: set[str] = set()
    inherits = not step.needs
    visited = set(step.needs)
    to_visit = list(step.needs)
    while to_visit:
        need = by_id[to_visit.pop()]
        is_passed_through = need.when is not None and need.id in skipped
        if need.gate is not None and not is_passed_through:
            gate_ids.add(need.id)
            continue
        if not need.needs:
            inherits = True
        to_visit += [earlier for earlier in need.needs if earlier not in visited]
        visited.update(need.needs)
    return NearestGates(tuple(gate for gate in runbook.steps if gate.id in gate_ids), inherits)


def guarding_gates(lineage: Sequence[RunStep]) -> list[GuardingGate]:
    """Return the gates that guard a step, those of its own run first.

    Parameters:
        lineage: the step, followed by the step that runs it in each parent run, up to the root.
    """
    gates = []
    inherits = True
    for place in lineage:
        if place.step.clean_up:
            break
        steps = place.state.steps.values()
        skipped = {step.id for step in steps if step.status is StepStatus.SKIPPED}
        nearest = nearest_gates(place.runbook, place.step, skipped)
        for gate in nearest.gates:
            is_direct = gate.id in place.step.needs
            if inherits or is_direct:
                gates.append(GuardingGate(place.state, gate, is_direct, is_nearest=inherits))
        inherits = inherits and nearest.inherits
    return gates


def unpassed_gates(
    lineage: Sequence[RunStep], kind: RequestKind = RequestKind.ORDINARY
) -> list[GuardingGate]:
    """Return the gates that a step is waiting for: they haven't passed, or are asking again."""
    gates = guarding_gates(lineage)
    return [gate for gate in gates if not gate.is_passed and not is_exempt(gate, kind)]


def undecided_gates(
    lineage: Sequence[RunStep], kind: RequestKind, specs: Mapping[str, ActionSpec]
) -> list[InvalidGate]:
    """Return the gates that a request waits for, because of a return or a new administrator."""
    if kind is not RequestKind.SWITCH or lineage[0].step.clean_up:
        return []
    has_begun = has_begun_group_switch(lineage[0].runbook, lineage[0].state, specs)
    return [
        InvalidGate(place.state.run, gate_id, f"{gate_id} must be approved again")
        for place in lineage
        for gate_id, gate in place.state.steps.items()
        if _is_undecided(gate, has_group_begun=has_begun)
    ]


def _is_undecided(gate: StepState, *, has_group_begun: bool) -> bool:
    if gate.status.is_done:
        return False
    if gate.holds_switches:
        return True
    if not gate.silent or has_group_begun:
        return False
    # A declaring gate that hasn't passed since a return, or can't be voided for one now.
    was_voided = gate.ended_ms is not None and gate.status is not StepStatus.AWAITING_APPROVAL
    return bool(gate.returned) or was_voided


def has_begun_group_switch(
    runbook: Runbook, state: RunState, specs: Mapping[str, ActionSpec]
) -> bool:
    """Whether a run is that of one group, and has sent a switch other than a failover."""
    if "group" not in state.first_record["inputs"]:
        return False
    for step in runbook.steps:
        spec = specs.get(step.action)
        if spec is None or spec.request_kind is not RequestKind.SWITCH or spec.fails_over:
            continue
        if state.steps[step.id].may_have_changed:
            return True
    return False


def find_acceptance_ms(lineage: Sequence[RunStep], doubt: str) -> int | None:
    """Return when a step's approvers accepted a doubt about a failover; None if they haven't."""
    requests = (gate.step_state.gate for gate in guarding_gates(lineage) if gate.is_passed)
    accepted = (gate.approved_ms for gate in requests if gate and doubt in gate.unread)
    return max(accepted, default=None)


def is_exempt(gate: GuardingGate, kind: RequestKind) -> bool:
    """Whether a request needs no valid approval, because it protects and the gate once passed."""
    has_ever_passed = gate.step_state.ended_ms is not None
    return kind is RequestKind.PROTECTIVE and not gate.is_direct and has_ever_passed


def first_invalid_gate(
    gates: Iterable[GuardingGate], now_ms: int | None, kind: RequestKind = RequestKind.ORDINARY
) -> InvalidGate | None:
    """Return the first gate that has not passed, has a revoked signer, or is direct and expired.

    Whether the expiry of any other gate matters depends on earlier requests: see `must_be_renewed`.

    Parameters:
        now_ms: None if expiry doesn't matter.
    """
    for gate in gates:
        if is_exempt(gate, kind):
            continue
        if not gate.is_passed or gate.step_state.gate is None:
            why = f"{gate.step.id} is no longer approved"
            return InvalidGate(gate.state.run, gate.step.id, why)
        if gate.is_direct and now_ms is not None and gate.has_expired(now_ms):
            return expired(gate)
        if why := why_compromised(gate.step_state, gate.state):
            return InvalidGate(gate.state.run, gate.step.id, why)
    return None


def expired(gate: GuardingGate) -> InvalidGate:
    """Return a gate as invalid because its approval has expired."""
    return InvalidGate(gate.state.run, gate.step.id, f"the approval of {gate.step.id} has expired")


def must_be_renewed(
    gate: GuardingGate, kind: RequestKind, now_ms: int, states: Iterable[RunState]
) -> bool:
    """Whether an approval has expired before the first request of this kind that it guards.

    A request that the service refused doesn't count as the first.

    Parameters:
        states: the gate's run and all its child runs. They are read only if it has expired.
    """
    approved = gate.step_state.gate
    if approved is None or kind is RequestKind.PROTECTIVE or not gate.has_expired(now_ms):
        return False
    if not _is_of_this_release(gate):
        return False  # its earlier requests didn't record their gates
    counted_kinds = {kind, RequestKind.SWITCH}
    for state in states:
        for step_state in state.steps.values():
            checked = step_state.checked_gates
            if checked is None or step_state.sends <= step_state.refused:
                continue
            checked_seq = checked.seqs.get((gate.state.run, gate.step.id), -1)
            if checked.kind in counted_kinds and checked_seq > approved.seq:
                return False
    return True


def why_compromised(step_state: StepState, state: RunState) -> str:
    """Return why a gate's approval is void because a signer's key was revoked; else empty."""
    if step_state.gate is None or step_state.gate.signers.isdisjoint(state.revoked_keys):
        return ""
    return f"{step_state.id} was approved with a key that has since been revoked as compromised"


def depends_on_override(lineage: Sequence[RunStep]) -> bool:
    """Whether a gate's `when` reads a step that a person has skipped, marked as done or resolved.

    Such a gate asks even if its `when` is false, or one person could decide that nobody is asked.
    The value may have passed through the `with` of other steps, also in a parent run.

    Parameters:
        lineage: the gate, followed by the step that runs it in each parent run.
    """
    gate = lineage[0].step
    if gate.gate is None or gate.when is None:
        return False
    return any(source.is_overridden for _, source in _steps_read_by(lineage, gate.when))


def gate_without_given_values(lineage: Sequence[RunStep], kind: RequestKind) -> InvalidGate | None:
    """Return a gate that hasn't shown a value which a person gave, and which a switch would use.

    Otherwise one person could change the target of what others have approved. An irreversible
    step counts as a switch, and so do the steps of its child runs.
    """
    is_marked_irreversible = any(place.step.irreversible is not None for place in lineage)
    if kind is not RequestKind.SWITCH and not is_marked_irreversible:
        return None
    given = [
        GivenValue(run, source.id, name, canonical(value).decode())
        for run, source in _steps_read_by(lineage, dict(lineage[0].step.with_))
        for name, value in source.given_outputs.items()
        if source.outputs.get(name) == value  # or else drengine has read another value since
    ]
    if not given:
        return None
    for gate in guarding_gates(lineage):
        if not gate.is_nearest or is_exempt(gate, kind) or not _is_of_this_release(gate):
            continue
        unseen = tuple(value for value in given if value not in gate.step_state.values_to_show)
        if unseen:
            names = ", ".join(value.name for value in unseen)
            why = f"{lineage[0].step.id} would use a value that a person has given: {names}"
            return InvalidGate(gate.state.run, gate.step.id, why, given=unseen)
    return None


def _is_of_this_release(gate: GuardingGate) -> bool:
    """Whether the gate's run began with all of these rules. An upgrade voids no approval."""
    return "needs" in gate.state.first_record


def _steps_read_by(lineage: Sequence[RunStep], value: Json) -> Iterator[tuple[RunId, StepState]]:
    """Yield each step whose outputs reach the expressions in `value`, with its run."""
    expressions = [value]
    for level, place in enumerate(lineage):
        step_ids, input_names = _sources_of(expressions, place.runbook)
        for step_id in sorted(step_ids):
            yield place.state.run, place.state.steps[step_id]
        if level + 1 < len(lineage):
            arguments = lineage[level + 1].step.with_
            expressions = [arguments.get(name) for name in input_names]


def _sources_of(expressions: Iterable[Json], runbook: Runbook) -> tuple[set[str], set[str]]:
    """Return the steps and inputs that expressions read, directly or through other steps."""
    step_ids: set[str] = set()
    input_names: set[str] = set()
    to_visit = list(expressions)
    while to_visit:
        for path in references_in(to_visit.pop()):
            match path:
                case ("inputs", name, *_):
                    input_names.add(name)
                case ("steps", step_id, *_) if step_id not in step_ids:
                    step_ids.add(step_id)
                    source = runbook.step(step_id)
                    to_visit += [source.when, dict(source.with_)]
                case _:
                    pass
    return step_ids, input_names
