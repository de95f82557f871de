"""Queue notifications in the store, and send those that are due, from any process.

A run is marked as watched before it is driven, so any process can derive its messages from its
journal. A sender claims a message with a lease; if the sender dies, the message becomes due again.
A receipt, stored with the run, records which recipient got which points.
"""

import math
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from itertools import product
from typing import Any, Final
from uuid import uuid4

from drengine.common.canonical_json import JsonObject
from drengine.common.errors import DrError, StoreFailed
from drengine.common.ids import RunId
from drengine.common.times import DAY_MS, HOUR_MS, instant_ms
from drengine.engine.journal.outbox import RECEIPTS, Change, OutboxEntry, receipt_name
from drengine.engine.journal.store import JournalStore
from drengine.host.home import Home
from drengine.host.notifications.addresses import (
    address_name,
    recipient_keys,
    reminder_settings,
    stored_addresses,
    with_secrets,
)
from drengine.host.notifications.attempt import SendAttempt, send_now
from drengine.host.notifications.send import SECONDS, Address, SendResult
from drengine.host.reporter import Reporter
from drengine.host.secrets import SecretResolver
from drengine.runs.notify.message import News, Notification, event_message, news_of
from drengine.runs.status.view import RunFollower

ATTEMPT_SECONDS: Final = SECONDS + 5.0
_LEASE_MS: Final = 45_000
_GIVE_UP_AFTER_MS: Final = 2 * DAY_MS
_KEEP_ABANDONED_MS: Final = 7 * DAY_MS
_START_SECONDS: Final = 10.0
_MOST_AT_ONCE: Final = 20

_FIRST_PAUSE_MS: Final = 2_000
_LONGEST_PAUSE_MS: Final = 60_000
_LATE_PAUSE_MS: Final = 300_000
"""The pause when a message is more than an hour old."""


def _now_ms() -> int:
    """Return the real time, also in a lab: receivers and people don't follow a lab's clock."""
    return int(time.time() * 1000)


def queue_event(
    store: JournalStore,
    addresses: Sequence[Address],
    event_type: str,
    key: str,
    title: str,
    lines: Sequence[str],
    run: str = "",
    *,
    subject: str = "",
) -> bool:
    """Queue an event such as `check.overdue`, once for each key; return whether it is new."""
    return queue(
        store, addresses, event_message(event_type, key, title, lines, subject or run), run
    )


def queue(
    store: JournalStore, addresses: Sequence[Address], message: Notification, run: str = ""
) -> bool:
    """Queue a message for each address that doesn't have it; return whether any was queued."""
    entries = [new_entry(address, message, run, _now_ms()) for address in addresses]
    return sum(store.outbox.change(run, (None, queued)) for queued in entries) > 0


def drop_events(
    store: JournalStore, kinds: Collection[str], kept: Collection[tuple[str, str]]
) -> None:
    """Remove the queued events of some kinds whose delivery has failed.

    Events that are being sent stay, and so do those whose (kind, subject) is in `kept`.
    """
    for queued in store.outbox.entries():
        event = queued.content.get("event", {})
        kind = event.get("type", "").removeprefix("drengine.")
        if kind not in kinds or (kind, event["subject"]) in kept:
            continue
        if queued.why and not queued.is_claimed:
            store.outbox.change(queued.run, (queued, None))


def watch(store: JournalStore, run: RunId, *, has_kit: bool) -> None:
    """Mark a run as watched, so that any process can queue its messages until it has ended."""
    old_mark = next((mark for mark in store.outbox.entries(run) if mark.state == "watched"), None)
    new_mark = OutboxEntry(run, run, "watched", _now_ms(), {"has_kit": has_kit})
    store.outbox.change(run, (old_mark, new_mark))


def make_due(store: JournalStore, run: str = "") -> None:
    """End the backoff of all messages, or of one run's. A run's abandoned messages are retried."""
    for queued in store.outbox.entries(run):
        if queued.state == "due" and not queued.is_claimed:
            store.outbox.change(queued.run, (queued, replace(queued, due_ms=0)))
        elif queued.state == "abandoned" and run:
            store.outbox.change(run, (queued, replace(queued, state="due", since_ms=_now_ms())))


