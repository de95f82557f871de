"""Read the events of this machine and the kit one at a time, for a period and for `trends`."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.common.text import format_count
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.corrective_actions_store import read_additions
from drengine.evidence.event.identity import Event
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.period.events import EventRow, describe_event, order_runs
from drengine.evidence.period.report import UnreadRecord
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.kit.kit import Kit
from drengine.kit.open import read_kit
from drengine.kit.options import KitOptions
from drengine.recover.incident.index import Index, open_index, read_history
from drengine.runs.history.events import list_events
from drengine.runs.history.home_runs import is_scheduled
from drengine.runs.reports.shared_records import fetch_records

_EVENTS_PER_NOTICE: Final = 20


class ReadEvent(NamedTuple):
    """An event's row, and what that follows from. `runs` has the main run first."""

    row: EventRow
    runs: Sequence[EvidenceFacts]
    additions: Sequence[dict[str, Any]]


@dataclass(frozen=True, slots=True)
class EventReader:
    """Reads events from an open index.

    Attributes:
        unread: the runs and files that were left out so far, because they are damaged.
    """

    home: Home
    index: Index
    reporter: Reporter
    unread: list[UnreadRecord] = field(default_factory=list)

    def list_events(self) -> list[Event]:
        """Return all events, the oldest first, without computing their facts."""
        store = self.index.store
        events = list_events(store, self.index.runs)
        listed = {run for event in events for run in event.run_ids()}
        for row in reversed(store.roots(routine=False)):
            if row.run not in listed and not is_scheduled(store, row.run):
                self.unread.append(UnreadRecord(row.run, "its first record can't be read"))
        # A store's own order depends on which of the runs are local.
        return sorted(events, key=lambda event: (event.runs[0].created_ms, event.id))

    def read(self, events: Sequence[Event]) -> Iterator[ReadEvent]:
        """Yield each event that has a readable run. Keep only the rows: facts are large."""
        all_additions = self._read_additions([run for event in events for run in event.run_ids()])
        for number, event in enumerate(events):
            if len(events) > _EVENTS_PER_NOTICE and number % _EVENTS_PER_NOTICE == 0:
                left = format_count(len(events) - number, "event")
                self.reporter.notice(f"Reading the evidence: {left} to go …")
            runs = list(self._read_facts(event))
            ids = {facts.run for facts in runs}
            if readable := [member for member in event.runs if member.run in ids]:
                readable_event = replace(event, runs=readable)
                additions = [row for row in all_additions if row["run"] in ids]
                row = describe_event(readable_event, runs, additions)
                yield ReadEvent(row, order_runs(readable_event, runs), additions)

    def _read_facts(self, event: Event) -> Iterator[EvidenceFacts]:
        for run in event.run_ids():
            try:
                yield read_sources(self.index.store, run).facts()
            except DrError as error:
                self.unread.append(UnreadRecord(run, error.message))

    def _read_additions(self, runs: Sequence[RunId]) -> list[dict[str, Any]]:
        try:
            return read_additions(self.home.folder, runs)
        except DrError as error:
            self.unread.append(UnreadRecord("later additions", error.message))
            return []


@contextmanager
def open_history(
    home: Home, options: KitOptions, reporter: Reporter
) -> Iterator[tuple[Index, Kit | None]]:
    """Open the runs of this machine and the kit, without publishing or needing a key."""
    with read_kit(home, options, reporter, reads_history=True) as reading:
        if reading.error:
            reporter.warning(f"⚠ The kit isn't used: {reading.why_unknown}")
        if reading.kit:
            fetch_records(reading.kit)
        with open_index(home, read_history(reading.kit) if reading.kit else None) as index:
            for line in index.copies.describe_unreadable():
                reporter.warning(f"⚠ {line}")
            yield index, reading.kit
