"""Record the results of runs in the kit, and read them back.

The daily check and later runs may never see the machine that has a run's journal. So the kit has
each run's outcome, the succession that shows which HSM is in production after a recovery, and the
durations of the run's actions and waits for later estimates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any, Final

from drengine.common.canonical_json import JsonObject, sha256_hex
from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.common.text import one_line
from drengine.engine.journal.cache import BoundedCache
from drengine.engine.journal.codec import records_of
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.first_record import as_first_record
from drengine.engine.state.run import RunState, RunStatus, StepStatus
from drengine.engine.trust.signatures import Signer
from drengine.estate.check_findings import PROTECTION, Todo
from drengine.estate.hsm.production import HsmSuccession, Production, SuccessionKind
from drengine.estate.recovery.outcome import Verdict
from drengine.estate.recovery.purpose import (
    RESTORES_BACKUP,
    actions_of,
    needs_protection,
    only_switches,
)
from drengine.estate.recovery.unpurged_hsm import UnpurgedHsm, unpurged_hsm
from drengine.evidence.facts.time_parts import find_undriven
from drengine.evidence.facts.types import EvidenceFacts
from drengine.kit.format.chain import Chain
from drengine.kit.format.records import CHECKS, KitRecord
from drengine.kit.format.signed import untrusted
from drengine.kit.format.succession import (
    ProductionHsm,
    changed_ms,
    changed_storage,
    production_after,
    read_succession,
)
from drengine.kit.format.version import OPERATOR, OWNER
from drengine.kit.inventories import put_inventory
from drengine.kit.kit import Kit
from drengine.kit.retirements import find_retirement, put_retirement
from drengine.runbook.types.known_inputs import as_names
from drengine.runbook.types.runbook import RunClass
from drengine.runs.history.durations import MeasuredDurations, add_earlier, measure_people
from drengine.runs.history.protection import Protection, protection_of
from drengine.runs.history.recoveries import (
    closing_inventory,
    earlier_attempts,
    finished_ms,
    has_switched,
    recovery_of,
)
from drengine.runs.history.run_marks import note_daily_check, note_daily_container

NEEDED_HSMS: Final = "needed_hsms"
"""The member of a check's record that `read_needed_hsms` returns; absent if it is empty."""

OUTCOMES: Final = "outcomes"
_SUCCESSIONS: Final = "successions"
_SWITCHES: Final = "switches"
_DURATIONS: Final = "durations"

_VERIFIED: Final[BoundedCache[tuple[str, tuple[str, ...], str], HsmSuccession]] = BoundedCache(64)
"""The last recoveries that were verified, by the digests of journal and kit versions, and operator.

Nothing else decides the result. So a changed journal or a revoked key is checked again.
"""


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


def summarize_run(
    store: JournalStore, state: RunState, *, is_being_signed: bool = False
) -> RunOutcome:
    """Return a run's outcome, as the kit records it for checks that don't have the journal.

    Every outcome has the run's HSMs, and any HSM that it has left behind. An open incident adds
    when it began. A finished run adds whether it counts as a rehearsal and, if it is a real
    recovery or follows one up, what protection is still missing. With `is_being_signed`, that
    doesn't include an operator's signature on this run.
    """
    inputs = state.first_record["inputs"]
    is_incident = state.run_class is RunClass.INCIDENT
    hsms = tuple(
        str(inputs[name]).lower() for name in ("source_hsm", "target_hsm") if inputs.get(name)
    )
    outcome = RunOutcome(state.run, hsms, copy=unpurged_hsm(state))
    # The id of the finished recovery that this run is or follows up; empty if there is none.
    recovery = recovery_of(store, state)

    declares_loss = (
        is_incident and "incident_at" in inputs and not only_switches(state.first_record)
    )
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
    being_signed = state.run if is_being_signed else ""
    protection = protection_of(store, recovery, with_daily_check=False, being_signed=being_signed)
    unprotected = None
    if not protection.is_superseded:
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
    steps = (step for run in facts.runs for step in run.steps if step.action in RESTORES_BACKUP)
    restores = any(step.status != "skipped" for step in steps)  # a candidate may have had its keys
    return restores and facts.verdict in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)


