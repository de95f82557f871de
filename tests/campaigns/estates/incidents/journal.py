"""Follow the operator's journal: to know when time may pass, and who has signed what.

The people of a story never see this.
"""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from drengine.app.status.ceremonies import RESTORE_BLOB
from drengine.app.status.view import Follower, RunView
from drengine.journal.sqlite import SqliteStore
from drengine.model.ids import RunId
from drengine.model.unverified import SECOND_PERSON

FOLLOW_UP = "mhsm-protect-again"
_NO_RECOVERIES = (FOLLOW_UP, "mhsm-standby-build", "mhsm-standby-attach", "sqlmi-repoint")


class Request(NamedTuple):
    """What a run waits for. Each approval that it records makes another one."""

    run: str
    step: str
    seq: int
    kind: str
    approvers: tuple[str, ...]


class Approval(NamedTuple):
    """A recorded approval, with the roles that its gate asks for."""

    step: str
    person: str
    roles: tuple[str, ...]
    is_signed: bool
    needs_second_person: bool


class Journal:
    """The incident's runs in one home.

    Attributes:
        approvals: those that were recorded since this was last cleared.
        newest_ms: when a step last succeeded.
    """

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.approvals: list[Approval] = []
        self.newest_ms = 0
        self._home, self._stack = home, stack
        self._store: SqliteStore | None = None
        self._followers: dict[RunId, Follower] = {}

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

    def read(self) -> None:
        if self._store is None:
            if not (self._home / "drengine.db").exists():
                return
            self._store = self._stack.enter_context(SqliteStore(self._home))
        for row in reversed(self._store.roots(routine=False)):
            follower = self._followers.setdefault(row.run, Follower(self._store, row.run))
            if follower.view.states and follower.view.root.status.is_over:
                continue
            for state, record in follower.advance():
                if record.type == "step.succeeded":
                    self.newest_ms = max(self.newest_ms, record.at_ms)
                if record.type == "gate.approved":
                    step = str(record.body["step"])
                    request = follower.view.requests[state.run, step]
                    roles = request.get("roles", ())
                    takes_any_role = bool(request.get(SECOND_PERSON))
                    person = record.actor.rpartition(":")[2]
                    is_signed = "envelope" in record.body
                    self.approvals.append(
                        Approval(step, person, tuple(roles), is_signed, takes_any_role)
                    )

    def requests(self) -> list[Request]:
        """Return what the runs that a process is driving ask people for."""
        self.read()
        requests = []
        for view in (view for view in self.open_runs if view.owner):
            for run, state in view.states.items():
                for step in (step for step in state.steps.values() if step.status.is_waiting):
                    if step.gate:
                        asked = (step.gate.seq, "approval", step.gate.approvers)
                    else:
                        is_blob = view.requests[run, step.id].get("kind") == RESTORE_BLOB
                        asked = (step.request_seq, "ceremony" if is_blob else "delivery", ())
                    requests.append(Request(run, step.id, *asked))
        return requests


def runbook_of(view: RunView) -> str:
    return str(view.root.first_record["runbook"]["name"])
