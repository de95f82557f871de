"""List the corrective actions of a period, each as it stood at the end of that period."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from drengine.common.json_values import objects, text
from drengine.common.times import instant_ms, utc_text
from drengine.evidence.entries import CLOSED
from drengine.evidence.facts.corrective_actions import name_person
from drengine.evidence.period.period import Period
from drengine.evidence.period.report import ActionRow


def list_action_rows(
    actions: Iterable[Mapping[str, Any]], period: Period, now_ms: int, runs: Collection[str] = ()
) -> list[ActionRow]:
    """Return the actions that were open during a period, or that one of its runs has led to.

    Parameters:
        actions: as `read_team_actions` returns them, or as a package has them.
        runs: the runs of the period's events.
    """
    rows = []
    for action in actions:
        history = objects(action.get("history"))
        changes = [change for change in history if change is history[0] or "flaw" not in change]
        # In a period that hasn't ended, what a clock that is ahead has dated counts, too.
        until_end = [
            change for change in changes if now_ms < period.end_ms or _at_ms(change) < period.end_ms
        ]
        was_open = bool(until_end) and until_end[-1].get("status") != CLOSED
        has_changed = any(_at_ms(change) >= period.start_ms for change in until_end)
        if not (was_open or has_changed or (changes and action.get("run") in runs)):
            continue
        closing = changes[-1] if changes[-1].get("status") == CLOSED else {}
        due = text(action.get("due"))
        # An action that is due on the last day is overdue once that day has ended.
        first_day_left = utc_text(min(now_ms, period.end_ms))[:10]
        flaws = (text(change.get("flaw")) for change in history)
        row = ActionRow(
            id=text(action.get("name")) or text(action.get("id")),
            title=text(action.get("title")),
            owner=text(action.get("owner")),
            due=due,
            run=text(action.get("run")),
            opened_ms=_at_ms(changes[0]),
            opened_by=name_person(changes[0]),
            closed_ms=_at_ms(closing) if closing else None,
            closed_by=name_person(closing),
            closing_note=text(closing.get("note")),
            was_open=was_open,
            was_overdue=was_open and bool(due) and due < first_day_left,
            flaw="" if closing else "; ".join(dict.fromkeys(filter(None, flaws))),
        )
        rows.append(row)
    return rows


def list_overdue(actions: Iterable[Mapping[str, Any]], end_ms: int, now_ms: int) -> list[str]:
    """Return the ids of the actions that were overdue at `end_ms`, or now if that is earlier."""
    rows = list_action_rows(actions, Period("", 0, end_ms), now_ms)
    return [row.id for row in rows if row.was_overdue]


def _at_ms(change: Mapping[str, Any]) -> int:
    return instant_ms(text(change.get("at"))) or 0