def record_result(kit: Kit, store: JournalStore, run: RunId, signer: Signer) -> None:
    """Queue a run's outcome and its closing inventory for `Kit.flush`.

    A finished recovery also adds the journal that proves which HSM is now in production, and an
    unfinished one adds it once it has switched a consumer. A finished recovery or rehearsal adds
    the durations of its actions, and how long it waited for people.

    Call this whenever a run starts, stops or ends: an unfinished run may be an open incident, or
    have left a copy of the keys. Nothing is queued if the outcome is unchanged, the signer isn't an
    operator, or the run is routine or a tabletop exercise.
    """
    state = read_state(store, run)
    operator = kit.content.people.signer_in_role(signer.keyid, OPERATOR)
    if not operator or state.run_class in (RunClass.ROUTINE, RunClass.TABLETOP):
        return
    _record_partial_switch(kit, store, state, operator, signer)
    if retirement := find_retirement(store, state):
        put_retirement(kit, retirement, signer)
    outcome = summarize_run(store, state, is_being_signed=True)
    recorded_outcomes = (
        recorded for recorded in kit.parse_records(OUTCOMES, RunOutcome.read) if recorded.run == run
    )
    last_recorded = next(recorded_outcomes, RunOutcome(run, outcome.hsms))
    if outcome.unprotected is None:  # a later loss doesn't change what was found
        outcome = replace(outcome, unprotected=last_recorded.unprotected)
    if outcome == last_recorded:
        return

    if outcome.is_recovery:
        _record_succession(kit, store, run, operator, signer)
    has_durations = outcome.practised_ms or outcome.is_recovery
    had_durations = last_recorded.practised_ms or last_recorded.is_recovery
    if has_durations and not had_durations:
        record_durations(kit, store, run, outcome.hsms, signer)
    # Storing an inventory again would make it newer than those of later checks.
    if outcome.inventory and outcome.inventory != last_recorded.inventory:
        put_inventory(kit, outcome.hsms[-1], store.get_object(outcome.inventory), signer)
    kit.put_record(OUTCOMES, asdict(outcome), signer)
    followed = daily_check_follows(kit)
    note_daily_check(store, followed)
    note_daily_container(store, followed, daily_container(kit))


def _record_succession(
    kit: Kit, store: JournalStore, run: RunId, operator: str, signer: Signer
) -> None:
    """Queue the journal that proves a finished recovery; warn if there is none."""
    try:
        journal = _find_approved_journal(kit, store, run, operator, SuccessionKind.RECOVERY)
    except ValueError as error:
        kit.reporter.warning(
            f"⚠ The daily check won't follow this recovery, because {error}. If another HSM is in"
            " production now, an owner sets 'hsm' in drengine.yaml, and runs: drengine init"
        )
    else:
        kit.put_record(_SUCCESSIONS, {"journal": kit.put_object(journal)}, signer)


def _record_partial_switch(
    kit: Kit, store: JournalStore, state: RunState, operator: str, signer: Signer
) -> None:
    """Queue a record when an unfinished recovery, or a switch, has moved its first consumer.

    A record without a journal replaces it once the recovery has finished, or all is undone.
    Without a signed approval nothing is queued, and the daily check reports the consumer instead.
    """
    run = state.run
    first_record = state.first_record
    is_switch = state.run_class is RunClass.INCIDENT and only_switches(first_record)
    is_recovery = needs_protection(
        actions_of(first_record), first_record["inputs"], state.run_class
    )
    if not (is_switch or is_recovery):
        return
    is_partial = (is_switch or state.status is not RunStatus.FINISHED) and has_switched(store, run)
    recorded = _recorded_switches(kit).get(run)
    if is_partial == (recorded is not None):
        return
    if recorded and recorded.kind is SuccessionKind.RETURN and state.status is RunStatus.FINISHED:
        return  # a return needs no consumer that had to be switched
    if not is_partial:
        kit.put_record(_SWITCHES, {"run": run, "journal": ""}, signer)
        return
    with suppress(ValueError):
        journal = _find_approved_journal(kit, store, run, operator, SuccessionKind.PARTIAL_SWITCH)
        kit.put_record(_SWITCHES, {"run": run, "journal": kit.put_object(journal)}, signer)


