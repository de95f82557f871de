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
_MOST_VERDICTS_PER_READ: Final = 10
"""How many finished runs one call reads completely for their verdict, the newest first."""
_NOT_JUDGED: Final = "ended; its report has the verdict"


@dataclass(frozen=True, slots=True)
class Summary:
    """One line in a list of runs, about a root run and its child runs.

    Attributes:
        status: as recorded in the journal.
        word, symbol, colour: the status as it is shown.
        owner: the process that drives the run; None if there is none.
        needed: what the run waits for.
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
        """Whether the run has ended."""
        return self.status in OVER


class Overview:
    """Lists the runs of a store; later calls read only new records."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._followers: dict[RunId, Follower] = {}
        self._cache: dict[RunId, tuple[int, float, Summary]] = {}
        self._verdicts_left = 0
        self._recoveries: set[RunId] = set()

    def read(
        self, store: JournalStore, *, ended: int, with_routine: bool = True
    ) -> tuple[list[Summary], int]:
        """Return all open runs and the newest that have ended, and how many are left out.

        Incidents come first, then the runs that need someone.

        Parameters:
            ended: the maximum number of ended runs to return.
            with_routine: False ignores the routine runs that have ended.
        """
        rows = store.runs()
        self._verdicts_left = _MOST_VERDICTS_PER_READ
        record_counts = Counter[RunId]()
        for row in rows:
            record_counts[root_of(row.run)] += row.head.seq + 1
        roots = [row for row in rows if "/" not in row.run]
        ended_rows = [row for row in roots if row.is_over]
        if not with_routine:
            ended_rows = [row for row in ended_rows if row.run_class != "routine"]
        shown = [row for row in roots if not row.is_over] + ended_rows[:ended]
        summaries = [self._summary(store, row, record_counts[row.run]) for row in shown]
        self._cache = {row.run: self._cache[row.run] for row in shown}
        open_runs = {summary.run for summary in summaries if not summary.is_over}
        self._followers = {
            run: follower for run, follower in self._followers.items() if run in open_runs
        }
        return sorted(summaries, key=_urgency), len(ended_rows[ended:])

    def _summary(self, store: JournalStore, row: RunRow, record_count: int) -> Summary:
        """Return a run's summary from the cache, or read it again if it may be out of date."""
        cached_count, cached_at, cached = self._cache.get(row.run, (0, 0.0, None))
        is_fresh = time.monotonic() - cached_at < _FRESH_SECONDS
        if cached and cached_count == record_count and self._can_reuse(cached, is_fresh=is_fresh):
            return cached
        summary = Summary(
            row.run, row.title, row.run_class, row.created_at_ms, row.status, row.status
        )
        try:
            summary = self._read(store, summary)
        except JournalDamaged:
            self._followers.pop(row.run, None)
            summary = replace(summary, word="its journal is damaged", symbol="✗", colour="red")
        self._cache[row.run] = record_count, time.monotonic(), summary
        return summary

    def _can_reuse(self, cached: Summary, *, is_fresh: bool) -> bool:
        """Return whether the cached summary of a run without new records can be shown again."""
        is_recovery = cached.run in self._recoveries
        if is_recovery and not self._verdicts_left:
            return True  # reading it now would replace its verdict with none
        if cached.word == _NOT_JUDGED:
            return False
        # Other runs and `drengine actions` change the state of a recovery that has ended.
        is_final = cached.is_over and not is_recovery
        return is_fresh or is_final

    def _read(self, store: JournalStore, listed: Summary) -> Summary:
        if listed.is_over:
            first_record = as_first_record(next(store.read(listed.run)))
            listed = replace(listed, hsm=hsm_names(first_record["inputs"]))
            return (
                self._add_verdict(store, listed) if listed.status == RunStatus.FINISHED else listed
            )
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

    def _add_verdict(self, store: JournalStore, listed: Summary) -> Summary:
        """Return a finished run's summary with its verdict, if this read may compute another."""
        if not self._verdicts_left:
            return replace(listed, word=_NOT_JUDGED)
        self._verdicts_left -= 1
        view = read_run(store, listed.run)
        if view.protection is not None:
            self._recoveries.add(listed.run)
        symbol, word, colour = run_word(view, verdict_of(store, view))
        return replace(listed, symbol=symbol, word=word, colour=colour)


def _urgency(summary: Summary) -> tuple[bool, ...]:
    """Return the sort key: open runs first, among them incidents, then runs that need people."""
    return (
        (True,) if summary.is_over else (False, summary.run_class != "incident", not summary.needed)
    )


def copy_text(view: RunView) -> str:
    """Return which HSM a rehearsal has created and not yet purged; empty if there is none."""
    hsm = copy_left(view.root)
    return f"{hsm.name} may hold {hsm.holds}, and is not purged yet" if hsm else ""
