"""Write the report and the evidence folder of a run."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from drengine.app.home import Home
from drengine.app.status.notices import closed_tasks
from drengine.app.status.result import verdict_of
from drengine.app.status.view import read_run
from drengine.evidence.bundle.folder import read_sources, write_evidence
from drengine.evidence.bundle.scenario import scenario_document
from drengine.evidence.corrective_actions_store import read_actions_document
from drengine.evidence.report.render import render_html
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId


def write_report(home: Home, run: RunId, out: Path, test_every_ms: int | None = None) -> Path:
    """Write a run's journals, plan, facts, report and checksums to a new folder, and return it.

    Parameters:
        test_every_ms: how often the scenario is tested; the report then shows the next due date.
    """
    with home.open(only_reads=True) as store:
        actions = actions_document(home, store, run, test_every_ms)
        return write_evidence(store, run, out, actions=actions)


def report_page(home: Home, store: JournalStore, run: RunId) -> str:
    """Return the current report of a run as HTML."""
    return render_html(read_sources(store, run).facts(), actions_document(home, store, run))


def actions_document(
    home: Home, store: JournalStore, run: RunId, test_every_ms: int | None = None
) -> dict[str, Any]:
    """Return the content of `actions.json`: corrective actions, and tests of the run's scenario."""
    return {
        **read_actions_document(home.folder),
        "run": str(run),
        # Verifiers that auditors already have refuse a new member at the top level.
        "tests": {
            **scenario_document(store, run, test_every_ms),
            **_protection_since_end(store, run),
        },
    }


def _protection_since_end(store: JournalStore, run: RunId) -> dict[str, Any]:
    """Return the current protection of a finished recovery; an empty mapping for other runs."""
    view = read_run(store, run)
    if view.protection is None:
        return {}
    ended = verdict_of(store, view)
    if ended is None:
        return {}
    closed = [{"task": task, "why": why} for task, why in closed_tasks(view).items()]
    lines = [line for line in ended.results if line not in ended.first_lines]
    protection = {"state": ended.protection, "lines": lines, "closed": closed}
    if ended.key_count:
        protection["key_count"] = str(ended.key_count)
    if ended.listeners:
        protection["listeners"] = list(ended.listeners)
    return {"protection": protection | {"reservation": ended.reservation}}