def record_empty_return(kit: Kit, store: JournalStore, run: RunId, signer: Signer) -> None:
    """Queue an operator's statement that a finished switch has found all consumers on its target.

    Nothing is queued without a signed approval, or unless that HSM was in production before.
    """
    operator = kit.content.people.signer_in_role(signer.keyid, OPERATOR)
    if not operator:
        return
    with suppress(ValueError):
        journal = _find_approved_journal(kit, store, run, operator, SuccessionKind.SWITCH)
        way_back = replace(_verified_run(kit, journal, operator), kind=SuccessionKind.RETURN)
        if way_back in read_production(kit, [way_back]).returns:
            _put_return(kit, {"run": run, "journal": kit.put_object(journal)}, signer)


def _put_return(kit: Kit, switch: JsonObject, signer: Signer) -> None:
    # Only a run's newest record counts, and that of its switch may be of this very millisecond.
    now_ms = kit.home.clock().now_ms()
    kit.put_record(_SWITCHES, {**switch, "is_return": True}, signer, after_ms=now_ms)


def record_return(kit: Kit, source: str, target: str, signer: Signer) -> None:
    """Queue an operator's statement that the last approved switch has left no consumer on `source`.

    Nothing is queued unless the kit has such a switch, and it then makes `target` the production
    HSM again. The names are in lower case.
    """
    wanted = (source, target, SuccessionKind.SWITCH)
    switches = [
        switch
        for switch in read_production(kit).partial_switches
        if (switch.source, switch.target, switch.kind) == wanted
    ]
    if not switches:
        return
    way_back = replace(switches[-1], kind=SuccessionKind.RETURN)
    if way_back not in read_production(kit, [way_back]).returns:
        return
    for run, body in kit.parse_records(_SWITCHES, lambda record: (record.body["run"], record.body)):
        if run == way_back.run:
            _put_return(kit, body, signer)
            return


def _find_approved_journal(
    kit: Kit, store: JournalStore, run: RunId, operator: str, kind: SuccessionKind
) -> bytes:
    """Return the journal whose signed approvals prove which HSM a recovery put into service.

    In a region's failover, it may be the journal of a child run. For a partial switch, the run need
    not have finished.

    Raises:
        ValueError: no journal proves that; the message says why.
    """
    verify = verified_succession if kind is SuccessionKind.RECOVERY else _verified_run
    errors = []
    for row in store.runs(run):
        journal = b"".join(store.lines(row.run))
        try:
            verify(kit, journal, operator)
        except ValueError as error:
            errors.append(error)
        else:
            return journal
    raise errors[0]


def read_needed_hsms(kit: Kit) -> dict[str, str]:
    """Return the left-over HSMs that the last check found to be needed, each with the reason."""
    newest = next(kit.records(CHECKS, by_job=True), None)
    needed = newest.body.get(NEEDED_HSMS) if newest and isinstance(newest.body, dict) else None
    if not isinstance(needed, dict):
        return {}
    return {hsm: one_line(str(why)) for hsm, why in needed.items()}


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
    production = read_production(kit)
    followed_moves = {(recovery.source, recovery.target) for recovery in production.recoveries}
    configured_ms = changed_ms(kit.chain).get("hsm", kit.chain[0].at_ms)

    def is_followed(recovery: RunOutcome) -> bool:
        source = recovery.hsms[0]
        target = recovery.hsms[-1]
        if target == production.hsm.lower():
            return True
        if (source, target) in followed_moves:
            return True
        if production.find_return_from(target, recovery.began_ms):
            return True
        # An owner has set `hsm` since the recovery began.
        return recovery.began_ms < configured_ms

    return {RunId(outcome.run): is_followed(outcome) for outcome in outcomes}


def daily_container(kit: Kit) -> str:
    """Return the container of the daily backups, without the edits that only this machine has."""
    storage = changed_storage(kit.chain, read_production(kit).recoveries)
    return storage.get("container_url", kit.content.config.container_url)


