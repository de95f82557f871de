"""People who first interfere with a run in any way, and then only follow its advice.

Signatures are stand-ins: an envelope names its key and its expiry. Each approval has a new key.
"""

import shlex
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from support.memory_store import MemoryStore

from campaigns.gates.oracle import Place
from campaigns.gates.world import World
from campaigns.simulation.loop import VirtualClock, VirtualLoop
from drengine.common.canonical_json import canonical
from drengine.engine.core.signals import (
    IgnoredSignal,
    Judgement,
    SignalCheck,
    judge,
    state_after_signal,
)
from drengine.engine.run_documents import add_kit_version
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunState, StepStatus
from drengine.engine.trust.approval import Judged, Terms
from drengine.runbook.types.runbook import Runbook
from drengine.runs.status.next_commands import next_commands
from drengine.runs.status.view import RunView

_VALID_SECONDS = 86_400
_MOVES = {
    "approve": 2,
    "reject": 2,
    "withdraw": 1,
    "expire": 5,
    "revoke": 3,
    "skip": 3,
    "mark": 5,
    "resolve": 1,
    "pause": 1,
}
"""What people do when they interfere, and how often."""

_SIGNAL_KINDS = {"mark-done": "mark"}


@dataclass
class View(RunView):
    """What `drengine status` knows, with runbooks that have no text."""

    runbooks: dict[str, Runbook] = field(default_factory=dict)

    def runbook(self, state: RunState) -> Runbook:
        return self.runbooks[state.first_record["runbook"]["name"]]


