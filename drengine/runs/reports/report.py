"""Write the report and the evidence folder of a run."""

from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any

from drengine.common.ids import RunId, root_of
from drengine.engine.journal.store import JournalStore
from drengine.evidence.bundle.folder import read_sources, write_evidence
from drengine.evidence.bundle.scenario import scenario_document
from drengine.evidence.corrective_actions_store import (
    DRILL_SHORTFALLS,
    TEST_EVERY,
    read_actions_document,
    read_details,
)
from drengine.evidence.report.render import render_html
from drengine.host.home import Home
from drengine.runs.history.task_closures import kit_of_run
from drengine.runs.status.notices import closed_tasks
from drengine.runs.status.result import verdict_of
from drengine.runs.status.view import read_run


def write_report(home: Home, run: RunId, out: Path, test_every_ms: int | None = None) -> Path:
    """Write a run's journals, plan, facts, report and checksums to a new folder, and return it.

    Parameters:
        test_every_ms: how often the scenario is tested; the report then shows the next due date.

    Raises:
        InputError: `out` exists and is not an empty folder.
        JournalDamaged: a journal of the run doesn't verify.
    """
    with home.open(only_reads=True) as store:
        actions = actions_document(home, store, run, test_every_ms)
        return write_evidence(store, run, out, actions=actions)


def report_page(home: Home, store: JournalStore, run: RunId) -> str:
    """Return the current report of a run as HTML."""
    return render_html(read_sources(store, run).facts(), actions_document(home, store, run))


def actions_document(
    home: Home,
    store: JournalStore,
    run: RunId,
    test_every_ms: int | None = None,
    kept_ids: Collection[str] = (),
) -> dict[str, Any]:
    """Return the content of `actions.json`: corrective actions, and tests of the run's scenario.

    Parameters:
        kept_ids: the actions that are open in the previous bundle. None of them may disappear.
    """
    details = read_details(home.folder, [run])
    if test_every_ms is None:
        test_every_ms = details.get(TEST_EVERY, {}).get("value")
    tests = {**scenario_document(store, run, test_every_ms), **_protection_since_end(store, run)}
    if DRILL_SHORTFALLS in details:
        tests[DRILL_SHORTFALLS] = details[DRILL_SHORTFALLS]["value"]
    return {
        **read_actions_document(home.folder, kit_of_run(store, root_of(run)).id, kept_ids),
        "run": str(run),
        # Verifiers that auditors already have refuse a new member at the top level.
        "tests": tests,
    }


def _protection_since_end(store: JournalStore, run: RunId) -> dict[str, Any]:
    """Return `{"protection": ...}`, which says how well the estate is protected after a recovery.

    The mapping is empty for other runs, before the run has ended, and if its evidence can't be
    read.
    """
    view = read_run(store, run)
    if view.protection is None:
        return {}
    run_result = verdict_of(store, view)
    if run_result is None or run_result.judgement is None:
        return {}
    reasons = closed_tasks(view)
    closed_records = [task for task in view.manual_tasks if task.id in reasons]
    closed = [{"task": task.sentence, "why": reasons[task.id]} for task in closed_records]
    # The first lines are the key count and the listeners, which get members of their own below.
    lines = [line for line in run_result.results if line not in run_result.first_lines]
    judgement, protection = run_result.judgement, view.protection
    if run == protection.recovery and not (protection.found or protection.is_superseded):
        # A recovery's evidence is sealed before its follow-up run begins, and is read long after.
        standing = replace(judgement.standing, protection="protection not checked by this run")
        judgement = replace(judgement, standing=standing)
        # The first line is about the recovery, and the second about the protection.
        lines[1] = "This run doesn't check the protection; see the incident's report."
    return {
        "protection": {
            "state": protection.word,
            "lines": lines,
            "closed": closed,
            "key_count": str(judgement.key_count or ""),
            "headline": run_result.headline,
            "listeners": list(run_result.listeners),
            "reservation": judgement.reservation,
            "judgement": judgement.to_json() | {"headline": judgement.headline},  # as it is shown
            "role": str(protection.role_of(run)),
            "is_superseded": protection.is_superseded,
        }
    }
