"""Store the daily table in the kit, and report the ways that no longer work."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from drengine.app.kit.history import WAY_RULE
from drengine.app.kit.kit import Kit
from drengine.app.recover.find_ways import RecoverRequest
from drengine.app.sign_in import SignIn
from drengine.app.whatif.forecast import forecast
from drengine.evidence.report.readiness import Todo
from drengine.kit.signed import untrusted
from drengine.model.canonical import canonical, parse_strict
from drengine.model.findings import counted
from drengine.model.forecast import (
    BLOCKED,
    OPEN,
    REGION_LOST,
    SURVIVES,
    UNKNOWN,
    Forecast,
    LossForecast,
    minutes,
)
from drengine.trust.signatures import Signer

_FOLDER: Final = "forecasts"
_DETAILS: Final = "Details: drengine recover --what-if"


def last_forecast(kit: Kit, hsm: str) -> Forecast | None:
    """Return the newest readable what-if table of an HSM in the kit; None if there is none."""
    for record in kit.records(f"{_FOLDER}/{hsm.lower()}", by_job=True):
        try:
            with untrusted():
                if data := kit.get_object(record.body["sha256"]):
                    return Forecast.from_json(parse_strict(data.decode()))
        except ValueError as error:
            kit.skip(record.name, str(error))
    return None


def daily_forecast(kit: Kit, hsm: str, sign_in: SignIn, signer: Signer) -> Forecast:
    """Plan each loss, and queue the table for `Kit.flush`. Each row notes if it ever worked."""
    table = forecast(kit.home, RecoverRequest(hsm, kit=kit), sign_in, is_job=True)
    last = last_forecast(kit, hsm)
    earlier_rows = last.losses if last else ()
    worked_before = {
        row.loss for row in earlier_rows if row.was_open or row.state in (OPEN, SURVIVES)
    }
    rows = (replace(row, was_open=row.loss in worked_before) for row in table.losses)
    table = replace(table, losses=tuple(rows))
    body = {"sha256": kit.put_object(canonical(table.to_json()))}
    kit.put_record(f"{_FOLDER}/{hsm.lower()}", body, signer)
    return table


def _is_finding(row: LossForecast) -> bool:
    """Return whether a row without a working recovery option is a finding."""
    if row.state not in (BLOCKED, UNKNOWN):
        return False
    if row.was_open:
        return True
    # Not every estate is built to outlive a region.
    return row.state == BLOCKED and row.loss != REGION_LOST


def forecast_findings(table: Forecast) -> Iterator[Todo]:
    """Yield a finding for each loss whose recovery fails, or is slower than its objective."""
    for row in table.losses:
        advice = f"{row.best_change.rstrip('.')}. {_DETAILS}".removeprefix(". ")
        if _is_finding(row):
            rule = f"{WAY_RULE}{row.loss.replace(' ', '-')}"
            yield Todo(rule, _summarize_row(row), advice)
        elif row.is_too_slow:
            text = f"if {row.loss}: the keys would take longer than the objective of"
            yield Todo("what-if-time", f"{text} {minutes(row.objective_ms or 0)}", advice)


def forecast_remarks(table: Forecast) -> Iterator[str]:
    """Yield one line for each loss that is no finding. A risk of several losses is named once."""
    named_risks: set[str] = set()
    for row in (row for row in table.losses if not _is_finding(row)):
        risks = [risk for risk in row.risks if risk not in named_risks]
        if repeated := len(row.risks) - len(risks):
            risks.append(f"also {counted(repeated, 'risk')} named above")
        if row.state == OPEN:  # no other line shows its risks
            named_risks.update(row.risks)
        yield _summarize_row(replace(row, risks=tuple(risks)))
    if not table.permissions_of:
        yield table.permissions


def _summarize_row(row: LossForecast) -> str:
    if row.state == SURVIVES:
        failover = f"; its failover groups need {row.way}" if row.way else ""
        return f"if {row.loss}: {row.title}{failover}"
    if row.state != OPEN:
        problem = (
            f"{row.way or 'recovery'} is blocked" if row.state == BLOCKED else "planning failed"
        )
        return f"if {row.loss}: {problem}: {'; '.join(row.obstacles)}"
    parts = [f"{row.way}, keys back in about {minutes(row.keys_back_ms or 0)}"]
    if not row.auto_heal_met:
        parts.append("too late for auto-heal")
    if row.left_behind:
        parts.append(f"{len(row.left_behind)} left behind")
    return f"if {row.loss}: {'; '.join((*parts, *row.risks))}"
