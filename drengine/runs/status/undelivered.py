"""List the notifications that have not reached their addresses."""

from collections.abc import Iterable
from dataclasses import dataclass

from drengine.engine.journal.store import JournalStore


@dataclass(frozen=True, slots=True)
class Unreached:
    """An undelivered message; `due_ms` is its next attempt, or None if it was abandoned."""

    to: str
    run: str
    id: str
    title: str
    why: str
    attempts: int
    since_ms: int
    due_ms: int | None

    def __str__(self) -> str:
        return f"Not notified{'' if self.due_ms is None else ' yet'}: {self.to}: {self.why}"


def unreached_notifications(
    store: JournalStore, run: str = "", *, with_new: bool = False
) -> list[Unreached]:
    """Return the undelivered messages of a run, or of all runs if `run` is empty.

    Parameters:
        with_new: also return the messages for which no attempt has finished yet.
    """
    notifications = []
    for queued in store.outbox.entries(run):
        # A "watched" entry is no message, but a run that may cause some. `why` is the last error.
        if queued.state == "watched" or not (queued.why or with_new):
            continue
        due_ms = None
        if queued.state == "due":
            due_ms = max(queued.due_ms, queued.held_ms, queued.since_ms)
        notifications.append(
            Unreached(
                to=queued.content["to"],
                run=queued.run,
                id=queued.content["event"]["id"],
                title=queued.content["title"],
                why=queued.why or "no attempt has finished",
                attempts=queued.attempts,
                since_ms=queued.since_ms,
                due_ms=due_ms,
            )
        )
    return notifications


def unreached_lines(notifications: Iterable[Unreached]) -> list[str]:
    """Return one warning for each address and reason."""
    lines = []
    for notification in notifications:
        line = f"⚠ {notification}"
        if notification.due_ms is not None:
            line += ". To send it: drengine notifications --send"
        lines.append(line)
    return [*dict.fromkeys(lines)]