def send_due(
    home: Home, store: JournalStore, reporter: Reporter, own: Sequence[Address] | None = None
) -> int:
    """Send what is due, for at most 35 seconds; return how many messages were delivered.

    Parameters:
        own: with a shared database, the only addresses to which a person's command sends; None to
            send to every address in the store.
    """
    if home.worker:  # people's database roles may lack the permission
        store.outbox.prepare()
    sender = OutboxSender(home, reporter, own=own)
    ends_at = time.monotonic() + _START_SECONDS
    sender.advance(store)
    while sender.attempts and sender.changed.wait(ends_at + ATTEMPT_SECONDS - time.monotonic()):
        sender.changed.clear()
        sender.advance(store, may_start=time.monotonic() < ends_at)
    sender.stop(store)
    return sender.delivered


def _read_receipts(store: JournalStore, run: RunId) -> list[JsonObject]:
    """Return a run's receipts, which record to whom each message was or wasn't delivered."""
    return [
        store.get_document(run, name) for name in store.documents(run) if name.startswith(RECEIPTS)
    ]


class OutboxSender:
    """Sends the due messages of a store, one at a time to each address.

    Parameters:
        own: the addresses that the caller knows. With a shared database, a person's command sends
            only to these: other people can write addresses there, and an address decides which
            secrets are read.

    Attributes:
        run: the run that this process drives, if any.
        only_own_run: whether only the messages of `run` are sent, and others left to other
            processes.
        attempts: the deliveries in progress, by the key of their first recipient.
        changed: is set when an attempt has a result.
    """

    def __init__(
        self,
        home: Home,
        reporter: Reporter,
        run: str = "",
        secret: SecretResolver | None = None,
        own: Sequence[Address] | None = (),
    ) -> None:
        self._own = own if home.database and not home.worker else None
        self._home = home
        self._reporter = reporter
        self.run = run
        self._secret = secret
        self._follower: RunFollower | None = None
        self._endings: dict[str, News] = {}
        self.only_own_run = bool(run and home.worker)
        self.attempts: dict[str, tuple[OutboxEntry, SendAttempt]] = {}
        self.changed = threading.Event()
        self.delivered = 0

    def advance(self, store: JournalStore, *, may_start: bool = True) -> float:
        """Record the results of finished attempts, and start sending the messages that are due.

        The messages of watched runs are first updated from their journals. With `may_start` false,
        no new attempt begins.

        Returns:
            The seconds until the next retry for this process's own run; infinity if there is none.
        """
        for key, (message, attempt) in [*self.attempts.items()]:
            if attempt.result is not None:
                self._record(store, message, attempt.result)
                del self.attempts[key]
        scope = self.run if self.only_own_run else ""
        entries = store.outbox.entries(scope)
        now_ms = _now_ms()
        watch_marks = [mark for mark in entries if mark.state == "watched"]
        runs_with_due_messages = {
            message.run
            for message in entries
            if message.state == "due" and max(message.due_ms, message.held_ms) <= now_ms
        }
        unchecked_runs = set()
        for mark in watch_marks:
            if not self._sync_with_journal(store, mark, runs_with_due_messages):
                unchecked_runs.add(mark.run)

        pause_seconds = math.inf
        for message in store.outbox.entries(scope):
            may_be_outdated = message.content.get("points") and message.run in unchecked_runs
            wait_ms = max(message.due_ms, message.held_ms) - now_ms
            if message.state == "abandoned" and now_ms - message.since_ms > _KEEP_ABANDONED_MS:
                # After a week only the key is retained, unless its run is still watched.
                if all(message.run != mark.run for mark in watch_marks):
                    emptied = replace(message, state="sent", content={})
                    store.outbox.change(message.run, (message, emptied))
            elif message.state == "due" and wait_ms > 0:
                if message.run == self.run and not message.is_claimed:
                    pause_seconds = min(pause_seconds, wait_ms / 1000)
            elif message.state == "due" and may_start and not may_be_outdated:
                self._start(store, message)
        if self.run in unchecked_runs and store.exists(RunId(self.run)):
            return min(pause_seconds, 1.0)
        return pause_seconds

    def send_directly(self, store: JournalStore) -> None:
        """Try once to send the messages that are due for `run`, without the outbox.

        This is for a database role that can't create the outbox. A delivery leaves a receipt, and a
        failure is only reported.
        """
        run = RunId(self.run)
        is_lab = self._home.lab is not None
        news = self._news(store, run, has_kit=False)
        owed = DueMessages(
            news, stored_addresses(store, run), _read_receipts(store, run), _now_ms()
        )
        for _, message in owed.changes([]):
            if message is None:
                continue
            why = send_now([message.address], message.content, self._secret, lab=is_lab)[0].why
            if why:
                self._reporter.warning(f"⚠ Not notified: {message.content['to']}: {why}")
                continue
            for receipt in receipts_of(message, "", _now_ms()):
                store.put_document(run, receipt_name(store.documents(run), receipt), receipt)

    def stop(self, store: JournalStore) -> None:
        """End the open attempts, and leave their messages to other processes."""
        while self.attempts:
            _, (message, attempt) = self.attempts.popitem()
            result = attempt.result or SendResult("no answer before the command ended")
            attempt.stop()
            self._record(store, message, result)

    def _sync_with_journal(
        self, store: JournalStore, mark: OutboxEntry, runs_with_due_messages: set[str]
    ) -> bool:
        """Update a watched run's messages if needed; return whether they were checked and match it.

        `mark` is the outbox entry that marks the run as watched. Another process's run is checked
        only if it has due messages, or if it has news and no process drives it.
        """
        run = RunId(mark.run)
        record_count = sum(row.head.seq + 1 for row in store.runs(run))
        if not record_count:
            if _now_ms() - mark.since_ms > _GIVE_UP_AFTER_MS:  # the run was never created
                store.outbox.change(run, (mark, None))
            return False
        # The journal has grown since the last update, or a reminder is due.
        has_news = record_count != mark.content.get("records") or 0 < mark.due_ms <= _now_ms()
        if run != self.run and run not in runs_with_due_messages:
            # A run that another process drives is left to that process.
            is_neglected = has_news and not store.living_owner(run)
            if not is_neglected:
                return False
        try:
            return self._update(store, mark, record_count)
        except StoreFailed:
            raise
        except DrError as error:  # one damaged journal must not silence the other runs
            self._reporter.warning(f"⚠ Notifications: {error.message}")
            return False

    def _update(self, store: JournalStore, mark: OutboxEntry, record_count: int) -> bool:
        """Queue a run's missing messages, remove its outdated ones, and update its watch mark.

        Returns:
            False, with nothing changed, if another process has changed the run's entries first.
        """
        run = RunId(mark.run)
        now_ms = _now_ms()
        # In this order, a message that is delivered meanwhile is in at least one of the lists.
        queued = [message for message in store.outbox.entries(run) if message.content.get("points")]
        receipts = _read_receipts(store, run)
        news = self._news(store, run, has_kit=mark.content["has_kit"])
        owed = DueMessages(news, stored_addresses(store, run), receipts, now_ms)
        changes = owed.changes(queued)
        has_pending_messages = bool(changes) or any(message.state == "due" for message in queued)
        content = {**mark.content, "records": record_count}
        if changes:  # of two processes that queue at once, only one succeeds
            content["change"] = uuid4().hex
        # The time of a reminder is known only after the delivery, so check again until then.
        due_ms = 1 if has_pending_messages else min(owed.reminders_ms, default=0)
        if news.ending and not has_pending_messages:
            changes.append((mark, None))  # the run is over and nothing is due: stop watching it
        else:
            changes.append((mark, replace(mark, content=content, due_ms=due_ms)))
        if changes == [(mark, mark)]:
            return True
        # A message that has failed and is now removed leaves a receipt with the reason.
        failure_receipts = []
        for old, new in changes:
            if old and not new and old.state == "due" and old.why:
                failure_receipts += receipts_of(old, old.why, now_ms)
        return store.outbox.change(run, *changes, receipts=failure_receipts)

    def _news(self, store: JournalStore, run: RunId, *, has_kit: bool) -> News:
        """Return what there is to report about a run; nothing if another machine has it now."""
        if run in self._endings:  # a verdict is slow to compute, and final
            return self._endings[run]
        follower = RunFollower(store, run, are_tasks_optional=True)
        if run == self.run:
            follower = self._follower or follower
            self._follower = follower
            follower.store = store
        follower.advance()
        if follower.view.is_taken_over or follower.view.root.handed_to:
            return News(follower.view, (), ())
        news = news_of(store, follower.view, has_kit=has_kit)
        return self._endings.setdefault(run, news) if news.ending else news

    def _may_use(self, address: Address) -> bool:
        """Return whether this process may send to an address: to any, unless `own` limits that."""
        # Recipients aren't compared, because a retry of a mail has only some of them.
        return self._own is None or any(
            {**own, "mail": ()} == {**address, "mail": ()} for own in self._own
        )

    def _start(self, store: JournalStore, message: OutboxEntry) -> None:
        """Claim a due message and start an attempt, or abandon the message if it is too old.

        The message stays due if its address is busy or not allowed, or if a secret is missing.
        """
        key = recipient_keys(message.address)[0]
        now_ms = _now_ms()
        if now_ms - message.since_ms > _GIVE_UP_AFTER_MS:
            self._record(
                store, message, SendResult(message.why or "no process sent it", is_final=True)
            )
            return
        if key in self.attempts or len(self.attempts) >= _MOST_AT_ONCE:
            return
        if not self._may_use(message.address):
            return
        try:
            resolved = with_secrets(message.address, self._secret or SecretResolver())
        except DrError as error:  # it stays due for a process that has the secret
            if not message.why:
                store.outbox.change(message.run, (message, replace(message, why=error.message)))
            return
        claimed = replace(
            message, is_claimed=True, held_ms=now_ms + _LEASE_MS, attempts=message.attempts + 1
        )
        if store.outbox.change(message.run, (message, claimed)):
            is_lab = self._home.lab is not None
            attempt = SendAttempt(
                message.address, resolved, message.content, self.changed, lab=is_lab
            )
            self.attempts[key] = claimed, attempt

    def _record(self, store: JournalStore, message: OutboxEntry, result: SendResult) -> None:
        """Store the result of an attempt, and report a first or final failure."""
        updated, receipts = after_attempt(message, result, _now_ms())
        store.outbox.change(message.run, (message, updated), receipts=receipts)
        if not result.why:
            self.delivered += 1
        if updated and updated.why and (result.is_final or message.attempts == 1):
            yet = "" if result.is_final else " yet"
            self._reporter.warning(f"⚠ Not notified{yet}: {updated.content['to']}: {updated.why}")


