"""Follow the operator's journal: to know when time may pass, and who has signed what.

The people of a story never see this.
"""

from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from drengine.common.ids import RunId
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import Record
from drengine.engine.state.run import SECOND_PERSON
from drengine.evidence.facts.types import EvidenceFacts
from drengine.runs.status.result import read_facts
from drengine.runs.status.view import RunFollower, RunView
from drengine.runs.status.waits import RESTORE_BLOB

FOLLOW_UP = "mhsm-protect-again"
FAILBACK = "mhsm-failback"
_NO_RECOVERIES = (
    *(FOLLOW_UP, "mhsm-standby-build", "mhsm-standby-attach", "mhsm-region-extend"),
    *("mhsm-standby-refresh", "sqlmi-repoint", "consumers-repoint", "sqlmi-planned-failover"),
)


class Request(NamedTuple):
    """What a run waits for. Each approval that it records makes another one."""

    run: str
    step: str
    seq: int
    kind: str
    approvers: tuple[str, ...]


class PassedGate(NamedTuple):
    """A gate that a run has passed, what it asked for, and whose approvals have a signature."""

    step: str
    needed: int
    roles: tuple[str, ...]
    signers: frozenset[str]


class Journal:
    """The incident's runs in one home.

    Attributes:
        passed: the gates that were passed since this was last cleared.
        newest_ms: when a step last succeeded.
    """

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.passed: list[PassedGate] = []
        self.newest_ms = 0
        self._gates: dict[tuple[str, str], PassedGate] = {}
        self._home, self._stack = home, stack
        self._store: SqliteStore | None = None
        self._followers: dict[RunId, RunFollower] = {}

    @property
    def runs(self) -> list[RunView]:
        """The root runs, the oldest first."""
        return [follower.view for follower in self._followers.values() if follower.view.states]

    @property
    def open_runs(self) -> list[RunView]:
        return [view for view in self.runs if not view.root.status.is_over]

    @property
    def recoveries(self) -> list[RunView]:
        return [view for view in self.runs if runbook_of(view) not in _NO_RECOVERIES]

    @property
    def target(self) -> str:
        """The HSM of the newest recovery; empty if there is none."""
        if not self.recoveries:
            return ""
        return str(self.recoveries[-1].root.first_record["inputs"].get("target_hsm") or "")

    def facts(self) -> list[EvidenceFacts]:
        """Return the evidence of the root runs, the oldest first."""
        followers = (follower for follower in self._followers.values() if follower.view.states)
        return [read_facts(one.store, one.view.root_run, one.view.states) for one in followers]

    def move_to(self, home: Path) -> None:
        """Follow another machine. A run that it doesn't import stays as it was last read."""
        self.read()
        self._home, self._store = home, None

    def read(self) -> None:
        if self._store is None:
            if not (self._home / "drengine.db").exists():
                return
            self._store = self._stack.enter_context(SqliteStore(self._home))
        for row in reversed(self._store.roots(routine=False)):
            follower = self._followers.get(row.run)
            if follower is None or follower.store is not self._store:
                follower = self._followers[row.run] = RunFollower(self._store, row.run)
            if follower.view.states and follower.view.root.status.is_over:
                continue
            for _, record in follower.advance():
                self._note(record)

    def _note(self, record: Record) -> None:
        body: Mapping[str, Any] = record.body
        step = (record.run, body.get("step", ""))
        if record.type == "gate.requested":
            needed = max(body.get("approvals", 1), 2 if body.get(SECOND_PERSON) else 1)
            self._gates[step] = PassedGate(
                step[1], needed, tuple(body.get("roles", ())), frozenset()
            )
        elif record.type == "gate.approved" and "envelope" in body:
            gate = self._gates[step]
            self._gates[step] = gate._replace(
                signers=gate.signers | {record.actor.rpartition(":")[2]}
            )
        elif record.type == "step.succeeded":
            self.newest_ms = max(self.newest_ms, record.at_ms)
            if step in self._gates:
                self.passed.append(self._gates.pop(step))

    def requests(self) -> list[Request]:
        """Return what the runs that a process is driving ask people for."""
        self.read()
        requests = []
        for view in (view for view in self.open_runs if view.owner):
            for run, state in view.states.items():
                for step in (step for step in state.steps.values() if view.asks(run, step.id)):
                    if step.gate:
                        asked = (step.gate.seq, "approval", step.gate.approvers)
                    else:
                        is_blob = view.requests[run, step.id].get("kind") == RESTORE_BLOB
                        asked = (step.request_seq, "ceremony" if is_blob else "delivery", ())
                    requests.append(Request(run, step.id, *asked))
        return requests


def runbook_of(view: RunView) -> str:
    return str(view.root.first_record["runbook"]["name"])
