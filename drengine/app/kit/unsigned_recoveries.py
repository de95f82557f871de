"""Find the HSMs that recoveries have put into service without the kit's successions showing it.

The daily check follows only signed successions. A recovery can't wait for a signature: it would
restore the backup of an HSM that has already been replaced, and lose the keys created since.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from drengine.app.kit.kit import Kit
from drengine.app.kit.results import serving, successions, verified_succession
from drengine.app.kit.run_link import kit_link
from drengine.app.kit.unverified_calls import unsigned_calls
from drengine.app.status.recoveries import KnownRun, finished_recoveries
from drengine.errors import DrError
from drengine.journal.store import JournalStore
from drengine.kit.call import Call, Stage
from drengine.kit.succession import Serving, Succession, stated_succession
from drengine.model.ids import RunId


def own_successions(kit: Kit) -> dict[RunId, Succession]:
    """Return the successions of this machine's finished recoveries that the kit doesn't have.

    A recovery is left out if a signed recovery has replaced the same HSM since.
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


def _find_succession(kit: Kit, store: JournalStore, recovery: KnownRun) -> Succession | None:
    """Return the succession of a finished recovery; None if it doesn't belong to this kit."""
    if recovery.is_lab != kit.content.is_lab:
        return None
    # An imported run may have no link. The approvals of the kit's people show where it belongs.
    for row in store.runs(recovery.run):
        with suppress(ValueError):
            return verified_succession(kit, b"".join(store.lines(row.run)), operator="")
    link = kit_link(store, recovery.run)
    is_linked = link is not None and link.kit_id == kit.id
    return stated_succession(recovery.inputs, recovery.created_ms) if is_linked else None


def serving_here(kit: Kit) -> Serving:
    """Return the production HSM, according to the kit and to the runs on this machine."""
    return serving(kit, own_successions(kit).values())


def unsigned_successors(kit: Kit) -> dict[str, str]:
    """Return the HSMs that only unsigned recoveries lead to, as lower-case name -> run."""
    hsm = serving(kit).hsm.lower()
    steps = _unsigned_steps(kit)
    run_by_target = {target: run for run, _, target in steps}
    if not run_by_target:
        return {}
    # An operator may have signed a later recovery, which the kit can't connect to its own HSM.
    signed = [("", later.source, later.target) for later in successions(kit) if later.source != hsm]
    names = _reachable_hsms(hsm, [*steps, *signed])
    return {name: run_by_target.get(name) or steps[-1][0] for name in names}


def newer_hsms(kit: Kit, hsm: str) -> set[str]:
    """Return the lower-case names of the HSMs that may have replaced one in unsigned recoveries."""
    return _reachable_hsms(hsm.lower(), _unsigned_steps(kit))


def recoveries_elsewhere(kit: Kit) -> Iterator[Call]:
    """Yield the request of each unsigned incident of another machine, except follow-up runs."""
    calls = [call for call in unsigned_calls(kit) if call.stage != Stage.FOLLOWING_UP]
    if calls and kit.home.has_runs():
        with kit.home.open(only_reads=True) as store:
            calls = [call for call in calls if not store.exists(RunId(call.run))]
    yield from calls


def _unsigned_steps(kit: Kit) -> list[tuple[str, str, str]]:
    """Return the run, source and target of each recovery that has, or may have, finished."""
    steps = [(str(run), own.source, own.target) for run, own in own_successions(kit).items()]
    for call in recoveries_elsewhere(kit):
        caller = call.unverified
        # The last request of a run may be missing, so a run that seems to be open counts, too.
        if caller and caller.target and call.stage != Stage.ENDED:
            steps.append((call.run, caller.source, caller.target))
    return steps


def _reachable_hsms(hsm: str, steps: Iterable[tuple[str, str, str]]) -> set[str]:
    """Return the HSMs to which the recoveries lead from `hsm`, directly or one after another."""
    moves = {(source, target) for _, source, target in steps}
    names = {hsm}
    while successors := {target for source, target in moves if source in names} - names:
        names |= successors
    return names - {hsm}