def new_entry(address: Address, message: Notification, run: str, now_ms: int) -> OutboxEntry:
    """Return an outbox entry for a message and an address, which is due at once."""
    content = {**message._asdict(), "points": [*message.points], "to": address_name(address)}
    # The same message for the same recipient has the same key, so it can't be queued twice.
    key = f"{message.event['id']}/{recipient_keys(address)[0]}"
    return OutboxEntry(key, run, "due", now_ms, content, {**address})


def after_attempt(
    queued: OutboxEntry, result: SendResult, now_ms: int
) -> tuple[OutboxEntry | None, list[JsonObject]]:
    """Return an entry as it should be after an attempt, and the receipts to store with its run.

    The entry is None if it should be deleted. After a transient failure, it is due again after a
    pause that doubles with each attempt.
    """
    if not result.why:
        receipts = receipts_of(queued, "", now_ms)
        if receipts:
            return None, receipts
        # An event has no receipt, so its key stays in the outbox to prevent a second message.
        return OutboxEntry(queued.key, queued.run, "sent", now_ms, {}), receipts
    receipts = []
    if (
        result.accepted_recipients
    ):  # these recipients have the mail, and a retry would send them another copy
        receipts = receipts_of(
            replace(queued, address={"mail": result.accepted_recipients}), "", now_ms
        )
        refused = [
            person for person in queued.address["mail"] if person not in result.accepted_recipients
        ]
        address = {**queued.address, "mail": refused}
        queued = replace(
            queued, address=address, content={**queued.content, "to": address_name(address)}
        )
    queued = replace(queued, why=result.why, is_claimed=False, held_ms=0)
    if result.is_final:
        receipts += receipts_of(queued, result.why, now_ms)
        return replace(queued, state="abandoned"), receipts
    longest_pause_ms = _LONGEST_PAUSE_MS if now_ms - queued.since_ms < HOUR_MS else _LATE_PAUSE_MS
    pause_ms = min(_FIRST_PAUSE_MS << min(queued.attempts - 1, 16), longest_pause_ms)
    held_ms = now_ms + min(result.retry_after * 1000, HOUR_MS)
    return replace(queued, due_ms=now_ms + pause_ms, held_ms=held_ms), receipts


