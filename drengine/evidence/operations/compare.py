"""Compare the runs of a state directory."""

from contextlib import suppress
from typing import Any

from drengine.common.canonical_json import canonical
from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.facts.protection import RECOVERY
from drengine.evidence.report.compare import difference
from drengine.host.reporter import Reporter


def compare_runs(store: JournalStore, first_run: RunId, second_run: RunId) -> dict[str, Any]:
    """Return how two runs differ in verdict, objectives, criteria and steps."""
    first, second = (read_sources(store, run).facts() for run in (first_run, second_run))
    later_runs = store.search_first_records(*map(canonical, (first_run, second_run)))
    follow_ups = []
    for run in later_runs:
        with suppress(DrError):  # `drengine journal verify` names a damaged run
            if store.first_record(run)["inputs"].get(RECOVERY) in (first_run, second_run):
                follow_ups.append(read_sources(store, run).facts())
    return difference(first, second, follow_ups)


def mention_routine_runs(store: JournalStore, reporter: Reporter) -> None:
    """Report how many routine runs a comparison leaves out."""
    if count := len(store.roots(routine=True)):
        reporter.notice(f"Routine runs, not included: {count}. See drengine status --routine")
