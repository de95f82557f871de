"""Decide what the outbox should contain after an attempt, or after a run has changed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from itertools import product
from typing import Any, Final

from drengine.app.notify.addresses import keys_of, name_of, reminders_of
from drengine.app.notify.message import Message, News
from drengine.app.notify.send import Address, Result
from drengine.journal.outbox import Change, Entry
from drengine.model.canonical import JsonObject
from drengine.model.times import HOUR_MS, instant_ms

_FIRST_PAUSE_MS: Final = 2_000
_LONGEST_PAUSE_MS: Final = 60_000
_LATE_PAUSE_MS: Final = 300_000
"""The pause when a message is more than an hour old."""


def new_entry(address: Address, message: Message, run: str, now_ms: int) -> Entry:
    """Return an outbox entry for a message and an address, which is due at once."""
    content = {**message._asdict(), "points": [*message.points], "to": name_of(address)}
    key = f"{message.event['id']}/{keys_of(address)[0]}"
    return Entry(key, run, "due", now_ms, content, {**address})


def after_attempt(
    queued: Entry, result: Result, now_ms: int
) -> tuple[Entry | None, list[JsonObject]]:
    """Return an entry as it should be after an attempt, and the receipts to store with its run.

    The entry is None if it should be deleted. After a transient failure, it is due again after a
    pause that doubles with each attempt.
    """
    if not result.why:
        receipts = receipts_of(queued, "", now_ms)
        if receipts:
            return None, receipts
        # An event has no receipt, so its key stays in the outbox to prevent a second message.
        return Entry(queued.key, queued.run, "sent", now_ms, {}), receipts
    receipts = []
    if result.taken:  # these recipients have the mail, and a retry would send them another copy
        receipts = receipts_of(replace(queued, address={"mail": result.taken}), "", now_ms)
        refused = [person for person in queued.address["mail"] if person not in result.taken]
        address = {**queued.address, "mail": refused}
        queued = replace(
            queued, address=address, content={**queued.content, "to": name_of(address)}
        )
    queued = replace(queued, why=result.why, is_claimed=False, held_ms=0)
    if result.is_final:
        return replace(queued, state="abandoned"), receipts + receipts_of(
            queued, result.why, now_ms
        )
    longest_pause_ms = _LONGEST_PAUSE_MS if now_ms - queued.since_ms < HOUR_MS else _LATE_PAUSE_MS
    pause_ms = min(_FIRST_PAUSE_MS << min(queued.attempts - 1, 16), longest_pause_ms)
    held_ms = now_ms + min(result.retry_after * 1000, HOUR_MS)
    return replace(queued, due_ms=now_ms + pause_ms, held_ms=held_ms), receipts


def receipts_of(queued: Entry, why: str, now_ms: int) -> list[JsonObject]:
    """Return a list with the receipt that a run's message was sent or, with `why`, was not.

    The list is empty for a message without points, which doesn't come from a run's journal.
    """
    receipt: JsonObject = {
        "to": name_of(queued.address),
        "keys": keys_of(queued.address),
        "at": datetime.fromtimestamp(now_ms // 1000, UTC).isoformat(),
        "id": queued.content["event"]["id"],
        "title": queued.content["title"],
        "points": queued.content["points"],
        "sent": not why,
        "why": why,
    }
    return [receipt] if receipt["points"] else []


class Owed:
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
            for key in keys_of(address):
                own_receipts = [receipt for receipt in receipts if key in receipt.get("keys", ())]
                self._due_by_recipient[key] = dict(self._due_points(address, own_receipts))

    def _due_points(self, address: Address, receipts: Sequence[Any]) -> Iterator[tuple[str, int]]:
        """Yield the id of each point that is due for one recipient, and how often it was sent.

        A reminder that is not due yet is added to `reminders_ms` instead.
        """
        most_reminders, pause_ms = reminders_of(address)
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

    def changes(self, queued: Sequence[Entry]) -> list[Change]:
        """Return the changes that remove outdated messages and add the missing ones."""
        current = [message for message in queued if self._is_current(message)]
        outdated = {message.key: message for message in queued if message not in current}
        already_queued: set[tuple[str, str]] = set()
        for message in current:
            already_queued.update(product(keys_of(message.address), message.content["points"]))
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
    ) -> Iterator[Entry]:
        """Yield the messages that an address is due; recipients of the same points share a mail.

        Parameters:
            already_queued: the pairs of a recipient's key and a point's id to leave out.
        """
        recipients_by_points: dict[tuple[tuple[str, int], ...], list[int]] = {}
        for index, key in enumerate(keys_of(address)):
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

    def _is_current(self, message: Entry) -> bool:
        """Whether a queued message is being sent, or is still due for all of its recipients."""
        if message.is_claimed and message.held_ms > self._now_ms:
            return True
        settings = [{**address, "mail": None} for address in self._addresses]
        if {**message.address, "mail": None} not in settings:
            return False  # its address was changed or removed
        return all(
            point in self._due_by_recipient.get(key, ())
            for key in keys_of(message.address)
            for point in message.content["points"]
        )
