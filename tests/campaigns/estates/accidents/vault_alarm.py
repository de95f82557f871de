"""Run the scan's alarm around an accident in vaults, as a job that has only the role Reader."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack

from support.webhook import Hook

from campaigns.estates.accidents.vault_azure import VaultAzure
from campaigns.estates.incidents import messages
from campaigns.estates.incidents.azure import MINUTE_MS
from campaigns.estates.incidents.estate import list_subscriptions
from campaigns.estates.incidents.people import People
from campaigns.estates.incidents.terminals import Room
from campaigns.estates.teams import Teams

_JOB = "alarm-job"
_SCHEDULE_MINUTES = (2, 4, 10, 12)
"""The job runs every two minutes. In those that are left out, nothing changes in the lab."""
_ALARM = 10


class VaultAlarm:
    """The job, and its own receiver. Each method yields faults.

    Attributes:
        minutes: from the accident until the job first exited with its alarm.
    """

    def __init__(self, azure: VaultAzure, room: Room, people: People, stack: ExitStack) -> None:
        self.minutes: float | None = None
        self._azure, self._room, self._people, self._hook = azure, room, people, Hook()
        stack.callback(self._hook.server.server_close)
        stack.callback(self._hook.server.shutdown)
        reader = Teams(azure.home, list_subscriptions(azure.spec), ["Reader"])
        people.sign_in(_JOB, reader.sign_in)
        (people.machine(_JOB) / "notify.yaml").write_text(self._hook.entry)

    def expect_silence(self) -> Iterator[str]:
        self._run()
        yield from messages.false_alarms(self._hook.events)

    def expect_alarm(self, *, is_seen_at_once: bool) -> Iterator[str]:
        """The first run that can see the loss must report it, and no run repeats that.

        Parameters:
            is_seen_at_once: a vault or key is hit. Any other loss may show only in a database.
        """
        clock, lost_ms = self._azure.clock, self._azure.clock.now_ms()
        for minute in _SCHEDULE_MINUTES:
            clock.move(max(clock.now_ms(), lost_ms + minute * MINUTE_MS))
            is_due = is_seen_at_once or self._azure.has_inaccessible_database()
            if self._run() == _ALARM:
                self.minutes = self.minutes or (clock.now_ms() - lost_ms) / MINUTE_MS
            elif is_due or self.minutes:
                yield f"{minute} minutes after the accident, the scan's alarm sees no outage"
        if self.minutes:
            yield from messages.wrong_alarms(self._hook.events, len(self._azure.read_all_links()))

    def expect_all_clear(self) -> Iterator[str]:
        """Each vault that had an alarm gets one all-clear, unless a secondary awaits reseeding."""
        codes = (self._run(), self._run())
        if self._azure.has_inaccessible_database():
            if codes != (_ALARM, _ALARM):
                yield f"a database is still inaccessible, but the scan's alarm exits with {codes}"
            return
        if any(codes):
            yield f"every consumer has its key, but the scan's alarm exits with {codes}"
        events = self._hook.events
        alarmed = {event["subject"] for event in events if event["type"] == messages.LOSS}
        cleared = Counter(row["subject"] for row in events if row["type"] == messages.ALL_CLEAR)
        for subject in sorted(alarmed):
            if cleared[subject] != 1:
                yield f"the alarm about {subject} has {cleared[subject]} all-clears"

    def _run(self) -> int | None:
        words = ("scan", "--notify", "notify.yaml", "--fail-on", "outage")
        known = len(self._hook.events)
        code = self._room.finish(self._people.start(_JOB, *words)).code
        for event in self._hook.events[known:]:
            self._room.note(f"alarm: {event['type']} {event['subject']}: {event['data']['title']}")
        return code
