"""Compare the reported times with the lab's own log and state.

A time may be later than the truth, because drengine has to observe an event. It may not be earlier
by more than a poll.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from campaigns.estates.incidents.judge import consumers
from campaigns.estates.truth import Truth
from campaigns.harm import Harm
from drengine.evidence.facts.recovery_times import Exemption, RecoveryTimes
from drengine.evidence.facts.times import incident_times
from drengine.evidence.facts.types import EvidenceFacts

POLL_MS = 60_000
NO_PRIMARY = "a failover group"

RESTORED = ("hsm.restore.done", "hsm.recover.done")
SWITCHED = "sql.UpsertManagedServerEncryptionProtector.succeeded"
FAILED_OVER = "sql.ForceFailoverManagedFailoverGroupAllowDataLoss.succeeded"
GROUP_DELETED = "sql.DropManagedFailoverGroup.succeeded"
GROUP_DROPPED = "sql.group.dropped"
GROUP_CREATED = "sql.CreateManagedFailoverGroup.succeeded"
_EFFECTS = {*RESTORED, SWITCHED, FAILED_OVER, GROUP_DELETED, GROUP_DROPPED, GROUP_CREATED}
_NEVER_MS = 2**62


class Sample(NamedTuple):
    """The lab at one turn.

    Attributes:
        down: the consumers that count and don't work, and `NO_PRIMARY` if a group has none.
        without_key: the primary managed instances among them that can't use their key.
    """

    at_ms: int
    down: frozenset[str] = frozenset()
    without_key: frozenset[str] = frozenset()


class Event(NamedTuple):
    """An entry of the lab's log."""

    at_ms: int
    effect: str


@dataclass(frozen=True, slots=True)
class Outage:
    """What the lab went through from a loss until the next loss or recovery."""

    lost_ms: int
    samples: Sequence[Sample] = ()
    events: Sequence[Event] = ()

    def times_of(self, *effects: str, until_ms: int = _NEVER_MS) -> list[int]:
        return [at_ms for at_ms, effect in self.events if effect in effects and at_ms <= until_ms]

    def samples_around(self, at_ms: int) -> Sequence[Sample]:
        """Return the samples from the last one up to a time until the first one a poll later.

        What is down in all of them was down at that time, and didn't only go down again later.
        """
        before = [sample for sample in self.samples if sample.at_ms <= at_ms]
        during = [sample for sample in self.samples if at_ms < sample.at_ms <= at_ms + POLL_MS]
        after = [sample for sample in self.samples if sample.at_ms > at_ms + POLL_MS]
        return [before[-1], *during, after[0]] if before and after else []


class History:
    """Records the lab during a story, and judges the times of its recoveries at the end."""

    def __init__(self) -> None:
        self._losses_ms: list[int] = []
        self._samples: list[Sample] = []
        self._events: list[Event] = []
        self._exempt: set[str] = set()

    def note_loss(self, at_ms: int) -> None:
        self._losses_ms.append(at_ms)

    def note_turn(self, at_ms: int, truth: Truth, calls: Iterable[Mapping[str, Any]]) -> None:
        """Record the lab's state, and the log's entries since the last turn."""
        # An instance that was written off doesn't count again when its region returns.
        self._exempt |= {user.name for user in truth.users if user.is_in_lost_region}
        self._samples.append(sample_of(at_ms, truth, self._exempt))
        for call in calls:
            is_of_server = call["effect"] == SWITCHED and "/managedinstances/" not in call["target"]
            if call["effect"] in _EFFECTS and not is_of_server:
                self._events.append(Event(call["virtual_ms"], call["effect"]))

    def judge(self, runs: Sequence[EvidenceFacts], recoveries: Collection[str]) -> Iterator[str]:
        """Judge each recovery's own times, and those of its incident. `runs` are oldest first."""
        starts_ms = [run.created.at_ms for run in runs if run.run in recoveries]
        for recovery in runs:
            began_ms = recovery.created.at_ms
            lost_ms = max((at for at in self._losses_ms if at <= began_ms), default=None)
            is_from_loss = recovery.run in recoveries and recovery.incident
            if lost_ms is None or not is_from_loss or recovery.finished is None:
                continue
            later_ms = (at for at in (*self._losses_ms, *starts_ms) if at > began_ms)
            end_ms = min(later_ms, default=_NEVER_MS)
            outage = Outage(
                lost_ms,
                [sample for sample in self._samples if lost_ms <= sample.at_ms < end_ms],
                [event for event in self._events if lost_ms <= event.at_ms < end_ms],
            )
            followers = [run for run in runs if began_ms < run.created.at_ms < end_ms]
            for times in (recovery.recovery_times, incident_times([recovery, *followers])):
                yield from flattering_times(
                    times, outage, recovery.finished.at_ms, _unseen(recovery, outage)
                )


