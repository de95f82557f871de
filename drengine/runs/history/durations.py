"""Name the waits for people and the total time among the durations that the kit records of a run.

They are stored beside the durations of actions, under names that no action can have. Earlier
releases refuse a record with another member, but ignore an action that they don't know.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from drengine.evidence.facts.time_parts import Party, divide_time
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.report.times import find_detection
from drengine.runbook.types.people_times import RealRun
from drengine.runbook.types.runbook import RunClass

MeasuredDurations = Mapping[str, tuple[int, str]]
"""An action or a wait -> its duration in milliseconds, and the run in which that was measured."""

CEREMONY: Final = "wait:ceremony"
OPERATOR: Final = "wait:operator"
START: Final = "wait:start"
"""From noticing a loss until the run began that restored the keys."""

_WAIT: Final = "wait:"
_SINCE_LOSS: Final = "since-loss:"
_TOTAL: Final = "total:"
_ALL_WAITS: Final = "waits:"


def approval_name(number: int) -> str:
    """Return the name of the wait at a run's first, second or later gate, counted from 1.

    Runbooks have different gates, but in each of them the first approver has to be reached first.
    """
    return f"wait:approval-{number}"


def add_earlier(newer: MeasuredDurations, earlier: MeasuredDurations) -> MeasuredDurations:
    """Return the newer durations, completed by those of an earlier run.

    A rebuild or a rehearsal involves everyone, so it replaces all earlier waits within a run. The
    time until a run began stays, because no rehearsal measures it. So do other runbooks' totals.
    """
    if CEREMONY in newer:
        earlier = {
            name: measured
            for name, measured in earlier.items()
            if name == START or not name.startswith(_WAIT)
        }
    return {**earlier, **newer}


def has_real_people(facts: EvidenceFacts) -> bool:
    """Return whether people were asked in a run, and gave every answer themselves while it ran."""
    decisions = [decision for gate in facts.gates for decision in gate.decisions]
    if any(decision.is_simulated or decision.standing for decision in decisions):
        return False
    return bool(decisions) and not any(delivery.is_simulated for delivery in facts.deliveries)


def measure_people(
    facts: EvidenceFacts, until_ms: int, attempts: Sequence[EvidenceFacts] = ()
) -> dict[str, int]:
    """Return a run's waits for people and its total time up to `until_ms`, by their names.

    The result is empty if its people weren't real.

    Parameters:
        attempts: the abandoned runs that came before it in the same incident.
    """
    if not has_real_people(facts):
        return {}
    runbook_by_run = {run.run: run.runbook for run in facts.runs}
    requests = sorted(facts.gates, key=lambda gate: gate.requested.at_ms)
    gates = dict.fromkeys(
        f"{runbook_by_run[gate.run]}/{gate.step}"
        for gate in requests
        if gate.requested.at_ms < until_ms
    )
    name_by_gate = {gate: approval_name(number) for number, gate in enumerate(gates, 1)}
    # A wait of zero is recorded too, because it replaces that of an earlier run.
    waits = Counter(dict.fromkeys((OPERATOR, *name_by_gate.values()), 0))
    if facts.restore_blobs:
        waits[CEREMONY] = 0
    for period in divide_time([facts], facts.created.at_ms, until_ms):
        if period.party is Party.CUSTODIANS:
            waits[CEREMONY] += period.length_ms
        elif period.party.is_people:
            waits[name_by_gate.get(period.gate, OPERATOR)] += period.length_ms
    runbook = facts.runs[0].origin or facts.runs[0].runbook
    incident = {}
    if facts.incident and facts.run_class == RunClass.INCIDENT:
        noticed_ms = find_detection([facts, *attempts]).at_ms
        # An attempt from before the loss was about an earlier one.
        lost_ms = facts.incident.at_ms if facts.incident.is_known else facts.loss.deleted_ms
        incident[START] = max(facts.created.at_ms - max(noticed_ms, lost_ms or 0), 0)
        is_known = facts.incident.is_known and not facts.recovery_times.lacks_keys
        incident[_SINCE_LOSS + runbook] = until_ms - facts.incident.at_ms if is_known else 0
    return {
        **waits,
        **incident,
        _TOTAL + runbook: until_ms - facts.created.at_ms,
        _ALL_WAITS + runbook: waits.total(),
    }


def read_real_runs(durations: MeasuredDurations) -> list[RealRun]:
    """Return the last run with real people of each runbook."""
    real_runs = []
    for name, (total_ms, run) in sorted(durations.items()):
        if name.startswith(_TOTAL):
            runbook = name.removeprefix(_TOTAL)
            people_ms, _ = durations.get(_ALL_WAITS + runbook, (0, run))
            since_loss_ms, loss_run = durations.get(_SINCE_LOSS + runbook, (0, run))
            since_loss_ms = since_loss_ms if loss_run == run else 0
            real_runs.append(RealRun(run, runbook, total_ms, people_ms, since_loss_ms))
    return real_runs
