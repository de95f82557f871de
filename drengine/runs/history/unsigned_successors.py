"""Find the HSMs that recoveries without an operator's signature have put into service.

They are known from the runs on this machine, and from `kit/unsigned_recoveries`.

The daily check follows only signed successions. A recovery can't wait for a signature: it would
restore the backup of an HSM that has already been replaced, and lose the keys created since.
"""

from collections.abc import Iterable
from contextlib import suppress

from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.estate.hsm.production import HsmSuccession
from drengine.kit.format.call import UnverifiedStage
from drengine.kit.format.hsm_succession import ProductionHsm, stated_succession
from drengine.kit.kit import Kit
from drengine.kit.production import production_hsm_and_storage, successions, verified_succession
from drengine.kit.run_link import kit_link
from drengine.kit.unsigned_recoveries import recoveries_elsewhere
from drengine.runs.history.recoveries import KnownRun, finished_recoveries


def own_successions(kit: Kit) -> dict[RunId, HsmSuccession]:
    """Return the source and target HSM of this machine's finished recoveries that the kit lacks.

    The keys are their runs. A recovery is left out if it belongs to another kit or can't be read,
    or if a signed recovery has replaced the same HSM since.
    """
    if not kit.home.has_runs():
        return {}
    finished = {}
    with kit.home.open(only_reads=True) as store:
        for recovery in finished_recoveries(store):
            # An unreadable earlier run must not block an incident.
            with suppress(DrError, LookupError, ValueError):
                if succession := _find_succession(kit, store, recovery):
                    finished[recovery.run] = succession
    signed = successions(kit) if finished else []
    return {
        run: succession
        for run, succession in finished.items()
        if not any(
            other.source == succession.source and other.at_ms >= succession.at_ms
            for other in signed
        )
    }


def _find_succession(kit: Kit, store: JournalStore, recovery: KnownRun) -> HsmSuccession | None:
    """Return a finished recovery's source and target HSM; None if it doesn't belong to this kit.

    It belongs to the kit if the kit's people have approved it, or if the run is linked to the kit.
    """
    if recovery.is_lab != kit.content.is_lab:
        return None
    # An imported run may have no link. The approvals of the kit's people show where it belongs.
    for row in store.runs(recovery.run):
        with suppress(ValueError):
            return verified_succession(kit, b"".join(store.lines(row.run)), operator="")
    link = kit_link(store, recovery.run)
    is_linked = link is not None and link.kit_id == kit.id
    return stated_succession(recovery.inputs, recovery.created_ms) if is_linked else None


def serving_here(kit: Kit) -> ProductionHsm:
    """Return the production HSM, according to the kit and to the runs on this machine."""
    return production_hsm_and_storage(kit, own_successions(kit).values())


def unsigned_successors(kit: Kit) -> dict[str, str]:
    """Return the HSMs that may have replaced the production HSM in unsigned recoveries.

    The result maps each lower-case name to the run that recovered it. An HSM that a later, signed
    recovery has led to is included too, with one of the unsigned runs.
    """
    hsm = production_hsm_and_storage(kit).hsm.lower()
    unsigned_moves = _unsigned_recoveries(kit)
    run_by_target = {target: run for run, _, target in unsigned_moves}
    if not run_by_target:
        return {}
    # An operator may have signed a later recovery, which the kit can't connect to its own HSM.
    signed_moves = [
        ("", later.source, later.target) for later in successions(kit) if later.source != hsm
    ]
    names = _reachable_hsms(hsm, [*unsigned_moves, *signed_moves])
    return {name: run_by_target.get(name) or unsigned_moves[-1][0] for name in names}


def newer_hsms(kit: Kit, hsm: str) -> set[str]:
    """Return the lower-case names of the HSMs that may have replaced one in unsigned recoveries."""
    return _reachable_hsms(hsm.lower(), _unsigned_recoveries(kit))


def _unsigned_recoveries(kit: Kit) -> list[tuple[str, str, str]]:
    """Return the run, source and target of each unsigned recovery that has or may have finished."""
    steps = [(str(run), own.source, own.target) for run, own in own_successions(kit).items()]
    for call in recoveries_elsewhere(kit):
        caller = call.unverified
        # The last request of a run may be missing, so a run that seems to be open counts, too.
        if caller and caller.target and call.stage != UnverifiedStage.ENDED:
            steps.append((call.run, caller.source, caller.target))
    return steps


def _reachable_hsms(hsm: str, steps: Iterable[tuple[str, str, str]]) -> set[str]:
    """Return the HSMs to which recoveries lead from `hsm`, directly or one after another.

    Parameters:
        steps: the run, source HSM and target HSM of each recovery.
    """
    moves = {(source, target) for _, source, target in steps}
    names = {hsm}
    while successors := {target for source, target in moves if source in names} - names:
        names |= successors
    return names - {hsm}
