"""Say in plain words what a run did for a standby HSM, and for the consumers of the keys."""

from __future__ import annotations

from collections.abc import Iterator

from drengine.evidence.facts.json_fields import mapping, text
from drengine.evidence.report.results import consumers_of, found_by, shown_of
from drengine.evidence.text import duration, enumerated, minute
from drengine.model.facts import EvidenceFacts
from drengine.model.findings import counted
from drengine.model.times import instant_ms


def refreshed(facts: EvidenceFacts) -> Iterator[str]:
    """Yield which keys a standby has received, and whether they work and are linked."""
    for action in ("standby.refresh", "proof.copy", "sql.name_unlinked"):
        message = found_by(facts, action)
        if not message:
            continue
        if action == "standby.refresh":  # it begins with the name of an HSM, which keeps its case
            yield f"{message}."
        else:
            yield f"{message[0].upper()}{message[1:]}."


def taken_over(facts: EvidenceFacts) -> Iterator[str]:
    """Yield how old the standby's keys are, and what the databases have kept."""
    taken_ms = instant_ms(mapping(shown_of(facts).get("standby")).get("refreshed_at"))
    if taken_ms is not None and facts.incident is not None:
        age_ms = facts.incident.at_ms - taken_ms
        reference = "the incident" if facts.incident.is_named else "the plan"
        when = f"{duration(abs(age_ms))} {'before' if age_ms >= 0 else 'after'} {reference}"
        yield f"The standby's keys are those of {minute(taken_ms)}, {when}."
    if facts.databases:
        if message := found_by(facts, "sql.lost_settings"):
            yield f"Failover groups and backups were read: {message}."
        else:
            yield "Failover groups and backups were not read."


def switched(facts: EvidenceFacts) -> Iterator[str]:
    """Yield how many consumers use the other HSM now, and name the rest."""
    if rows := consumers_of(facts):
        unswitched = [row.name for row in rows if not row.is_switched]
        rest = f"; not switched: {enumerated(unswitched)}" if unswitched else ""
        count = f"{len(rows) - len(unswitched)} of {counted(len(rows), 'consumer')}"
        yield f"Beside SQL Managed Instances, {count} switched{rest}."


def old_key_lived(facts: EvidenceFacts) -> Iterator[str]:
    """Yield what a switch did not prove if the old HSM still existed at the time."""
    source = mapping(shown_of(facts).get("source-hsm"))
    if source.get("exists") and any(row.is_switched for row in consumers_of(facts)):
        name = text(source.get("name"))
        yield f"That consumers can be switched without their old key: {name} was still there."
