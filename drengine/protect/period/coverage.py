"""Find which controls and scenarios the events of this machine and the kit have tested."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from drengine.evidence.controls.coverage import Coverage, Covered
from drengine.evidence.corrective_actions_store import read_actions_document
from drengine.evidence.period.actions import list_overdue
from drengine.evidence.report.compare import scenarios_of
from drengine.kit.kit import Kit
from drengine.protect.period.read_events import EventReader
from drengine.runs.reports.shared_records import read_team_actions


@dataclass(frozen=True, slots=True)
class ControlCoverage:
    """The controls and scenarios that events have tested.

    Attributes:
        controls: each control of the chosen frameworks, with the run that supports it best.
        overdue: the controls whose last test is too old, or that were never tested.
        scenarios: the newest run of each runbook and class.
    """

    controls: list[Covered]
    overdue: list[Covered]
    scenarios: list[dict[str, Any]]


def read_coverage(
    reader: EventReader,
    kit: Kit | None,
    frameworks: Sequence[str],
    every_ms: int,
    *,
    count_lab: bool = False,
) -> ControlCoverage:
    """Read all events, one at a time. What is damaged is added to `reader.unread`.

    Parameters:
        every_ms: how often a control must be tested.
        count_lab: accept a run in a lab as a test.
    """
    home = reader.home
    actions, unread_actions = read_team_actions(home, kit)
    reader.unread.extend(unread_actions)
    document = read_actions_document(home.folder) | {"actions": actions}
    now_ms = home.clock().now_ms()
    overdue_actions = list_overdue(actions, now_ms + 1, now_ms)
    coverage = Coverage(frameworks, count_lab=count_lab, overdue=overdue_actions)
    scenarios = []
    for event in reader.read(reader.list_events()):
        coverage.add(event.runs, document)
        for scenario in scenarios_of(event.runs):
            is_main = scenario["run"] == event.row.run  # it has the event's result, as in `trends`
            scenarios.append(scenario | {"result": event.row.headline} if is_main else scenario)
    scenarios.sort(key=lambda row: (row["ended_ms"], row["run"]))
    newest = {(row["runbook"], row["class"], row["lab"]): row for row in scenarios}
    controls = coverage.rows()
    overdue = [row for row in controls if row.is_overdue(now_ms, every_ms, lab_counts=count_lab)]
    return ControlCoverage(controls, overdue, [newest[key] for key in sorted(newest)])
