"""Mark a run whose journal in this home is outdated by a take-over."""

from __future__ import annotations

from typing import Final

from drengine.journal.store import JournalStore
from drengine.model.ids import RunId

_TAKEN_OVER: Final = "taken-over-"


def mark_taken_over(store: JournalStore, run: RunId) -> None:
    """Mark a run as continued by another machine.

    The mark is a document, because a new record would fork the two journals.
    """
    seq = store.head(run).seq
    if taken_over_at(store, run) != seq:
        store.put_document(run, f"{_TAKEN_OVER}{seq}", {})


def taken_over_at(store: JournalStore, run: RunId) -> int | None:
    """Return the number of the run's last record when it was marked; None if it has no mark.

    The mark applies only while that record is still the last.
    """
    marks = (name for name in store.documents(run) if name.startswith(_TAKEN_OVER))
    return max((int(name.removeprefix(_TAKEN_OVER)) for name in marks), default=None)
