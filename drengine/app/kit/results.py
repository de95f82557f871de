"""Record the results of runs in the kit, and read them back.

The daily check and later runs may never see the machine that has a run's journal. So the kit has
each run's outcome, the succession that shows which HSM is in production after a recovery, and the
durations of the run's actions for later estimates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Final

from drengine.app.kit.inventories import put_inventory
from drengine.app.kit.kit import Kit
from drengine.app.status.copy_left import UnpurgedHsm, unpurged_hsm
from drengine.app.status.protection import Protection, protection_of
from drengine.app.status.recoveries import closing_inventory, finished_ms, recovery_of
from drengine.app.status.run_marks import note_daily_check
from drengine.engine.run_state import read_state
from drengine.errors import DrError
from drengine.evidence.facts.purpose import RESTORES_BACKUP, actions_of, needs_protection
from drengine.evidence.report.readiness import PROTECTION, Todo
from drengine.journal.cache import BoundedCache
from drengine.journal.codec import records_of
from drengine.journal.store import JournalStore
from drengine.kit.chain import Chain
from drengine.kit.records import KitRecord
from drengine.kit.signed import untrusted
from drengine.kit.succession import (
    HsmSuccession,
    ProductionHsm,
    changed_ms,
    followed_successions,
    production_hsm_after,
    read_succession,
)
from drengine.kit.version import OPERATOR
from drengine.model.canonical import sha256_hex
from drengine.model.facts import EvidenceFacts
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId
from drengine.model.known_inputs import as_names
from drengine.model.outcome import Verdict
from drengine.model.run import RunState, RunStatus, StepStatus
from drengine.model.runbook import RunClass
from drengine.trust.signatures import Signer

OUTCOMES: Final = "outcomes"
_SUCCESSIONS: Final = "successions"

_DURATIONS: Final = "durations"

_VERIFIED: Final[BoundedCache[tuple[str, tuple[str, ...], str], HsmSuccession]] = BoundedCache(64)
"""The last recoveries that were verified, by the digests of journal and kit versions, and operator.

