"""Judge the messages of the scan's alarm, which runs once at each check. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from campaigns.estates.accidents.alarm_judge import (
    NO_KEY,
    NO_PRIMARY,
    SILENT_STORE,
    Incident,
    list_open,
    wrong_all_clears,
)
from campaigns.estates.incidents.messages import ALL_CLEAR, Event
from campaigns.harm import Harm
from campaigns.walks.reads import (
    Reads,
    has_unproved_secondary,
    is_lost_primary_provable,
    is_provable,
)
from campaigns.walks.state import ConsumerState, LabState

_QUIET_MS = 30 * 60_000


@dataclass
class AlarmJudge:
    """Remembers what the job knew, because an all-clear is only about what it has reported."""

    _judged: int = 0
    _known_down: set[str] = field(default_factory=set)
    _over_since_ms: dict[Incident, int] = field(default_factory=dict)

    def judge(
        self, events: Sequence[Event], state: LabState, reads: Reads, now_ms: int
    ) -> list[str]:
        """Return the faults of one run. `events` has all messages since the walk began."""
        down = [row for row in state.consumers if row.needs_key]
        self._known_down &= {row.name for row in down}
        self._known_down |= {row.name for row in down if is_provable(row, state, reads)}
        lasting, over = self._list_lasting(state), self._list_over(events, state, reads, now_ms)
        faults = [
            *wrong_all_clears(events, self._judged, lasting, over),
            *_swallowed(list_open(events), state, reads),
            *_false_alarms(
                list_open(events[self._judged :]) - list_open(events[: self._judged]), state
            ),
        ]
        self._judged = len(events)
        return faults

    def _list_lasting(self, state: LabState) -> set[Incident]:
        known = (row for row in map(state.find, self._known_down) if len(row.stores) == 1)
        lasting = {
            Incident(store, NO_KEY) for row in known if row.lacks_key for store in row.stores
        }
        # After a rebuild, the old store and the former primary that names it may never return.
        secondaries = {group.secondary for group in state.groups}
        users = (row for row in state.consumers if not (row.is_silent and row.name in secondaries))
        in_use = {store for row in users for store in row.stores}
        lasting |= {Incident(store, SILENT_STORE) for store in state.silent_stores & in_use}
        return lasting | {
            Incident(group.name, NO_PRIMARY) for group in state.list_without_primary()
        }

    def _list_over(
        self, events: Sequence[Event], state: LabState, reads: Reads, now_ms: int
    ) -> set[Incident]:
        """Return what needs its all-clear now. That of a silence which has recurred may wait."""
        self._over_since_ms = {
            incident: self._over_since_ms.get(incident, now_ms)
            for incident in list_open(events)
            if _is_well(incident.name, state) and not (state.lost_regions or state.is_throttled)
            if not has_unproved_secondary(incident.name, state, reads)
        }
        cleared = {Incident.of_event(event) for event in events if event["type"] == ALL_CLEAR}
        return {
            incident
            for incident, since_ms in self._over_since_ms.items()
            if incident.kind == NO_KEY or incident not in cleared or now_ms - since_ms > _QUIET_MS
        }


def _is_well(name: str, state: LabState) -> bool:
    if name in {group.name for group in state.list_without_primary()} | state.silent_stores:
        return False
    users = (row for row in state.consumers if name in row.stores)
    return not any(row.needs_key or _has_no_copy_online(row, state) for row in users)


def _has_no_copy_online(consumer: ConsumerState, state: LabState) -> bool:
    """An inaccessible secondary only awaits reseeding while its primary has the databases."""
    primaries = (state.find(row.primary) for row in state.groups if row.secondary == consumer.name)
    return consumer.is_inaccessible and any(
        row.is_silent or row.is_inaccessible for row in primaries
    )


@Harm.NO_ALARM.judge
def _swallowed(incidents: set[Incident], state: LabState, reads: Reads) -> Iterator[str]:
    names = {incident.name for incident in incidents}
    for group in state.list_without_primary():
        if group.name not in names and is_lost_primary_provable(group, state, reads):
            yield f"{group.name} has no primary, and no open alarm"
    for consumer in state.consumers:
        has_outage = consumer.needs_key or state.has_silent_store(consumer)
        if has_outage and names.isdisjoint(consumer.stores) and is_provable(consumer, state, reads):
            yield f"{consumer.name} can't reach its key, and its store has no open alarm"


@Harm.FALSE_STATEMENT.judge
def _false_alarms(incidents: set[Incident], state: LabState) -> Iterator[str]:
    for incident in sorted(incidents):
        if _is_well(incident.name, state) and not state.idle_mentions:
            yield f"{incident} gets an alarm, but nothing is down there"
