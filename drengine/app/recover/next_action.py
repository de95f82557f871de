"""Decide what `recover` does next. Pure.

The decision depends only on the runs that exist, so it is the same after a crash and on another
machine. There is no state file that could disagree with the journals.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from drengine.model.known_inputs import as_names

_RECENT_MS: Final = 24 * 3_600_000


class Kind(Enum):
    """What a run contributes to a recovery."""

    CATCH_UP = auto()
    RECOVERY = auto()
    LATE_SWITCH = auto()
    PROTECTION = auto()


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


@dataclass(frozen=True, slots=True)
class KnownRun:
    """A run in this home or in the kit. The names of HSMs are in lower case.

    Attributes:
        follows: the recovery that it protects.
        is_abandoned: it was cancelled or rolled back.
        has_moved: another machine has continued it, so the journal here is out of date.
        late: for each lost HSM, the inputs that switch the instances found during the run.
        origin: the shipped runbook that its runbook replaces.
        accepted: the ids of the items that a follow-up leaves out, unless that was rejected.
    """

    run: str
    kind: Kind
    runbook: str
    source: str
    target: str
    created_ms: int
    follows: str = ""
    is_here: bool = True
    is_over: bool = False
    is_abandoned: bool = False
    has_moved: bool = False
    is_protected: bool = False
    late: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    origin: str = ""
    accepted: frozenset[str] = frozenset()
    is_unsigned: bool = False

    def is_old(self, now_ms: int) -> bool:
        """Return whether it began so long ago that it may be about an earlier loss."""
        return now_ms - self.created_ms > _RECENT_MS


def current_runs(runs: Sequence[KnownRun], hsm: str) -> list[KnownRun]:
    """Return the newest recovery from or to an HSM, and then the runs that follow it."""
    ordered = sorted(runs, key=lambda one: one.created_ms)
    ways = (one for one in reversed(ordered) if one.kind in (Kind.CATCH_UP, Kind.RECOVERY))
    first = next((w for w in ways if hsm in (w.source, w.target) and not w.is_abandoned), None)
    if first is None:
        return []

    def follows(one: KnownRun) -> bool:
        is_later = one.target == first.target and one.created_ms >= first.created_ms
        return one.follows == first.run or (one.kind is Kind.LATE_SWITCH and is_later)

    return [first, *filter(follows, ordered)]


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
        return last.is_protected or hsm != first.target
    return False