def read_production(kit: Kit, unsigned: Iterable[HsmSuccession] = ()) -> Production:
    """Return the production HSM, and the other HSMs that unfinished runs have put into service.

    Only owners' signatures count, and approved runs that an operator has signed into the kit.

    Parameters:
        unsigned: recoveries to count in addition to those that are signed in the kit.
    """
    switches = _recorded_switches(kit).values()
    return production_after(kit.chain, (*successions(kit), *switches, *unsigned))


def production_hsm_name(kit: Kit) -> str:
    """Return the name of the production HSM: the configured one, or its recovered successor."""
    return read_production(kit).hsm


def successions(kit: Kit) -> list[HsmSuccession]:
    """Return the source and target HSM of each approved recovery that an operator has signed."""
    # An approver has signed these too, so one stolen key doesn't void them.
    recorded = kit.parse_records(_SUCCESSIONS, partial(_parse_succession, kit), with_revoked=True)
    return [succession for succession in recorded if succession]


def _recorded_switches(kit: Kit) -> dict[str, HsmSuccession]:
    """Return each approved switch or unfinished recovery that has moved a consumer, by its id."""
    newest: dict[str, HsmSuccession | None] = {}
    for run, switch in kit.parse_records(_SWITCHES, partial(_parse_switch, kit), with_revoked=True):
        newest.setdefault(run, switch)
    return {run: switch for run, switch in newest.items() if switch}


def _parse_switch(kit: Kit, record: KitRecord) -> tuple[str, HsmSuccession | None]:
    """Return a record's run and its partial switch; None if it is withdrawn or can't be read.

    Raises:
        ValueError: the journal proves no approved recovery, a revoked key withdraws the switch, or
            someone other than the kit's first owner has carried it over.
    """
    if record.is_revoked and not record.body["journal"]:
        raise ValueError("a revoked key can't stop the backups of an HSM")
    if carried := record.body.get("carried"):
        return _parse_carried_switch(kit, record, carried)
    journal = kit.get_object(record.body["journal"])
    if not journal:
        return str(record.body["run"]), None
    switch = _verified_run(kit, journal, record.by)
    if switch.kind is not SuccessionKind.SWITCH:
        return switch.run, replace(switch, kind=SuccessionKind.PARTIAL_SWITCH)
    if record.body.get("is_return"):
        return switch.run, replace(switch, kind=SuccessionKind.RETURN)
    return switch.run, switch


def carry_switches(switches: Iterable[HsmSuccession], kit: Kit, signer: Signer) -> None:
    """Queue an old kit's partial switches for a new one, unless that has them.

    Only the old kit's versions can verify their journals, so the new kit's owner vouches for them.
    """
    recorded = _recorded_switches(kit)
    for switch in switches:
        if switch.run not in recorded:
            # The new kit begins with the HSM in production now, which may be a later one.
            source = kit.chain[0].content.config.hsm_name.lower()
            carried = {
                "source": source,
                "target": switch.target,
                "at_ms": switch.at_ms,
                "storage": dict(switch.storage),
            }
            kit.put_record(
                _SWITCHES, {"run": switch.run, "journal": "", "carried": carried}, signer
            )


def _parse_carried_switch(kit: Kit, record: KitRecord, doc: Any) -> tuple[str, HsmSuccession]:
    """Return the run and the partial switch that `carry_switches` has recorded.

    Raises:
        ValueError: the signer wasn't an owner when the kit was created.
    """
    first_owners = kit.chain[0].content.people.with_role(OWNER)
    if record.by not in (owner.name for owner in first_owners):
        raise ValueError("only the owner who created the kit can carry a switch over")
    run = str(record.body["run"])
    storage = {name: str(value) for name, value in doc["storage"].items()}
    source, target = doc["source"].lower(), doc["target"].lower()
    kind = SuccessionKind.PARTIAL_SWITCH
    return run, HsmSuccession(source, target, int(doc["at_ms"]), storage, kind, run)


