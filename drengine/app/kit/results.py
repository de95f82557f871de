"""Keep in the kit what runs mean for later checks, and find the HSM that serves now."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, replace
from functools import partial
from typing import Final

from drengine.app.kit.durations import record_durations
from drengine.app.kit.inventories import put_inventory
from drengine.app.kit.kit import Kit
from drengine.app.kit.outcomes import Outcome, outcome_of
from drengine.app.status.unsigned_journal import note_daily_check
from drengine.engine.core.fold import fold
from drengine.evidence.facts.purpose import actions_of, needs_protection
from drengine.journal.codec import records_of
from drengine.journal.store import JournalStore
from drengine.kit.records import KitRecord
from drengine.kit.signed import untrusted
from drengine.kit.succession import (
    Serving,
    Succession,
    changed_ms,
    followed_successions,
    read_succession,
    serving_after,
)
from drengine.kit.version import OPERATOR
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId
from drengine.model.runbook import RunClass
from drengine.trust.signatures import Signer

OUTCOMES: Final = "outcomes"
_SUCCESSIONS: Final = "successions"


def record_result(kit: Kit, store: JournalStore, run: RunId, signer: Signer) -> None:
    """Queue a run's outcome and its closing inventory for `Kit.flush`.

    Call this whenever a run starts, stops or ends: an unfinished run may be an open incident, or
    have left a copy of the keys. Nothing is queued twice, or without an operator's key.
    """
    state = fold(store.read(run))
    operator = kit.content.people.signer_in_role(signer.keyid, OPERATOR)
    if not operator or state.run_class in (RunClass.ROUTINE, RunClass.TABLETOP):
        return
    outcome = outcome_of(store, state)
    recorded_outcomes = (
        recorded for recorded in kit.parsed(OUTCOMES, Outcome.read) if recorded.run == run
    )
    before = next(recorded_outcomes, Outcome(run, outcome.hsms))
    if outcome.unprotected is None:  # a later loss doesn't change what was found
        outcome = replace(outcome, unprotected=before.unprotected)
    if outcome == before:
        return

    if outcome.is_recovery:
        journal = _find_approved_journal(kit, store, run, operator)
        if journal:
            kit.put_record(_SUCCESSIONS, {"journal": kit.put_object(journal)}, signer)
    has_durations = outcome.practised_ms or outcome.is_recovery
    had_durations = before.practised_ms or before.is_recovery
    if has_durations and not had_durations:
        record_durations(kit, store, run, outcome.hsms, signer)
    if outcome.inventory:
        put_inventory(kit, outcome.hsms[-1], store.get_object(outcome.inventory), signer)
    kit.put_record(OUTCOMES, asdict(outcome), signer)
    note_daily_check(store, daily_check_follows(kit))


def _find_approved_journal(kit: Kit, store: JournalStore, run: RunId, operator: str) -> bytes:
    """Return the journal that proves a succession; warn and return no bytes if none does.

    In a region's failover, it may be the journal of a child run.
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
        f"⚠ The daily check won't follow this recovery, because {errors[0]}. If another HSM serves"
        " now, an owner sets 'hsm' in drengine.yaml, and runs: drengine init"
    )
    return b""


def daily_check_follows(kit: Kit) -> dict[RunId, bool]:
    """Return for each finished recovery in the kit whether the daily check follows it.

    The check doesn't follow a recovery whose succession the kit has refused, until an owner changes
    `hsm`.
    """
    outcomes = [outcome for outcome in kit.parsed(OUTCOMES, Outcome.read) if outcome.is_recovery]
    if not outcomes:
        return {}
    followed = followed_successions(kit.chain, successions(kit))
    followed_moves = {(succession.source, succession.target) for succession in followed}
    production_hsm = followed[-1].target if followed else kit.content.config.hsm_name.lower()
    configured_ms = changed_ms(kit.chain).get("hsm", kit.chain[0].at_ms)

    def is_followed(recovery: Outcome) -> bool:
        source = recovery.hsms[0]
        target = recovery.hsms[-1]
        if target == production_hsm:
            return True
        if (source, target) in followed_moves:
            return True
        # An owner has set `hsm` since the recovery began.
        return recovery.began_ms < configured_ms

    return {RunId(outcome.run): is_followed(outcome) for outcome in outcomes}


def serving_hsm(kit: Kit) -> str:
    """Return the name of the configured HSM, or of its successor after approved recoveries."""
    return serving(kit).hsm


def successions(kit: Kit) -> list[Succession]:
    """Return the approved recoveries that operators have signed."""
    # An approver has signed these too, so one stolen key doesn't void them.
    recorded = kit.parsed(_SUCCESSIONS, partial(_parse_succession, kit), with_revoked=True)
    return [succession for succession in recorded if succession]


def serving(kit: Kit, unsigned: Iterable[Succession] = ()) -> Serving:
    """Return the production HSM, and the inputs for its backups that recoveries have changed.

    An input is left out if an edit of `drengine.yaml` sets it. So is the identity, if a SAS is
    configured.
    """
    production = serving_after(kit.chain, (*successions(kit), *unsigned))
    overridden = set(kit.effective_edits)
    if kit.config.storage_sas:
        overridden.add("storage_identity")
    storage = {
        name: setting for name, setting in production.storage.items() if name not in overridden
    }
    return replace(production, storage=storage)


def _parse_succession(kit: Kit, record: KitRecord) -> Succession | None:
    journal = kit.get_object(record.body["journal"])
    return verified_succession(kit, journal, record.by) if journal else None


def verified_succession(kit: Kit, journal: bytes, operator: str) -> Succession:
    """Return the succession from one HSM to another that the approvals in a journal prove.

    Raises:
        ValueError: the approvals prove no succession; the message says why.
    """
    with untrusted():
        records = list(records_of(journal.splitlines(keepends=True)))
        first_record = as_first_record(records[0])
        if not needs_protection(
            actions_of(first_record), first_record["inputs"], first_record["class"]
        ):
            raise ValueError("its run isn't a recovery")
        return read_succession(records, kit.chain, operator)
