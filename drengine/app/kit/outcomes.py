"""Summarize a run for the daily check, which may never see the home that has its journal."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from drengine.app.status.copy_left import CopyLeft, copy_left
from drengine.app.status.protection import Protection, protection_of
from drengine.app.status.recoveries import closing_inventory, finished_ms, recovery_of
from drengine.errors import DrError
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.facts.purpose import RESTORES_BACKUP
from drengine.evidence.report.readiness import PROTECTION, Todo
from drengine.journal.store import JournalStore
from drengine.kit.records import KitRecord
from drengine.model.facts import EvidenceFacts
from drengine.model.first_record import as_first_record
from drengine.model.known_inputs import as_names
from drengine.model.run import RunState, RunStatus
from drengine.model.runbook import RunClass
from drengine.model.verdict import Verdict


@dataclass(frozen=True, slots=True)
class Outcome:
    """A summary of one run for later checks, which may never see the run's journal.

    Attributes:
        hsms: the run's source and target, in lower case.
        open_ms: when the run began, if it is an incident that hasn't ended.
        practised_ms: when the run ended, if it restored a backup successfully.
        is_recovery: the run is a finished incident that has put its target into service.
        unprotected: the protection that is missing since a recovery; None if that is unknown.
        copy: the HSM that the run has left behind, if any.
        inventory: the SHA-256 of the run's closing inventory.
        recovery: the finished recovery that the run is, or follows up.
        began_ms: when the run began, if it has a `recovery`.
        covers: the earlier recoveries whose inventories the run has also compared.
    """

    run: str
    hsms: tuple[str, ...]
    open_ms: int = 0
    practised_ms: int = 0
    is_recovery: bool = False
    unprotected: tuple[Todo, ...] | None = None
    copy: CopyLeft | None = None
    inventory: str = ""
    recovery: str = ""
    began_ms: int = 0
    covers: tuple[str, ...] = ()

    @property
    def ended_ms(self) -> int:
        """When the run ended, according to its findings; without findings, when it began."""
        return max((self.began_ms, *(todo.since_ms for todo in self.unprotected or ())))

    @classmethod
    def read(cls, record: KitRecord) -> Outcome:
        """Return the outcome in a record of the kit."""
        doc = record.body
        unprotected = doc["unprotected"]
        outcome = replace(cls(**doc), hsms=tuple(doc["hsms"]), covers=tuple(doc["covers"]))
        if unprotected is not None:
            unprotected = tuple(Todo(**finding) for finding in unprotected)
        copy = CopyLeft(**doc["copy"]) if doc["copy"] else None
        return replace(outcome, unprotected=unprotected, copy=copy)


def outcome_of(store: JournalStore, state: RunState) -> Outcome:
    """Summarize a run in its current state."""
    inputs = state.first_record["inputs"]
    is_incident = state.run_class is RunClass.INCIDENT
    hsms = tuple(
        str(inputs[name]).lower() for name in ("source_hsm", "target_hsm") if inputs.get(name)
    )
    outcome = Outcome(state.run, hsms, copy=copy_left(state))
    recovery = recovery_of(store, state)

    declares_loss = is_incident and "incident_at" in inputs
    if declares_loss and not recovery and not state.status.is_over:
        return replace(outcome, open_ms=state.created_ms)
    if state.status is not RunStatus.FINISHED or not inputs.get("target_hsm"):
        return outcome

    with suppress(DrError):  # damaged evidence proves no rehearsal, but must not hide a recovery
        facts = read_sources(store, state.run).facts()
        if _is_practice(facts):
            outcome = replace(outcome, practised_ms=facts.last.at_ms)
    if not recovery:
        return outcome

    outcome = replace(outcome, inventory=closing_inventory(store, state.run))
    if store.exists(recovery):
        first_record = as_first_record(next(store.read(recovery)))
    else:
        first_record = state.first_record
    if first_record["class"] != RunClass.INCIDENT:  # a drill's source may still be in production
        return outcome

    # The daily check knows itself whether it follows the recovery.
    protection = protection_of(store, recovery, with_daily_check=False)
    unprotected = None
    if not protection.superseded_by:
        unprotected = tuple(_missing_protection_findings(protection, finished_ms(store, state.run)))
    covers = tuple(as_names(inputs.get("earlier_recoveries"))) if protection.found else ()
    return replace(
        outcome,
        recovery=recovery,
        began_ms=state.created_ms,
        covers=covers,
        is_recovery=recovery == state.run,
        unprotected=unprotected,
    )


def _missing_protection_findings(protection: Protection, since_ms: int) -> Iterator[Todo]:
    """Yield a finding for each part of the protection that is missing since a recovery."""
    if protection.is_protected:
        return
    for missing in protection.missing:
        text = f"not protected since the recovery {protection.recovery}: {missing.what}"
        commands = dict.fromkeys(filter(None, (missing.command, protection.command)))
        yield Todo(PROTECTION, text, "; then: ".join(commands), since_ms=since_ms)


def _is_practice(facts: EvidenceFacts) -> bool:
    """Return whether a run restored an HSM from a backup. Undeleting an HSM doesn't count."""
    restores = any(step.action in RESTORES_BACKUP for run in facts.runs for step in run.steps)
    return restores and facts.verdict in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)
