"""Run the scan's alarm around an accident in vaults, as a job that has only the role Reader."""

from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack
from itertools import filterfalse

from support.webhook import Hook

from campaigns.estates.accidents import alarm_judge
from campaigns.estates.accidents.alarm_judge import NO_KEY, SILENT_STORE, Incident
from campaigns.estates.accidents.vault_azure import VaultAzure, vault_of
from campaigns.estates.incidents import messages
from campaigns.estates.incidents.azure import MINUTE_MS
from campaigns.estates.incidents.estate import list_subscriptions
from campaigns.estates.incidents.people import OWNER, People
from campaigns.estates.incidents.terminals import Room
from campaigns.estates.teams import Teams
from campaigns.harm import Harm

_JOB = "alarm-job"
_SCHEDULE_MINUTES = (2, 4, 10, 12)
"""The job runs every two minutes. In those that are left out, nothing changes in the lab."""
_ALARM = 10
_SEEN_AT_ONCE = frozenset({"key", "hsm"})
"""The links that Reader can read. Any other loss may show only in a database."""


class VaultAlarm:
    """The job, and its own receiver. Each method yields faults.

    Attributes:
        minutes: from the accident until the job first exited with its alarm.
    """

    def __init__(self, azure: VaultAzure, room: Room, people: People, stack: ExitStack) -> None:
        self.minutes: float | None = None
        self._azure, self._room, self._people, self._hook = azure, room, people, Hook()
        self._inaccessible: set[str] = set()
        self._broken_vaults: list[str] = []
        stack.callback(self._hook.server.server_close)
        stack.callback(self._hook.server.shutdown)
        reader = Teams(azure.home, list_subscriptions(azure.spec), ["Reader"])
        people.sign_in(_JOB, reader.sign_in)
        (people.machine(_JOB) / "notify.yaml").write_text(self._hook.entry)

    def expect_silence(self) -> Iterator[str]:
        yield from self._scan()
        yield from messages.false_alarms(self._hook.events)

    def expect_alarm(self) -> Iterator[str]:
        """The first run that can see the loss must report it, for each vault."""
        clock, lost_ms = self._azure.clock, self._azure.clock.now_ms()
        for minute in _SCHEDULE_MINUTES:
            clock.move(max(clock.now_ms(), lost_ms + minute * MINUTE_MS))
            code = yield from self._scan()
            if code == _ALARM:
                self.minutes = self.minutes or (clock.now_ms() - lost_ms) / MINUTE_MS
            elif self.minutes:
                yield Harm.NO_ALARM.of(
                    f"{minute} minutes after the accident, the scan's alarm sees no outage"
                )

    def judge_partial_repair(self) -> Iterator[str]:
        """If one vault is repaired and another isn't, only the first gets its all-clear."""
        if self._azure.list_broken_vaults() not in ([], self._broken_vaults):
            yield from self._scan()

    def expect_all_clear(self) -> Iterator[str]:
        """Each repaired vault gets one all-clear, so the second scan sends none."""
        untested = self._azure.list_untested_secondaries()
        yield from self._judge_validation([row.name for row in untested])
        for _ in range(2):
            code = yield from self._scan()
            if code and not (self._list_visible_losses() or (untested and code == _ALARM)):
                yield Harm.FALSE_STATEMENT.of(
                    f"every consumer has its key, but the scan's alarm exits with {code}"
                )

    @Harm.FALSE_STATEMENT.judge
    def _judge_validation(self, secondaries: Sequence[str]) -> Iterator[str]:
        """What Reader can't prove, the operator's scan must: that only reseeding is left."""
        if not secondaries or self._azure.withholds_proof_of_reseeding():
            return
        findings = {row["id"] for row in self._people.ask(OWNER, "scan", "--validate")["findings"]}
        for name in secondaries:
            if f"awaits-reseeding:{name}" not in findings:
                yield f"{name} only awaits reseeding, but scan --validate doesn't say so"

    def _scan(self) -> Generator[str, None, int | None]:
        """Run the job, judge its messages by the lab's state, and return its exit code."""
        judged = len(self._hook.events)
        code = self._run()
        events, lasting = self._hook.events, self._list_visible_losses()
        if lasting and code != _ALARM:
            yield Harm.NO_ALARM.of(
                f"{', '.join(sorted(lasting))} has an outage, but the alarm exits with {code}"
            )
        alarmed = {incident.name for incident in alarm_judge.list_open(events)}
        yield from (
            Harm.NO_ALARM.of(f"{vault} has an outage, and no open alarm")
            for vault in lasting - alarmed
        )

        self._broken_vaults = self._azure.list_broken_vaults()
        well = {vault.name for vault in self._azure.spec.vaults} - {*lasting, *self._broken_vaults}
        well -= {store for row in self._azure.list_untested_secondaries() for store in row.stores}
        over = {Incident(vault, kind) for vault in well for kind in (NO_KEY, SILENT_STORE)}
        no_key = {Incident(vault, NO_KEY) for vault in lasting}
        yield from alarm_judge.wrong_all_clears(events, judged, no_key, over)

        inaccessible = self._azure.list_inaccessible()
        new = [row for row in inaccessible if row.name not in self._inaccessible]
        self._inaccessible = {row.name for row in inaccessible}
        worse = {store for row in new for store in row.stores}
        much_worse = {store for row in new if row.is_sql for store in row.stores}
        yield from alarm_judge.wrong_repeats(events, judged, worse, much_worse)
        return code

    def _list_visible_losses(self) -> set[str]:
        """Return the vaults in which the job can see an outage."""
        broken = self._azure.read_broken_links()
        users = filterfalse(self._azure.hides_loss_from_reader, self._azure.list_vault_users())
        vaults = {vault_of(user) for user in users if _SEEN_AT_ONCE & broken.get(user.name, set())}
        return vaults | {store for row in self._azure.list_inaccessible() for store in row.stores}

    def _run(self) -> int | None:
        words = ("scan", "--notify", "notify.yaml", "--fail-on", "outage")
        known = len(self._hook.events)
        code = self._room.finish(self._people.start(_JOB, *words)).code
        for event in self._hook.events[known:]:
            self._room.note(f"alarm: {event['type']} {event['subject']}: {event['data']['title']}")
        return code