class People:
    """Approvers and operators; `moves_left` says how often they will still interfere."""

    def __init__(
        self, world: World, view: View, store: MemoryStore, loop: VirtualLoop, clock: VirtualClock
    ) -> None:
        self.moves_left = 0
        self.log: list[str] = []
        self._world = world
        self._random = world.random
        self._oracle = world.oracle
        self._view = view
        self._store = store
        self._loop = loop
        self._clock = clock
        self._signal_count = 0
        self._kit_version = 0
        self._file = store.put_object(b"a file")

    # Keys

    def publish_kit(self) -> None:
        """Give the run a new version of the kit, which lists the revoked keys."""
        self._kit_version += 1
        keys = [{"keyid": key, "revoked": {}} for key in sorted(self._oracle.revoked_keys)]
        payload = b64encode(canonical({"approvers": {"people": [{"keys": keys}]}})).decode()
        add_kit_version(self._store, self._view.root_run, self._kit_version, {"payload": payload})

    def check_signature(self, envelope: Any, terms: Terms) -> Judged:
        if envelope["expires_ms"] < terms.at_ms:
            return Judged("it has expired")
        statement = SimpleNamespace(role=None, reason=None, break_glass=False, **envelope)
        return Judged(
            "", statement, SimpleNamespace(actor=envelope["by"]), f"key-{statement.nonce}"
        )

    # Signals

    def _signal(self, kind: str, place: Place, **body: Any) -> Signal:
        run, step_id = place
        self._signal_count += 1
        signal_id = str(self._signal_count)
        actor = f"operator:{self._random.choice(('ines', 'omar'))}"
        now_ms = self._clock.now_ms()
        step_state = self._view.states[run].steps.get(step_id)
        if kind in ("approve", "reject", "withdraw") and step_state.gate:
            actor = f"approver:{signal_id}"
            if kind == "withdraw" and step_state.gate.approvers:
                actor = step_state.gate.approvers[0]
            body = {"request_seq": step_state.gate.seq, "digest": step_state.gate.digest}
            expires_ms = now_ms + 1000 * _VALID_SECONDS
            envelope = {"decision": kind, "by": actor, "nonce": signal_id, "expires_ms": expires_ms}
            body["envelope"] = envelope | {"issued_ms": now_ms}
        elif kind == "mark":
            body["evidence"] = self._file
        elif kind == "deliver":
            body["sha256"] = self._file
        elif kind == "resolve":
            body["unknown_seq"] = step_state.unknown_seq
        return Signal(signal_id, run, kind, actor, {"step": step_id, **body}, now_ms)

    def _judge(self, signal: Signal) -> Judgement:
        """Judge a signal as the command line does: after those that are still in the inbox."""
        state = self._view.states[signal.run]
        runbook = self._view.runbook(state)
        checked = SignalCheck(parent_rolls_back=self._view.rolls_back)
        for earlier in self._store.peek_signals(signal.run):
            if earlier.id not in state.signals:
                state = state_after_signal(state, runbook, earlier, checked)
        return judge(signal, state, runbook, checked)

    def _submit(self, signal: Signal) -> None:
        self.log.append(f"{signal.kind} {signal.run} {signal.body['step']}")
        self._store.put_signal(signal)

    # Interference

    def interfere(self) -> None:
        """Make one move, whether it makes sense or not."""
        self.moves_left -= 1
        for _ in range(5):
            (move,) = self._random.choices(list(_MOVES), list(_MOVES.values()))
            if self._try(move):
                self._world.events[f"{move} while children run"] += self._are_children_running()
                return

    def _are_children_running(self) -> bool:
        return any("/" in run for run in self._store.disk.locks)

    def _try(self, move: str) -> bool:
        """Make a move of one kind; return False if it applies to nothing now."""
        keys = sorted(
            key for approval in self._oracle.approvals.values() for key in approval.expiries
        )
        if move in ("expire", "revoke"):
            if not keys:
                return False
            self.log.append(move)
            if move == "expire":
                self._loop.pass_seconds(_VALID_SECONDS + 3600)
            else:
                self._oracle.revoked_keys.add(self._random.choice(keys))
                self.publish_kit()
            return True
        if move == "pause":
            self._submit(self._signal(move, (self._view.root_run, "")))
            return True
        places = list(self._targets(move))
        if not places:
            return False
        place = self._random.choice(places)
        is_found = self._random.random() < 0.5
        outputs = {"value": "given"} if self._needs_output(place) else {}
        signal = self._signal(move, place, found=is_found, outputs=outputs)
        if move == "mark" and not isinstance(self._judge(signal), IgnoredSignal):
            work = self._world.work(place)
            work.done = max(work.done, self._random.choice((0, 1, 1, work.parts)))
        self._submit(signal)
        return True

    def _needs_output(self, place: Place) -> bool:
        return self._oracle.graph_of(place[0]).is_output_needed(place[1])

    def _targets(self, move: str) -> Iterator[Place]:
        for state, step_state in self._view.steps_of_open_runs:
            place = (state.run, step_state.id)
            status = step_state.status
            if move in ("approve", "reject"):
                applies = status is StepStatus.AWAITING_APPROVAL
            elif move == "withdraw":
                applies = bool(step_state.gate and step_state.gate.approvers)
            elif move == "resolve":
                applies = status is StepStatus.UNKNOWN
            elif move == "skip" and self._needs_output(place):
                applies = False  # `skip` warns that a later step then fails
            else:
                applies = status is StepStatus.PENDING or status.is_stuck
            if applies:
                yield place

    # Advice

    def advice(self) -> list[Signal]:
        """Return the signals that `drengine status` advises, and check that each is accepted."""
        view = self._view
        view.owner = self._store.living_owner(view.root_run)
        view.inbox = [
            signal
            for run, state in view.states.items()
            for signal in self._store.peek_signals(run)
            if signal.id not in state.signals
        ]
        lines = [command.text for command in next_commands(view)]
        signals = [signal for line in lines if (signal := self._parse(line))]
        if not view.inbox:  # a hint is not rewritten when someone has followed it
            for _, step_state in view.steps_of_open_runs:
                if step_state.status.is_stuck and step_state.error:
                    self._check_accepted(map(self._parse, step_state.error["hint"].splitlines()))
            self._check_accepted(signals)
        return signals

    def _check_accepted(self, signals: Any) -> None:
        for signal in filter(None, signals):
            judgement = self._judge(signal)
            if isinstance(judgement, IgnoredSignal):
                advised = f"{signal.kind} {signal.run} {signal.body['step']}"
                self._oracle.problems.append(f"the advised {advised} is refused: {judgement.why}")
            self._world.events[f"advised {signal.kind}"] += 1
            self._world.events["advised --set"] += bool(signal.body.get("outputs"))

    def _parse(self, line: str) -> Signal | None:
        """Return the signal that a printed command sends; None if it sends none."""
        if not line.startswith("drengine "):
            return None
        _, name, *words = shlex.split(line, comments=True)
        if name in ("resume", "watch", "status"):
            return None
        if name in ("continue", "cancel"):
            return self._signal(name, (words[0], ""))
        outputs = dict(word.split("=", 1) for word in words if "=" in word)
        kind = _SIGNAL_KINDS.get(name, name)
        return self._signal(kind, (words[0], words[1]), found="--found" in words, outputs=outputs)

    def follow_advice(self) -> bool:
        """Approve, deliver, continue and resolve truthfully; return whether anything was advised."""
        signals = [signal for signal in self.advice() if self._is_helpful(signal)]
        if self.moves_left > 0 and signals:
            signals = [self._random.choice(signals)]
        for signal in signals:
            self._submit(signal)
        return bool(signals)

    def _is_helpful(self, signal: Signal) -> bool:
        if signal.kind == "resolve":
            work = self._world.work((signal.run, signal.body["step"]))
            return signal.body["found"] == (work.done > work.verified or work.done >= work.parts)
        if signal.kind == "skip":  # nothing else gets past a fan-out without a finished child
            return bool(self._view.states[signal.run].steps[signal.body["step"]].children)
        return signal.kind in ("approve", "deliver", "continue")
