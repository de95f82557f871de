"""Decide what `recover` does next. Pure.

The decision depends only on the runs that exist, so it is the same after a crash and on another
machine. There is no state file that could disagree with the journals.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto

from drengine.app.status.recoveries import Kind, KnownRun, runs_of_incident
from drengine.model.known_inputs import as_names


class Health(Enum):
    """The present state of the HSM that a recovery put into service."""

    SERVES = auto()
    NEW_OUTAGE = auto()  # it responds, but a consumer that had its key lacks it again
    LOST = auto()


class Action(Enum):
    """What to do next."""

    COMPARE_WAYS = auto()
    READ_HEALTH = auto()
    IMPORT = auto()
    RESUME = auto()
    SWITCH_LATE = auto()
    PROTECT = auto()
    REPORT = auto()


def current_runs(runs: Sequence[KnownRun], hsm: str) -> list[KnownRun]:
    """Return the newest recovery from or to an HSM, and then the runs that follow it."""
    ordered = sorted(runs, key=lambda one: one.created_ms)
    ways = (one for one in reversed(ordered) if one.kind in (Kind.CATCH_UP, Kind.RECOVERY))
    first = next((w for w in ways if hsm in (w.source, w.target) and not w.is_abandoned), None)
    return runs_of_incident(ordered, first) if first else []


def unswitched(runs: Sequence[KnownRun]) -> list[Mapping[str, str]]:
    """Return the inputs for the late instances that no run has tried to switch."""
    tried = {one.source for one in runs if one.kind is Kind.LATE_SWITCH}
    return [inputs for source, inputs in runs[0].late.items() if source not in tried]


def instances_to_switch(runs: Sequence[KnownRun]) -> set[str]:
    """Return the lower-case names of the late instances whose run hasn't ended yet."""
    ended = {run.source for run in runs if run.kind is Kind.LATE_SWITCH and run.is_over}
    names = set()
    for source, inputs in runs[0].late.items():
        if source not in ended:
            instance_ids = as_names(inputs.get("only_instances"))
            names |= {instance.rpartition("/")[2].lower() for instance in instance_ids}
    return names


def next_action(runs: Sequence[KnownRun], hsm: str, health: Health | None, now_ms: int) -> Action:
    """Return what follows the runs from `current_runs`. No follow-up is started twice.

    Parameters:
        health: None until it has been read.
    """
    if not runs or _is_history(runs, hsm, health, now_ms):
        return Action.COMPARE_WAYS
    if runs[0].is_over and health is None:
        return Action.READ_HEALTH
    if not all(one.is_here for one in runs):
        return Action.IMPORT
    if not all(one.is_over for one in runs):
        return Action.RESUME
    if any(one.kind is Kind.PROTECTION for one in runs):
        return Action.REPORT
    return Action.SWITCH_LATE if unswitched(runs) else Action.PROTECT


def _is_history(runs: Sequence[KnownRun], hsm: str, health: Health | None, now_ms: int) -> bool:
    """Return whether the runs are no answer to what is wrong now."""
    first, last = runs[0], runs[-1]
    if any(one.has_moved for one in runs):
        return True
    if not first.is_over:
        return False
    if first.kind is Kind.CATCH_UP:
        return True  # the takeover comes next
    if health in (Health.LOST, Health.NEW_OUTAGE):
        return True  # its deadline is running, so it comes before whatever is still open
    if first.is_unsigned:
        return False  # the kit still names the lost HSM, which must not be rebuilt again
    if last.is_over and last.is_old(now_ms):
        return (last.is_protected and not last.unreadable_run) or hsm != first.target
    return False
