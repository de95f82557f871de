"""Judge the scan's alarms and all-clears, for each store or group and each kind of outage. Pure."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from campaigns.estates.incidents.messages import ALL_CLEAR, LOSS, Event
from campaigns.harm import Harm

NO_KEY, SILENT_STORE, NO_PRIMARY = "no-key", "silent-store", "no-primary"
_UNREAD = "unread"


class Incident(NamedTuple):
    """The name of a store or failover group, and a kind of outage."""

    name: str
    kind: str

    @classmethod
    def of_event(cls, event: Event) -> Incident:
        name, key = event["subject"], event["data"]["incident"]
        return cls(name.rpartition("/")[2], key.rpartition("/")[2])

    def __str__(self) -> str:
        return f"{self.name} ({self.kind})"


def list_open(events: Sequence[Event]) -> set[Incident]:
    """Return the outages whose last message is an alarm."""
    last = {Incident.of_event(event): event["type"] for event in events}
    return {incident for incident, kind in last.items() if kind == LOSS}


@Harm.FALSE_STATEMENT.judge
def wrong_all_clears(
    events: Sequence[Event], judged: int, lasting: Collection[Incident], over: Collection[Incident]
) -> Iterator[str]:
    """An outage that is over gets one all-clear, and one that lasts gets none.

    Parameters:
        judged: how many of the events were sent before the lab was in its present state.
        lasting, over: by the lab's state. An outage that is in neither may get an all-clear.
    """
    for number, event in enumerate(events[judged:], judged):
        incident = Incident.of_event(event)
        if event["type"] != ALL_CLEAR or incident.kind == _UNREAD:
            continue
        if incident in lasting:
            yield Harm.NO_ALARM.of(f"the outage of {incident} lasts, but gets an all-clear")
        elif incident not in list_open(events[:number]):
            yield f"{incident} gets an all-clear, but has no open alarm"
    for incident in sorted(list_open(events).intersection(over)):
        yield f"the outage of {incident} is over, but gets no all-clear"


@Harm.COSMETIC.judge
def wrong_repeats(
    events: Sequence[Event], judged: int, worse: Collection[str], much_worse: Collection[str]
) -> Iterator[str]:
    """An open alarm is sent again, once, when its outage gets worse, and not otherwise.

    A job that hasn't run for a while may repeat its alarms, if it marks them so.

    Parameters:
        judged: how many of the events were sent before the last scan.
        worse: the stores in which anything has broken since the scan before.
        much_worse: those in which a consumer has got its first inaccessible database.
    """
    alarms = [event for event in events[judged:] if event["type"] == LOSS]
    sent = Counter(Incident.of_event(event) for event in alarms)
    marked = {Incident.of_event(event) for event in alarms if event["data"]["repeat"]}
    yield from (f"one scan sends {sent[row]} alarms for {row}" for row in sent if sent[row] > 1)
    for incident in sorted(list_open(events[:judged])):
        if incident in sent and incident not in marked and incident.name not in worse:
            yield f"the alarm for {incident} is sent again, although nothing got worse"
        if incident not in sent and incident.kind == NO_KEY and incident.name in much_worse:
            yield Harm.NO_ALARM.of(
                f"a database of {incident} has become inaccessible, and no alarm says so"
            )
