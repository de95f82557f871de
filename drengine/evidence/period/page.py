"""Render the record of a period as one HTML page, without scripts or other files."""

from collections.abc import Mapping, Sequence

from drengine.common.ids import RunId
from drengine.estate.recovery.rows import Health
from drengine.evidence.controls.coverage import NOT_REVIEWED
from drengine.evidence.period import answers
from drengine.evidence.period.chart import lay_out_days, lay_out_times
from drengine.evidence.period.checks import BackupDay, FindingRow
from drengine.evidence.period.report import PeriodReport
from drengine.evidence.report.render import render_page
from drengine.evidence.text import day


def render_period(
    report: PeriodReport,
    *,
    links: Mapping[RunId, str] = frozendict(),
    is_package: bool = False,
) -> str:
    """Return the record of a period. `verify` renders it again, so it depends on nothing else.

    Parameters:
        links: the relative address of each event's own record, by the event's id.
        is_package: the page is part of a signed package.
    """
    in_azure = [event for event in report.events if not event.is_lab]
    in_lab = [event for event in report.events if event.is_lab]
    return render_page(
        "period.html.j2",
        report=report,
        answers=answers.list_answers(report),
        days=answers.describe_period(report),
        in_azure=in_azure,
        in_lab=in_lab,
        lab_runs={run for event in in_lab for run in event.runs},
        is_only_lab=not in_azure and (bool(in_lab) or report.checks.is_lab),
        azure_chart=lay_out_times(in_azure),
        lab_chart=lay_out_times(in_lab),
        calendar=lay_out_days(report.period, report.checks.days),
        findings=_group_returns(report.checks.findings),
        links=links,
        is_package=is_package,
        not_reviewed=NOT_REVIEWED,
        day=day,
        describe_value=answers.describe_value,
        describe_objective=answers.describe_objective,
        BackupDay=BackupDay,
        Health=Health,
    )


def _group_returns(findings: Sequence[FindingRow]) -> list[list[FindingRow]]:
    """Return each finding with its returns, the oldest first. An acceptance keeps its own row."""
    groups: dict[str | int, list[FindingRow]] = {}
    for number, finding in enumerate(findings):
        stands_alone = finding.accepted_by or not finding.key
        groups.setdefault(number if stands_alone else finding.key, []).append(finding)
    return list(groups.values())