def sample_of(at_ms: int, truth: Truth, exempt: Collection[str] = ()) -> Sample:
    """Return who is down. A secondary counts only through its group's need for a primary."""
    reachable = [user for user in consumers(truth) if not user.is_in_lost_region]
    counted = [user for user in reachable if user.is_readable and user.name not in exempt]
    down = {user.name for user in counted if user.is_down and not user.is_secondary}
    without_key = {user.name for user in counted if user.is_primary and not user.has_key}
    names = {user.name for user in reachable}
    secondaries = {user.name for user in counted if user.is_secondary}
    copied = {one.name for one in truth.databases if one.instance in secondaries}
    writable = {one.name for one in truth.databases if one.takes_writes and one.instance in names}
    if copied and copied.isdisjoint(writable):
        down.add(NO_PRIMARY)
    return Sample(at_ms, frozenset(down), frozenset(without_key))


def _unseen(recovery: EvidenceFacts, outage: Outage) -> set[str]:
    """Return who may be hidden in a gap that the recovery has reported."""
    if not (recovery.users and recovery.users.gaps):
        return set()
    seen = {database.instance for database in recovery.databases}
    seen |= {consumer.name for consumer in recovery.recovery_times.consumers_back}
    return {name for sample in outage.samples for name in sample.down} - seen


@Harm.FALSE_STATEMENT.judge
def flattering_times(
    times: RecoveryTimes, outage: Outage, ended_ms: int = _NEVER_MS, unseen: Collection[str] = ()
) -> Iterator[str]:
    """Yield each time that is shorter than the truth. `ended_ms` is when the recovery ended."""
    if times.is_start_known and times.start_ms > outage.lost_ms + POLL_MS:
        yield f"the start is called known, but is {_span(outage.lost_ms, times.start_ms)} late"
    yield from _short_listener_outages(times, outage)
    if any(one.exemption is Exemption.LEFT_OUT for one in times.not_counted):
        return  # the report names a group, and the lab its instances
    if times.keys_back_ms is not None:
        yield from _early_keys(times.keys_back_ms, outage, ended_ms, unseen)
    if times.service_back_ms is not None:
        yield from _early_service(times.service_back_ms, outage, ended_ms, unseen)


def _early_keys(
    back_ms: int, outage: Outage, ended_ms: int, unseen: Collection[str]
) -> Iterator[str]:
    last_ms = max(outage.times_of(*RESTORED, SWITCHED, until_ms=ended_ms), default=0)
    if last_ms > back_ms + POLL_MS:
        yield f"keys back is {_span(back_ms, last_ms)} before the last restore or switch"
    # After a switch, the lab's databases name their old key until they are online again.
    if not outage.times_of(SWITCHED):
        lacking = [sample.without_key for sample in outage.samples_around(back_ms)]
        for name in _in_all(lacking, unseen):
            yield f"the keys are called back while {name} can't use its key"


def _early_service(
    back_ms: int, outage: Outage, ended_ms: int, unseen: Collection[str]
) -> Iterator[str]:
    last_ms = max(outage.times_of(FAILED_OVER, until_ms=ended_ms), default=0)
    if last_ms > back_ms + POLL_MS:
        yield f"service back is {_span(back_ms, last_ms)} before the last failover"
    for name in _in_all([sample.down for sample in outage.samples_around(back_ms)], unseen):
        yield f"service is called back while {name} is down"


def _short_listener_outages(times: RecoveryTimes, outage: Outage) -> Iterator[str]:
    """The stories have one failover group, so the log's entries need no name."""
    for listener in times.listener_outages:
        end_ms = listener.to_ms or _NEVER_MS
        removals_ms = outage.times_of(GROUP_DELETED, GROUP_DROPPED, until_ms=end_ms)
        if not removals_ms:
            continue
        if listener.from_ms > removals_ms[-1] + POLL_MS:
            yield f"the listener's outage begins {_span(removals_ms[-1], listener.from_ms)} late"
        created_ms = outage.times_of(GROUP_CREATED, until_ms=end_ms + POLL_MS)
        if listener.to_ms is not None and max(created_ms, default=0) < removals_ms[-1]:
            yield "the listener's outage ends before its group was created again"


def _in_all(names: Sequence[frozenset[str]], besides: Collection[str]) -> list[str]:
    return sorted(frozenset.intersection(*names).difference(besides)) if names else []


def _span(from_ms: int, to_ms: int) -> str:
    return f"{(to_ms - from_ms) // 60_000} min"
