"""Judge a run by the rules for gates in docs/reference/design.md, without any of the engine's functions.

A step's gates are the nearest ones on each path through its needs and its parent runs; a gate whose
condition is false is passed through. The oracle follows the records of all runs in the order in
which they were written, and finds:

- a request or command that starts although a gate lacks approvals, or has a revoked signer;
- a first request, first switch, or request directly after a gate, under an expired approval;
- a gate that is skipped although its condition is true, or reads an overridden step;
- a gate that asks again without a cause;
- a stop at which a request is still in flight, or a protective step waits for a renewal.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from campaigns.gates.graphs import SPECS, Graph
from drengine.engine.state.records import Record
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunState, StepStatus
from drengine.runbook.types.catalogue import READ_COMMAND, RequestKind
from drengine.runbook.types.runbook import Step

Place = tuple[str, str]
"""A run and one of its steps."""

_IN_FLIGHT = (StepStatus.SENDING, StepStatus.IN_DOUBT, StepStatus.RUNNING)


@dataclass
class Approval:
    """The signatures for one request of a gate.

    Attributes:
        expiries: signer's key -> when the signature expires.
        requests: (step, kind) -> the requests that it has allowed, without the refused ones.
        kinds: the kinds of all requests that it has allowed.
    """

    expiries: dict[str, int] = field(default_factory=dict)
    requests: Counter[tuple[Place, RequestKind]] = field(default_factory=Counter)
    kinds: set[RequestKind] = field(default_factory=set)

    def has_expired(self, now_ms: int) -> bool:
        return any(now_ms > expires_ms for expires_ms in self.expiries.values())


def kind_of(step: Step) -> RequestKind:
    return RequestKind.SWITCH if step.irreversible else SPECS[step.action].request_kind


def _is_first(kind: RequestKind, earlier_kinds: set[RequestKind]) -> bool:
    """Whether a request is the first one, or the first switch. A protective one doesn't count."""
    if kind is RequestKind.SWITCH:
        return RequestKind.SWITCH not in earlier_kinds
    return not earlier_kinds - {RequestKind.PROTECTIVE}


