"""Find the last test of a scenario among the runs of a home."""

from __future__ import annotations

from drengine.errors import DrError
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.facts.purpose import origin_of
from drengine.journal.chain import RunRow
from drengine.journal.store import JournalStore
from drengine.model.canonical import JsonObject
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId, root_of
from drengine.model.runbook import RunClass


def scenario_document(store: JournalStore, run: RunId, every_ms: int | None) -> JsonObject:
    """Return what `actions.json` says of a run's scenario: its last test, and how often it is due.

    A test is an earlier drill of the same runbook that came to its end. A child run has that of its
    root.
    """
    run = root_of(run)
    rows = {row.run: row for row in store.roots(routine=False)}
    if run not in rows:  # a routine run tests no scenario
        return {"every_ms": every_ms, "last": None}
    before = [
        row
        for row in rows.values()
        if row.run_class == RunClass.DRILL and row.created_at_ms < rows[run].created_at_ms
    ]
    before.sort(key=lambda row: row.created_at_ms, reverse=True)
    scenario = _runbook_of(store, run)
    found = (_test(store, row) for row in before if _runbook_of(store, row.run) == scenario)
    return {"every_ms": every_ms, "last": next((each for each in found if each), None)}


def _runbook_of(store: JournalStore, run: RunId) -> str:
    try:
        return origin_of(as_first_record(next(iter(store.read(run)))))
    except DrError:
        return ""  # a damaged run is no test; reading it says so


def _test(store: JournalStore, row: RunRow) -> JsonObject | None:
    try:
        facts = read_sources(store, row.run).facts()
    except DrError:
        return None
    if facts.finished is None:
        return None
    return {
        "run": facts.run,
        "lab": facts.is_lab,
        "verdict": str(facts.verdict),
        "ended_ms": facts.finished.at_ms,
    }
