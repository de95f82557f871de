"""Summarize many runs in one line each: the HSM, the state, and who is needed for what."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, replace
from typing import Final

from drengine.app.status.board import run_word
from drengine.app.status.copy_left import copy_left
from drengine.app.status.result import verdict_of
from drengine.app.status.view import Follower, RunView, read_run
from drengine.app.status.waits import Wait, waits_of
from drengine.clock import Clock
from drengine.errors import JournalDamaged
from drengine.evidence.text import hsm_names
from drengine.journal.chain import RunRow
from drengine.journal.store import JournalStore
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId, root_of
from drengine.model.run import OVER, RunStatus

_FRESH_SECONDS: Final = 15.0
"""A run without new records is read again after this time: its inbox or owner may change."""
_JUDGED: Final = 10
"""How many finished runs one call reads completely for their verdict, the newest first."""
_NOT_JUDGED: Final = "ended; its report has the verdict"


@dataclass(frozen=True, slots=True)
class Summary:
    """A run with its child runs.

    Attributes:
        status: as recorded in the journal.
        word, symbol, colour: the status as it is shown.
        owner: the process that drives the run; None if there is none.
        copy: which HSM of a rehearsal is not purged yet; empty if there is none.
    """

    run: RunId
    title: str
    run_class: str
    created_ms: int
    status: str
    word: str
    symbol: str = ""
    colour: str = ""
    hsm: str = ""
    owner: str | None = None
    steps_done: int = 0
    steps: int = 0
    needed: tuple[Wait, ...] = ()
    copy: str = ""

    @property
    def is_over(self) -> bool:
        """Whether it has ended."""
        return self.status in OVER


class Overview:
    """Lists the runs of a store; later calls read only new records."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._followers: dict[RunId, Follower] = {}
        self._known: dict[RunId, tuple[int, float, Summary]] = {}
        self._to_judge = 0
        self._recoveries: set[RunId] = set()

    def read(
        self, store: JournalStore, *, ended: int, with_routine: bool = True
    ) -> tuple[list[Summary], int]:
        """Return all open runs and the newest that have ended, and how many are left out.

        Incidents come first, then the runs that need someone.

        Parameters:
            with_routine: False ignores the routine runs that have ended.
        """
        rows, self._to_judge = store.runs(), _JUDGED
        records = Counter[RunId]()
        for row in rows:
            records[root_of(row.run)] += row.head.seq + 1
        roots = [row for row in rows if "/" not in row.run]
        over = [row for row in roots if row.is_over]
        over = [row for row in over if with_routine or row.run_class != "routine"]
        shown = [row for row in roots if not row.is_over] + over[:ended]
        found = [self._summary(store, row, records[row.run]) for row in shown]
        self._known = {row.run: self._known[row.run] for row in shown}
        open_runs = {each.run for each in found if not each.is_over}
        self._followers = {run: it for run, it in self._followers.items() if run in open_runs}
        return sorted(found, key=_urgency), len(over[ended:])

    def _summary(self, store: JournalStore, row: RunRow, records: int) -> Summary:
        then, at, summary = self._known.get(row.run, (0, 0.0, None))
        is_fresh = time.monotonic() - at < _FRESH_SECONDS
        # Other runs and `drengine actions` change the state of a recovery that has ended.
        is_final = summary is not None and summary.is_over and row.run not in self._recoveries
        is_due = summary is None or summary.word == _NOT_JUDGED or not (is_fresh or is_final)
        if summary and then == records and row.run in self._recoveries and not self._to_judge:
            return summary
        if summary is None or then != records or is_due:
            summary = Summary(
                row.run, row.title, row.run_class, row.created_at_ms, row.status, row.status
            )
            try:
                summary = self._read(store, summary)
            except JournalDamaged:
                self._followers.pop(row.run, None)
                summary = replace(summary, word="its journal is damaged", symbol="✗", colour="red")
            self._known[row.run] = records, time.monotonic(), summary
        return summary

    def _read(self, store: JournalStore, listed: Summary) -> Summary:
        if listed.is_over:
            listed = replace(
                listed, hsm=hsm_names(as_first_record(next(store.read(listed.run)))["inputs"])
            )
            return self._judged(store, listed) if listed.status == RunStatus.FINISHED else listed
        follower = self._followers.setdefault(listed.run, Follower(store, listed.run, self._clock))
        follower.store = store
        follower.advance()
        view = follower.view
        symbol, word, colour = run_word(view, verdict_of(store, view))
        return replace(
            listed,
            status=str(view.root.status),
            word=word,
            symbol=symbol,
            colour=colour,
            hsm=hsm_names(view.root.first_record["inputs"]),
            owner=view.owner,
            steps_done=sum(step.status.is_done for step in view.root.steps.values()),
            steps=len(view.root.steps),
            needed=tuple(waits_of(view)),
            copy=copy_text(view),
        )

    def _judged(self, store: JournalStore, listed: Summary) -> Summary:
        if not self._to_judge:
            return replace(listed, word=_NOT_JUDGED)
        self._to_judge -= 1
        view = read_run(store, listed.run)
        if view.protection is not None:
            self._recoveries.add(listed.run)
        symbol, word, colour = run_word(view, verdict_of(store, view))
        return replace(listed, symbol=symbol, word=word, colour=colour)


def _urgency(run: Summary) -> tuple[bool, ...]:
    return (True,) if run.is_over else (False, run.run_class != "incident", not run.needed)


def copy_text(view: RunView) -> str:
    """Return which HSM a rehearsal has created and not yet purged; empty if there is none."""
    left = copy_left(view.root)
    return f"{left.name} may hold {left.holds}, and is not purged yet" if left else ""
