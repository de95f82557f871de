"""Tell an approver's command which runs are one incident, and when that incident has ended.

Everything here rests on what an operator has signed, so the kit's writers can't change it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from drengine.app.incident.index import Incident, Index, State, open_index, read_copies
from drengine.app.kit.journals import CopyHead, kit_runs
from drengine.app.kit.kit import Kit
from drengine.app.kit.messages import newest_call, open_calls
from drengine.app.kit.open_work import OpenWork
from drengine.app.status.recoveries import Kind
from drengine.kit.call import Stage
from drengine.model.runbook import RunClass


def find_open_run(kit: Kit) -> str:
    """Return a run that may ask for approvals, preferably of an incident; empty if none is open."""
    heads = (head for head in kit_runs(kit) if head.run_class == RunClass.INCIDENT)
    runs = [str(head.run) for head in heads if not (head.is_over or head.is_retired)]
    runs += [call.run for call in open_calls(kit)]
    work = OpenWork.read(kit)
    needless_runs = {
        outcome.run
        for outcome in work.outcomes
        if outcome.open_ms and not work.is_pending(outcome.run, outcome.hsms, outcome.open_ms)
    }
    return next((run for run in runs if run not in needless_runs), "")


def are_one_incident(kit: Kit, first_run: str, second_run: str) -> bool:
    """Return whether two root runs are known to belong to the same incident."""
    if first_run == second_run:
        return True
    heads = kit_runs(kit, first_run)
    if not heads:
        return False
    with _open_incident(kit, heads[0], kit_runs(kit)) as index:
        incident = index.incident_of(first_run)
        return incident is not None and incident == index.incident_of(second_run)


@dataclass(slots=True)
class IncidentWatch:
    """Follows the incident of a root run, or only the run if it belongs to no incident."""

    kit: Kit
    run: str
    _last_heads: Sequence[CopyHead] = ()

    def read_ending(self) -> str:
        """Return a sentence on how the incident ended; empty if it hasn't, or that is unknown."""
        heads = [head for head in kit_runs(self.kit) if not head.is_retired]
        own_head = next((head for head in heads if head.run == self.run), None)
        if own_head is None:  # the kit has no journal of an unverified person
            call = newest_call(self.kit, self.run)
            return f"The run {self.run} has ended." if call and call.stage == Stage.ENDED else ""
        # Reading the journals is slow. These heads change only when a run starts, moves or ends.
        if heads == self._last_heads:
            return ""
        other_heads = (
            head for head in heads if head.run_class == own_head.run_class and head is not own_head
        )
        if not own_head.is_over and all(
            head.is_over and head.at_ms < own_head.at_ms for head in other_heads
        ):
            return ""  # the run continues, and nothing can have superseded it
        with _open_incident(self.kit, own_head, heads) as index:
            if self.kit.problem or own_head.run in index.copies.unreadable:
                return ""
            self._last_heads = heads
            incident = index.incident_of(self.run)
            if incident and own_head.run_class != RunClass.TABLETOP:
                return _describe_ending(index, incident)
        return f"The run {self.run} has ended." if own_head.is_over else ""


@contextmanager
def _open_incident(kit: Kit, own_head: CopyHead, heads: Sequence[CopyHead]) -> Iterator[Index]:
    """Open an index that goes back only as far as the recovery to which a run belongs."""
    ended_heads = (head for head in heads if head.is_over and head.run_class == own_head.run_class)
    skipped_runs = [head.run for head in ended_heads if head.at_ms < own_head.at_ms]
    while True:
        with open_index(
            kit.home, read_copies(kit, own_head.run_class, besides=skipped_runs)
        ) as index:
            if index.incident_of(own_head.run) or not skipped_runs:
                yield index
                return
        del skipped_runs[0]


def _describe_ending(index: Index, incident: Incident) -> str:
    """Return a sentence with the result of an incident; empty if it hasn't ended."""
    state = index.result(incident).state
    # Between two runs none is open either. The run that restores the protection is the last one.
    is_followed_up = incident.open_run is None and incident.runs[-1].kind is Kind.PROTECTION
    if not (is_followed_up or state in (State.CANCELLED, State.SUPERSEDED)):
        return ""
    return f"The incident {incident.id} has ended. Result: {state.words}."