def production_hsm_and_storage(kit: Kit, unsigned: Iterable[HsmSuccession] = ()) -> ProductionHsm:
    """Return the production HSM, and the backup storage settings that recoveries have changed.

    Parameters:
        unsigned: recoveries to count in addition to those that are signed in the kit.
    """
    production = read_production(kit, unsigned)
    return ProductionHsm(production.hsm, storage_after(kit, production.recoveries))


def storage_after(kit: Kit, runs: Iterable[HsmSuccession]) -> dict[str, str]:
    """Return the backup storage settings that a series of runs has changed.

    A setting is left out if an edit of `drengine.yaml` overrides it. So is the storage identity, if
    a SAS is configured.
    """
    overridden = set(kit.effective_edits)
    if kit.config.storage_sas:
        overridden.add("storage_identity")
    storage = changed_storage(kit.chain, runs)
    return {name: setting for name, setting in storage.items() if name not in overridden}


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
    succession = _verified_run(kit, journal, operator)
    if succession.kind is SuccessionKind.SWITCH:
        raise ValueError("its run isn't a recovery")
    if succession.kind is not SuccessionKind.RECOVERY:
        raise ValueError("its run hasn't finished")
    return succession


def _verified_run(kit: Kit, journal: bytes, operator: str) -> HsmSuccession:
    """Return what `verified_succession` does, also for a switch or an unfinished recovery."""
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
        if only_switches(first_record):
            return replace(read_succession(records, chain, operator), kind=SuccessionKind.SWITCH)
        if not needs_protection(
            actions_of(first_record), first_record["inputs"], first_record["class"]
        ):
            raise ValueError("its run isn't a recovery")
        return read_succession(records, chain, operator)


@dataclass(frozen=True, slots=True)
class Durations:
    """The times of one run.

    Attributes:
        actions: the longest time of each action, from its request to its verified end, and the
            result of `measure_people`.
    """

    run: str
    hsms: list[str]
    is_lab: bool
    actions: dict[str, int]


def record_durations(
    kit: Kit, store: JournalStore, run: RunId, hsms: Iterable[str], signer: Signer
) -> None:
    """Queue the durations of a finished run and its children for `Kit.flush`."""
    from drengine.evidence.bundle.folder import read_sources  # noqa: PLC0415 - loads the reports

    try:
        facts = read_sources(store, run).facts()
    except DrError:  # damaged evidence measures nothing, but must not hide a recovery
        return
    stops = list(find_undriven(facts))
    longest_ms: dict[str, int] = {}
    for row in store.runs(run):
        state = read_state(store, row.run)
        for name, action in state.first_record.get("actions", {}).items():
            step = state.steps[name]
            sent_ms, ended_ms = step.intent_at_ms, step.ended_ms
            if step.status is not StepStatus.SUCCEEDED or not sent_ms or not ended_ms:
                continue
            # If no process saw the operation end, its duration is unknown.
            if not any(sent_ms < stop.to_ms <= ended_ms for stop in stops):
                longest_ms[action] = max(ended_ms - sent_ms, longest_ms.get(action, 0))
    # A rehearsal switches no consumer, so its keys are back once they are verified.
    until_ms = facts.recovery_times.keys_back_ms or facts.rto.to_ms or facts.last.at_ms
    attempts = []
    for attempt in earlier_attempts(store, run):
        with suppress(DrError):
            attempts.append(read_sources(store, attempt).facts())
    times_ms = longest_ms | measure_people(facts, until_ms, attempts)
    if times_ms:
        kit.put_record(
            _DURATIONS, asdict(Durations(run, list(hsms), facts.is_lab, times_ms)), signer
        )


def read_durations(kit: Kit, hsm: str) -> MeasuredDurations:
    """Return the most recently recorded duration of each action and wait for an HSM.

    Durations from a lab count only for a lab's kit, and durations from Azure only for a real one.
    """
    newest: MeasuredDurations = {}
    for durations in kit.parse_records(_DURATIONS, lambda record: Durations(**record.body)):
        if hsm.lower() in durations.hsms and durations.is_lab == kit.content.is_lab:
            recorded = {action: (ms, durations.run) for action, ms in durations.actions.items()}
            newest = add_earlier(newest, recorded)
    return newest
