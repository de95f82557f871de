"""Summarize a run for people who are not at its terminal: in notifications and on the card."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Final, NamedTuple

from drengine.app.status.auto_heal import KEEP_STILL, expected
from drengine.app.status.notices import left_out_lines
from drengine.app.status.planned import UNREADABLE
from drengine.app.status.result import exit_of_evidence
from drengine.app.status.view import RunView
from drengine.engine.chain import ENGINE
from drengine.journal.store import JournalStore
from drengine.model.recorded_text import is_standing_refusal
from drengine.model.records import RecordType as R
from drengine.model.run import RunStatus
from drengine.model.times import utc_seconds

_NAMES_WIDTH: Final = 44
_AFTER_A_REFUSAL: Final = (
    "Correct the cause and plan again. To have a person decide, run that plan without --standing."
)


class Ending(NamedTuple):
    """How a run ended.

    Attributes:
        word: the verdict of its evidence, or `cancelled`, `refused`, `rolled back`.
        is_good: whether it achieved its purpose in time.
    """

    word: str
    is_good: bool
    reasons: tuple[str, ...]


def ending_of(store: JournalStore, view: RunView) -> Ending:
    """Return how a run ended, and why; a finished run may not have recovered anything."""
    status = view.root.status
    if status is RunStatus.FINISHED:
        try:
            ended = exit_of_evidence(store, view)
        except UNREADABLE as error:
            return Ending("finished, verdict unknown", is_good=False, reasons=(str(error),))
        return Ending(ended.headline, ended.code == 0, (*ended.lines(), *left_out_lines(view)))
    kind = R.RUN_CANCELLED if status is RunStatus.CANCELLED else R.RUN_ROLLBACK
    word, reasons = str(status), []
    for record in store.read(view.root_run):
        if record.type is kind:
            reason = str(record.body.get("reason", ""))
            reasons = [reason if record.actor == ENGINE else f"{record.actor}: {reason}"]
            if record.actor == ENGINE and is_standing_refusal(reason):
                word = "refused"
                reasons.append(_AFTER_A_REFUSAL)
    return Ending(word, is_good=False, reasons=tuple(reasons))


def deadline_lines(store: JournalStore, view: RunView) -> list[str]:
    """Return the auto-heal deadline and what to avoid; empty if no database waits for a key."""
    back = expected(view, view.root.created_ms)  # the end of the window depends on no clock
    if back is None:
        return []
    which = ""
    with suppress(*UNREADABLE):
        groups = store.get_document(view.root_run, "plan")["root"]["discovery"]["groups"]
        names = [member["name"] for group in groups for member in group["members"]]
        which = f" of {some_of(names)}" if names else ""
    until = utc_seconds(back.ends_ms)
    return [
        f"The databases{which} heal by themselves only if their key is back by {until}.",
        f"{KEEP_STILL}.",
    ]


def page_lines(store: JournalStore, view: RunView) -> list[str]:
    """Return where people decide with a passkey; empty if the run's approvers have no page."""
    with suppress(*UNREADABLE):
        address = store.get_document(view.root_run, "approvers")["addresses"][0]
        page = f"{address}/runs/{view.root_run}"
        return [f"With a passkey, decide at {page}. The operator invites you."]
    return []


def some_of(names: Sequence[str]) -> str:
    """Return as many names as fit into half a line, and how many more there are."""
    fit = max(sum(end <= _NAMES_WIDTH for end in accumulate(len(name) + 2 for name in names)), 1)
    return ", ".join(names[:fit]) + (f" and {len(names) - fit} more" if names[fit:] else "")