class Oracle:
    """What has happened so far, and what was wrong with it."""

    def __init__(self, graph: Graph, states: dict[str, RunState], events: Counter[str]) -> None:
        self.problems: list[str] = []
        self.revoked_keys: set[str] = set()
        self.approvals: dict[Place, Approval] = {}
        self._root = graph
        self._states = states
        self._events = events
        self._parents: dict[str, Place] = {}
        self._once_approved: set[Place] = set()
        self._passed_through: set[Place] = set()
        self._overridden: set[Place] = set()
        self._answers: dict[Place, str] = {}
        self._last_request: dict[Place, list[Approval]] = {}
        self._is_first_of: dict[Place, dict[Place, bool]] = {}

    def graph_of(self, run: str) -> Graph:
        if run not in self._parents:
            return self._root
        parent, step_id = self._parents[run]
        return self.graph_of(parent).children[step_id]

    def step_at(self, place: Place) -> Step:
        return self.graph_of(place[0]).steps[place[1]]

    def lineage(self, place: Place) -> list[Place]:
        parent = self._parents.get(place[0])
        return [place, *self.lineage(parent)] if parent else [place]

    def gates_of(self, place: Place) -> dict[Place, bool]:
        """Return gate -> whether the step, or a parent's step, needs it directly."""
        lineage = self.lineage(place)
        if any(self.step_at(above).clean_up for above in lineage):
            return {}
        gates = dict.fromkeys(self._nearest_gates(place, set()), False)
        for run, step_id in lineage:
            for need in self.step_at((run, step_id)).needs:
                if self._asks((run, need)):
                    gates[run, need] = True
        return gates

    def _asks(self, place: Place) -> bool:
        return self.step_at(place).gate is not None and place not in self._passed_through

    def _nearest_gates(self, place: Place, visited: set[Place]) -> Iterator[Place]:
        if place in visited:
            return
        visited.add(place)
        run = place[0]
        needs = self.step_at(place).needs
        if not needs and run in self._parents:
            yield from self._nearest_gates(self._parents[run], visited)
        for need in needs:
            if self._asks((run, need)):
                yield run, need
            else:
                yield from self._nearest_gates((run, need), visited)

    def _why_not_approved(self, gate: Place) -> str:
        approval = self.approvals.get(gate, Approval())
        if len(approval.expiries) < self.step_at(gate).gate.approvals:
            return "lacks approvals"
        return "has a revoked signer" if self.revoked_keys & approval.expiries.keys() else ""

    def take(self, record: Record) -> None:
        body = record.body
        place = (record.run, body.get("step"))
        match record.type:
            case R.CHILD_STARTED:
                self._parents[body["run"]] = place
            case R.GATE_REQUESTED:
                if place in self.approvals:
                    self.problems.append(f"{place} asks again, although nothing has voided it")
                self.approvals[place] = Approval()
            case R.GATE_APPROVED:
                self.approvals[place].expiries[body["signer"]] = body["expires"]
                if len(self.approvals[place].expiries) >= self.step_at(place).gate.approvals:
                    self._once_approved.add(place)
            case R.GATE_REJECTED:
                del self.approvals[place]
            case R.GATE_VOIDED:
                self._check_cause(place, record)
                del self.approvals[place]
            case R.STEP_SKIPPED if self.step_at(place).gate:
                self._check_skipped_gate(place)
            case R.STEP_SKIPPED if "by" in body:
                self._overridden.add(place)
            case R.STEP_MARKED | R.OUTCOME_FOUND:
                self._overridden.add(place)
            case R.STEP_SUCCEEDED:
                self._answers[place] = body["outputs"].get("answer", "")
            case R.INTENT:  # after a kill, nobody knows whether the request has left
                self._count_request(place)
            case R.ANSWER_REFUSED:
                for approval in self._last_request[place]:
                    approval.requests[place, kind_of(self.step_at(place))] -= 1

    def _count_request(self, place: Place) -> None:
        kind = kind_of(self.step_at(place))
        nearest = set(self._nearest_gates(place, set()))
        gates = nearest & self.gates_of(place).keys() & self.approvals.keys()
        self._is_first_of[place] = {
            gate: _is_first(kind, self.approvals[gate].kinds) for gate in gates
        }
        self._last_request[place] = [self.approvals[gate] for gate in gates]
        for approval in self._last_request[place]:
            approval.kinds.add(kind)
            approval.requests[place, kind] += 1

    def check_request(self, place: Place, now_ms: int) -> None:
        """Judge a request that leaves now, or a command that starts."""
        step = self.step_at(place)
        kind = kind_of(step)
        for gate, is_direct in self.gates_of(place).items():
            why = self._why_not_approved(gate)
            is_late = not why and self.approvals[gate].has_expired(now_ms)
            if kind is RequestKind.PROTECTIVE and not is_direct and gate in self._once_approved:
                self._events["protective request without a renewal"] += bool(why or is_late)
                continue
            if is_late and step.action != READ_COMMAND:
                if is_direct or self._is_first_of[place][gate]:
                    why = "has expired"
                self._events["later request under an expired approval"] += 1
            if why:
                self.problems.append(f"the {kind} request of {place} left, but {gate} {why}")
            self._events["guarded command"] += step.action == READ_COMMAND
            self._events["request behind a parent's indirect gate"] += (
                gate[0] != place[0] and not is_direct
            )
            self._events["guarded request of a grandchild"] += len(self.lineage(place)) > 2

    def _check_skipped_gate(self, gate: Place) -> None:
        condition = self.graph_of(gate[0]).conditions.get(gate[1])
        if condition is None:
            must_ask = True
        elif condition.source:
            source = (gate[0], condition.source)
            must_ask = source in self._overridden or self._answers.get(source) == "yes"
        else:
            must_ask = condition.is_true
        if must_ask:
            self.problems.append(f"{gate} was skipped, although it must ask")
        self._passed_through.add(gate)
        self._events["gate passed through"] += 1

    def _check_cause(self, gate: Place, record: Record) -> None:
        approval = self.approvals[gate]
        givers = {(value["run"], value["step"]) for value in record.body.get("given", ())}
        if givers and givers <= self._overridden:
            self._events["voided by a value that a person gave"] += 1
        elif "signal" in record.body:
            self._events["withdrawn"] += 1
        elif self.revoked_keys & approval.expiries.keys():
            self._events["voided by a revocation"] += 1
        elif approval.has_expired(record.at_ms) and self._is_renewal_needed(gate):
            self._events["voided by expiry"] += 1
        else:
            self.problems.append(f"{gate} was voided without a cause: {record.body['why']}")

    def _is_renewal_needed(self, gate: Place) -> bool:
        """Whether a step that isn't done needs an unexpired approval of the gate."""
        earlier_kinds = {kind for _, kind in +self.approvals[gate].requests}
        for place in self._open_steps():
            step = self.step_at(place)
            is_direct = self.gates_of(place).get(gate)
            if is_direct:
                return True
            if is_direct is None or not step.action or not SPECS[step.action].changes:
                continue
            kind = kind_of(step)
            if kind is not RequestKind.PROTECTIVE and _is_first(kind, earlier_kinds):
                return True
        return False

    def _status(self, place: Place) -> StepStatus:
        return self._states[place[0]].steps[place[1]].status

    def _open_steps(self) -> Iterator[Place]:
        for run, state in self._states.items():
            if not state.status.is_over:
                yield from ((run, s.id) for s in state.steps.values() if not s.status.is_done)

    def check_stop(self, now_ms: int) -> None:
        """Judge a run whose process has stopped by itself, because it had nothing left to do."""
        if any(state.paused or state.rolling_back for state in self._states.values()):
            return
        for place in self._open_steps():
            if self._status(place) in _IN_FLIGHT:
                self.problems.append(f"the run stopped without following the request of {place}")
            if self._status(place) is StepStatus.PENDING and self._may_protect(place, now_ms):
                self.problems.append(f"the protective step {place} waits for a renewal")

    def _may_protect(self, place: Place, now_ms: int) -> bool:
        """Whether a step is protective, and nothing that it must wait for is missing."""
        step = self.step_at(place)
        if not step.action or kind_of(step) is not RequestKind.PROTECTIVE:
            return False
        for gate, is_direct in self.gates_of(place).items():
            if gate not in self._once_approved:
                return False
            if is_direct and self._why_not_approved(gate):
                return False
            if is_direct and self.approvals[gate].has_expired(now_ms):
                return False
        return self._is_work_before_done(place, set())

    def _is_work_before_done(self, place: Place, visited: set[Place]) -> bool:
        for need in self.step_at(place).needs:
            earlier = (place[0], need)
            if earlier in visited:
                continue
            visited.add(earlier)
            if not self._status(earlier).is_done and earlier not in self._once_approved:
                return False
            if not self._is_work_before_done(earlier, visited):
                return False
        return True
