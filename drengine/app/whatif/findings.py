"""Show the check's findings in the rows of the table that they concern.

The what-if judges neither people nor the standby itself, so it can't disagree with the check.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from drengine.app.evidence.readiness import ReadinessRequest, assess_readiness
from drengine.app.home import Home
from drengine.app.recover.ways import FAIL_OVER, KEEPING_HSM, REBUILD
from drengine.app.reporter import Reporter
from drengine.errors import InputError
from drengine.evidence.report.readiness import HsmReadiness, Todo
from drengine.model.forecast import OPEN, SURVIVES, Forecast, LossForecast


def last_readiness(home: Home, hsm: str, reporter: Reporter) -> HsmReadiness | None:
    """Return what `ready` says about an HSM; None if it was never checked."""
    try:
        return assess_readiness(home, ReadinessRequest(hsm=hsm), reporter)[0]
    except InputError:
        return None


def with_findings(table: Forecast, findings: Sequence[Todo]) -> Forecast:
    """Return the table with each finding as a risk in the rows that it concerns.

    The what-if judges neither people nor the standby itself, so it can't disagree with the check.
    """
    rows = []
    for row in table.losses:
        concerning = [finding for finding in findings if row.way and _concerns(finding, row)]
        risks = dict.fromkeys((*row.risks, *(finding.message for finding in concerning)))
        # The remedy for what blocks a recovery comes before any other.
        change = concerning[0].advice if concerning and row.state == OPEN else row.best_change
        rows.append(replace(row, risks=tuple(risks), best_change=change))
    return replace(table, losses=tuple(rows))


def _concerns(finding: Todo, row: LossForecast) -> bool:
    """Return whether a finding of the daily check affects the recovery option of a row."""
    if row.state == SURVIVES:  # it needs neither custodians nor a standby
        return finding.rule == "roles"
    if finding.rule in ("custodians", "domain-file", "kit-domain"):
        return row.way in (REBUILD, FAIL_OVER)
    if finding.rule in ("standby", "standby-unread", "no-standby"):
        return row.way not in KEEPING_HSM
    return finding.rule == "roles"