def receipts_of(queued: OutboxEntry, why: str, now_ms: int) -> list[JsonObject]:
    """Return a list with the receipt that a run's message was sent or, with `why`, was not.

    The list is empty for a message without points, which doesn't come from a run's journal.
    """
    receipt: JsonObject = {
        "to": address_name(queued.address),
        "keys": recipient_keys(queued.address),
        "at": datetime.fromtimestamp(now_ms // 1000, UTC).isoformat(),
        "id": queued.content["event"]["id"],
        "title": queued.content["title"],
        "points": queued.content["points"],
        "sent": not why,
        "why": why,
    }
    return [receipt] if receipt["points"] else []


class DueMessages:
    """Works out which messages a run's addresses are due, from its news and its receipts.

    Attributes:
        reminders_ms: when further reminders will be due.
    """

    def __init__(
        self, news: News, addresses: Sequence[Address], receipts: Sequence[Any], now_ms: int
    ) -> None:
        self._news = news
        self._now_ms = now_ms
        self._addresses = addresses
        self.reminders_ms: list[int] = []
        self._due_by_recipient: dict[str, dict[str, int]] = {}
        for address in addresses:
            for key in recipient_keys(address):
                own_receipts = [receipt for receipt in receipts if key in receipt.get("keys", ())]
                self._due_by_recipient[key] = dict(self._due_points(address, own_receipts))

    def _due_points(self, address: Address, receipts: Sequence[Any]) -> Iterator[tuple[str, int]]:
        """Yield the id of each point that is due for one recipient, and how often it was sent.

        A reminder that is not due yet is added to `reminders_ms` instead.
        """
        most_reminders, pause_ms = reminder_settings(address)
        for point in self._news.points:
            sent_times = [
                receipt["at"]
                for receipt in receipts
                if receipt["sent"] and point.id in receipt["points"]
            ]
            if not sent_times:
                yield point.id, 0
            elif point.kind in ("needed", "failed") and len(sent_times) <= most_reminders:
                due_ms = (instant_ms(max(sent_times)) or 0) + pause_ms
                if due_ms <= self._now_ms:
                    yield point.id, len(sent_times)
                else:
                    self.reminders_ms.append(due_ms)

    def changes(self, queued: Sequence[OutboxEntry]) -> list[Change]:
        """Return the changes that remove outdated messages and add the missing ones.

        Each is a pair (old entry, new entry), in which None means that there is no such entry.
        """
        current = [message for message in queued if self._is_current(message)]
        outdated = {message.key: message for message in queued if message not in current}
        already_queued: set[tuple[str, str]] = set()
        for message in current:
            already_queued.update(
                product(recipient_keys(message.address), message.content["points"])
            )
        changes: list[Change] = []
        for address in self._addresses:
            for message in self._missing_messages(address, already_queued):
                # A message for a corrected address replaces the old one, which has the same key.
                replaced = outdated.pop(message.key, None)
                changes.append((replaced, message))
        changes += [(message, None) for message in outdated.values()]
        return changes

    def _missing_messages(
        self, address: Address, already_queued: set[tuple[str, str]]
    ) -> Iterator[OutboxEntry]:
        """Yield the messages that an address is due; recipients of the same points share a mail.

        Parameters:
            already_queued: the pairs of a recipient's key and a point's id to leave out.
        """
        recipients_by_points: dict[tuple[tuple[str, int], ...], list[int]] = {}
        for index, key in enumerate(recipient_keys(address)):
            points = tuple(
                (point_id, times_sent)
                for point_id, times_sent in self._due_by_recipient[key].items()
                if (key, point_id) not in already_queued
            )
            recipients_by_points.setdefault(points, []).append(index)
        for points, indexes in recipients_by_points.items():
            recipients = {**address}
            if "mail" in address:
                recipients["mail"] = [address["mail"][index] for index in indexes]
            run = self._news.view.root_run
            for order, message in enumerate(self._news.messages(dict(points))):
                yield new_entry(recipients, message, run, self._now_ms + order)

    def _is_current(self, message: OutboxEntry) -> bool:
        """Whether a queued message is being sent, or is still due for all of its recipients."""
        if message.is_claimed and message.held_ms > self._now_ms:
            return True
        settings = [{**address, "mail": None} for address in self._addresses]
        if {**message.address, "mail": None} not in settings:
            return False  # its address was changed or removed
        return all(
            point in self._due_by_recipient.get(key, ())
            for key in recipient_keys(message.address)
            for point in message.content["points"]
        )
