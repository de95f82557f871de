"""Compare the runs of a state directory: coverage of controls, and differences."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from drengine.common.canonical_json import canonical
from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.controls.coverage import Covered, coverage_of
from drengine.evidence.corrective_actions_store import read_actions_document
from drengine.evidence.facts.protection import RECOVERY
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.report.compare import (
    difference,
    scenarios_of,
)
from drengine.evidence.report.readiness import is_check
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter


@dataclass(frozen=True, slots=True)
class ControlCoverage:
    """The controls and scenarios that the runs of a state directory have tested.

    Attributes:
        controls: every control with the run that supports it best.
        overdue: the controls whose last test is too old, or that were never tested.
        scenarios: the newest run of each runbook and class.
    """

    controls: list[Covered]
    overdue: list[Covered]
    scenarios: list[dict[str, Any]]


def coverage(
    home: Home, every_ms: int, *, count_lab: bool = False, reporter: Reporter = SILENT
) -> ControlCoverage:
    """Return which compliance controls and scenarios this state directory's runs have tested.

    Parameters:
        every_ms: how often a control must be tested.
        count_lab: accept a run in a lab as a test.
    """
    with home.open(only_reads=True) as store:
        mention_routine_runs(store, reporter)
        runs = all_facts(store, reporter)
    now_ms = home.clock().now_ms()
    controls = coverage_of(runs, read_actions_document(home.folder), count_lab=count_lab)
    overdue = [row for row in controls if row.is_overdue(now_ms, every_ms, lab_counts=count_lab)]
    return ControlCoverage(controls, overdue, scenarios_of(runs))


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


def all_facts(store: JournalStore, reporter: Reporter = SILENT) -> list[EvidenceFacts]:
    """Return the facts of every run except routine runs and daily checks, which test no recovery.

    A damaged run is reported and left out.
    """
    facts = []
    for root in (row.run for row in store.roots(routine=False)):
        try:
            if not is_check(store.first_record(root)):
                facts.append(read_sources(store, root).facts())
        except DrError as error:
            reporter.warning(f"⚠ {root} was left out: {error.message}")
    return facts
