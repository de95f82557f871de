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
    """What one run means for later checks.

    Attributes:
        hsms: its source and its target, in lower case.
        open_ms: when it began, if it is an incident that hasn't ended.
        practised_ms: when it ended, if it restored a backup successfully.
        is_recovery: it is a finished incident that has put its target into service.
        unprotected: what is missing since a recovery; None if the run doesn't show that.
        inventory: SHA-256 of its closing inventory.
        recovery: the finished recovery that it is or follows up.
        began_ms: when it began, if it has a `recovery`.
        covers: the earlier recoveries whose inventories it has compared, too.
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
        """When it ended, which its findings show; if it has none, when it began."""
        return max((self.began_ms, *(todo.since_ms for todo in self.unprotected or ())))

    @classmethod
    def read(cls, record: KitRecord) -> Outcome:
        """Return the outcome in a record of the kit."""
        doc, todo = record.body, record.body["unprotected"]
        return replace(
            cls(**doc),
            hsms=tuple(doc["hsms"]),
            covers=tuple(doc["covers"]),
            unprotected=None if todo is None else tuple(Todo(**one) for one in todo),
            copy=CopyLeft(**doc["copy"]) if doc["copy"] else None,
        )


def outcome_of(store: JournalStore, state: RunState) -> Outcome:
    """Return what a run means so far."""
    inputs, is_incident = state.first_record["inputs"], state.run_class is RunClass.INCIDENT
    hsms = tuple(
        str(inputs[one]).lower() for one in ("source_hsm", "target_hsm") if inputs.get(one)
    )
    found = Outcome(state.run, hsms, copy=copy_left(state))
    recovery = recovery_of(store, state)
    if is_incident and "incident_at" in inputs and not recovery and not state.status.is_over:
        return replace(found, open_ms=state.created_ms)
    if state.status is not RunStatus.FINISHED or not inputs.get("target_hsm"):
        return found
    with suppress(DrError):  # damaged evidence proves no rehearsal, but must not hide a recovery
        if _is_practice(facts := read_sources(store, state.run).facts()):
            found = replace(found, practised_ms=facts.last.at_ms)
    if not recovery:
        return found
    found = replace(found, inventory=closing_inventory(store, state.run))
    first = (
        as_first_record(next(store.read(recovery)))
        if store.exists(recovery)
        else state.first_record
    )
    if first["class"] != RunClass.INCIDENT:  # a drill's source may still be in production
        return found
    now = protection_of(store, recovery, with_daily_check=False)  # the check knows that itself
    missing = None if now.superseded_by else tuple(_unprotected(now, finished_ms(store, state.run)))
    covers = tuple(as_names(inputs.get("earlier_recoveries"))) if now.found else ()
    found = replace(found, recovery=recovery, began_ms=state.created_ms, covers=covers)
    return replace(found, is_recovery=recovery == state.run, unprotected=missing)


def _unprotected(protection: Protection, since_ms: int) -> Iterator[Todo]:
    """Yield a finding for each thing that is missing since a recovery."""
    for missing in () if protection.is_protected else protection.missing:
        text = f"not protected since the recovery {protection.recovery}: {missing.what}"
        commands = dict.fromkeys(filter(None, (missing.command, protection.command)))
        yield Todo(PROTECTION, text, "; then: ".join(commands), since_ms=since_ms)


def _is_practice(facts: EvidenceFacts) -> bool:
    """Whether a run restored an HSM from its backup; recovering a deleted one doesn't count."""
    restores = any(step.action in RESTORES_BACKUP for run in facts.runs for step in run.steps)
    return restores and facts.verdict in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)