Nothing else decides the result. So a changed journal or a revoked key is checked again.
"""

ActionDurations = dict[str, tuple[int, str]]
"""Action -> its duration in milliseconds, and the run in which that was measured."""


@dataclass(frozen=True, slots=True)
class RunOutcome:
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
    copy: UnpurgedHsm | None = None
    inventory: str = ""
    recovery: str = ""
    began_ms: int = 0
    covers: tuple[str, ...] = ()

    @property
    def ended_ms(self) -> int:
        """When the run ended, according to its findings; without findings, when it began."""
        return max((self.began_ms, *(todo.since_ms for todo in self.unprotected or ())))

    @classmethod
    def read(cls, record: KitRecord) -> RunOutcome:
        """Return the outcome in a record of the kit."""
        doc = record.body
        unprotected = doc["unprotected"]
        outcome = replace(cls(**doc), hsms=tuple(doc["hsms"]), covers=tuple(doc["covers"]))
        if unprotected is not None:
            unprotected = tuple(Todo(**finding) for finding in unprotected)
        copy = UnpurgedHsm(**doc["copy"]) if doc["copy"] else None
        return replace(outcome, unprotected=unprotected, copy=copy)


def summarize_run(store: JournalStore, state: RunState) -> RunOutcome:
    """Return a run's outcome, as the kit records it for checks that don't have the journal.

    Every outcome has the run's HSMs, and any HSM that it has left behind. An open incident adds
    when it began. A finished run adds whether it counts as a rehearsal and, if it is a real
    recovery or follows one up, what protection is still missing.
    """
    inputs = state.first_record["inputs"]
    is_incident = state.run_class is RunClass.INCIDENT
    hsms = tuple(
        str(inputs[name]).lower() for name in ("source_hsm", "target_hsm") if inputs.get(name)
    )
    outcome = RunOutcome(state.run, hsms, copy=unpurged_hsm(state))
    # The id of the finished recovery that this run is or follows up; empty if there is none.
    recovery = recovery_of(store, state)

    declares_loss = is_incident and "incident_at" in inputs
    if declares_loss and not recovery and not state.status.is_over:
        return replace(outcome, open_ms=state.created_ms)
    if state.status is not RunStatus.FINISHED or not inputs.get("target_hsm"):
        return outcome

    from drengine.evidence.bundle.folder import read_sources  # noqa: PLC0415 - loads the reports

    with suppress(DrError):  # damaged evidence proves no rehearsal, but must not hide a recovery
        facts = read_sources(store, state.run).facts()
        if _is_practice(facts):
            outcome = replace(outcome, practised_ms=facts.last.at_ms)
    if not recovery:
        return outcome

    outcome = replace(outcome, inventory=closing_inventory(store, state.run))
    first_record = store.first_record(recovery) if store.exists(recovery) else state.first_record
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
    """Return whether a run successfully restored an HSM from a backup, even if too slowly.

    Such a run counts as a rehearsal. Undeleting an HSM doesn't.
    """
    restores = any(step.action in RESTORES_BACKUP for run in facts.runs for step in run.steps)
    return restores and facts.verdict in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)


def record_result(kit: Kit, store: JournalStore, run: RunId, signer: Signer) -> None:
    """Queue a run's outcome and its closing inventory for `Kit.flush`.

    A finished recovery also adds the journal that proves which HSM is now in production. A finished
    recovery or rehearsal adds the durations of its actions.

    Call this whenever a run starts, stops or ends: an unfinished run may be an open incident, or
    have left a copy of the keys. Nothing is queued if the outcome is unchanged, the signer isn't an
    operator, or the run is routine or a tabletop exercise.
    """
    state = read_state(store, run)
    operator = kit.content.people.signer_in_role(signer.keyid, OPERATOR)
    if not operator or state.run_class in (RunClass.ROUTINE, RunClass.TABLETOP):
        return
    outcome = summarize_run(store, state)
    recorded_outcomes = (
        recorded for recorded in kit.parse_records(OUTCOMES, RunOutcome.read) if recorded.run == run
    )
    last_recorded = next(recorded_outcomes, RunOutcome(run, outcome.hsms))
    if outcome.unprotected is None:  # a later loss doesn't change what was found
        outcome = replace(outcome, unprotected=last_recorded.unprotected)
    if outcome == last_recorded:
        return

    if outcome.is_recovery:
        journal = _find_approved_journal(kit, store, run, operator)
        if journal:
            kit.put_record(_SUCCESSIONS, {"journal": kit.put_object(journal)}, signer)
    has_durations = outcome.practised_ms or outcome.is_recovery
    had_durations = last_recorded.practised_ms or last_recorded.is_recovery
    if has_durations and not had_durations:
        record_durations(kit, store, run, outcome.hsms, signer)
    if outcome.inventory:
        put_inventory(kit, outcome.hsms[-1], store.get_object(outcome.inventory), signer)
    kit.put_record(OUTCOMES, asdict(outcome), signer)
    note_daily_check(store, daily_check_follows(kit))


def _find_approved_journal(kit: Kit, store: JournalStore, run: RunId, operator: str) -> bytes:
    """Return the journal whose signed approvals prove which HSM a recovery put into service.

    In a region's failover, it may be the journal of a child run. If no journal proves that, this
    warns and returns empty bytes.
    """
    errors = []
    for row in store.runs(run):
        journal = b"".join(store.lines(row.run))
        try:
            verified_succession(kit, journal, operator)
        except ValueError as error:
            errors.append(error)
        else:
            return journal
    kit.reporter.warning(
        f"⚠ The daily check won't follow this recovery, because {errors[0]}. If another HSM is in"
        " production now, an owner sets 'hsm' in drengine.yaml, and runs: drengine init"
    )
    return b""


def daily_check_follows(kit: Kit) -> dict[RunId, bool]:
    """Return for each finished recovery in the kit whether the daily check has moved to its HSM.

    The check moves only if the kit has accepted the recovery's approvals as proof. Otherwise the
    recovery counts as not followed until an owner changes `hsm` in the configuration.
    """
    outcomes = [
        outcome for outcome in kit.parse_records(OUTCOMES, RunOutcome.read) if outcome.is_recovery
    ]
    if not outcomes:
        return {}
    followed = followed_successions(kit.chain, successions(kit))
    followed_moves = {(succession.source, succession.target) for succession in followed}
    production_hsm = followed[-1].target if followed else kit.content.config.hsm_name.lower()
    configured_ms = changed_ms(kit.chain).get("hsm", kit.chain[0].at_ms)

    def is_followed(recovery: RunOutcome) -> bool:
        source = recovery.hsms[0]
        target = recovery.hsms[-1]
        if target == production_hsm:
            return True
        if (source, target) in followed_moves:
            return True
        # An owner has set `hsm` since the recovery began.
        return recovery.began_ms < configured_ms

    return {RunId(outcome.run): is_followed(outcome) for outcome in outcomes}


def production_hsm_name(kit: Kit) -> str:
    """Return the name of the production HSM: the configured one, or its recovered successor.

    Only recoveries that were approved, and that an operator has signed into the kit, count.
    """
    return production_hsm_and_storage(kit).hsm


def successions(kit: Kit) -> list[HsmSuccession]:
    """Return the source and target HSM of each approved recovery that an operator has signed."""
    # An approver has signed these too, so one stolen key doesn't void them.
    recorded = kit.parse_records(_SUCCESSIONS, partial(_parse_succession, kit), with_revoked=True)
    return [succession for succession in recorded if succession]


def production_hsm_and_storage(kit: Kit, unsigned: Iterable[HsmSuccession] = ()) -> ProductionHsm:
    """Return the production HSM, and the backup storage settings that recoveries have changed.

    A setting is left out if an edit of `drengine.yaml` overrides it. So is the storage identity, if
    a SAS is configured.

    Parameters:
        unsigned: recoveries to count in addition to those that are signed in the kit.
    """
    production = production_hsm_after(kit.chain, (*successions(kit), *unsigned))
    overridden = set(kit.effective_edits)
    if kit.config.storage_sas:
        overridden.add("storage_identity")
    storage = {
        name: setting for name, setting in production.storage.items() if name not in overridden
    }
    return replace(production, storage=storage)


def _parse_succession(kit: Kit, record: KitRecord) -> HsmSuccession | None:
    """Return the recovery that a record's journal proves; None if that journal can't be read.

    Raises:
        ValueError: the journal proves no approved recovery.
    """
    journal = kit.get_object(record.body["journal"])
    return verified_succession(kit, journal, record.by) if journal else None


def verified_succession(kit: Kit, journal: bytes, operator: str) -> HsmSuccession:
    """Return the source and target HSM of a recovery, as proven by the approvals in its journal.

    Parameters:
        operator: the name of whoever signed the journal into the kit; empty if no one has.

    Raises:
        ValueError: the journal shows no finished and validly approved recovery of this estate; the
            message says why.
    """
    key = (sha256_hex(journal), tuple(version.digest for version in kit.chain), operator)
    succession = _VERIFIED.get(key)
    if succession is None:
        succession = _verify_succession(journal, kit.chain, operator)
        _VERIFIED.put(key, succession)
    return succession


def _verify_succession(journal: bytes, chain: Chain, operator: str) -> HsmSuccession:
    with untrusted():
        records = list(records_of(journal.splitlines(keepends=True)))
        first_record = as_first_record(records[0])
        if not needs_protection(
            actions_of(first_record), first_record["inputs"], first_record["class"]
        ):
            raise ValueError("its run isn't a recovery")
        return read_succession(records, chain, operator)


@dataclass(frozen=True, slots=True)
class Durations:
    """The longest time of each action in one run, from its request to its verified end."""

    run: str
    hsms: list[str]
    is_lab: bool
    actions: dict[str, int]


def record_durations(
    kit: Kit, store: JournalStore, run: RunId, hsms: Iterable[str], signer: Signer
) -> None:
    """Queue the durations of a finished run and its children for `Kit.flush`."""
    states = [read_state(store, row.run) for row in store.runs(run)]
    longest_ms: dict[str, int] = {}
    for state in states:
        for name, action in state.first_record.get("actions", {}).items():
            step = state.steps[name]
            if step.status is StepStatus.SUCCEEDED and step.intent_at_ms and step.ended_ms:
                longest_ms[action] = max(
                    step.ended_ms - step.intent_at_ms, longest_ms.get(action, 0)
                )
    is_lab = bool(states[0].first_record["cloud"].get("lab"))
    if longest_ms:
        kit.put_record(_DURATIONS, asdict(Durations(run, list(hsms), is_lab, longest_ms)), signer)


def read_durations(kit: Kit, hsm: str) -> ActionDurations:
    """Return the most recently recorded duration of each action for an HSM.

    Durations from a lab count only for a lab's kit, and durations from Azure only for a real one.
    """
    newest: ActionDurations = {}
    for durations in kit.parse_records(_DURATIONS, lambda record: Durations(**record.body)):
        if hsm.lower() in durations.hsms and durations.is_lab == kit.content.is_lab:
            recorded = {action: (ms, durations.run) for action, ms in durations.actions.items()}
            newest = recorded | newest
    return newest
