"""Run the probe around each loss, and have its messages judged."""

from collections.abc import Iterator, Sequence

from campaigns.estates.incidents import messages
from campaigns.estates.incidents.azure import MINUTE_MS
from campaigns.estates.incidents.people import People
from campaigns.estates.incidents.terminals import Room

_ALARM = 10


class Watch:
    """The probe of a team with a kit. Each method yields faults.

    Attributes:
        alarm_minutes: from the last loss until the probe first exited with its alarm.
    """

    def __init__(self, room: Room, people: People) -> None:
        self.alarm_minutes: float | None = None
        self._room, self._people = room, people
        self._is_alarmed = False
        self._judged = 0

    def expect_silence(self) -> Iterator[str]:
        if not self._is_alarmed:
            self._people.probe()
            yield from messages.false_alarms(self._take_events())

    def expect_alarm(self, minutes: Sequence[int], losses: int = 1) -> Iterator[str]:
        """Probe so many minutes from now, but only once more after the first alarm."""
        clock = self._room.clock
        lost_ms, self.alarm_minutes = clock.now_ms(), None
        for minute in minutes:
            clock.move(max(clock.now_ms(), lost_ms + minute * MINUTE_MS))
            if self._people.probe().code == _ALARM:
                self.alarm_minutes = (clock.now_ms() - lost_ms) / MINUTE_MS
                break
        self._people.probe()
        events = self._take_events()
        self._is_alarmed |= bool(messages.list_alarms(events))
        yield from messages.wrong_alarms(events, losses)

    def expect_all_clear(self, *, is_accepted: bool = False) -> Iterator[str]:
        if self._is_alarmed:
            self._is_alarmed = False
            self._people.probe()
            self._people.probe()
            yield from messages.wrong_all_clear(self._take_events(), is_accepted=is_accepted)

    def _take_events(self) -> list[messages.Event]:
        """Return the new events. A probe delivers its message before it exits."""
        events = self._room.webhook.events[self._judged :]
        self._judged += len(events)
        return events
