"""Turn corrective actions, reviews and details into entries, and entries back into rows. Pure.

An entry is one thing that a person did, and never changes. So machines can exchange entries in any
order, and those that have the same ones get the same rows.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from typing import Any, Final

from drengine.common.canonical_json import digest
from drengine.common.json_values import count, objects, text
from drengine.common.times import instant_ms

OPEN: Final = "open"
CLOSED: Final = "closed"
STATES: Final = (OPEN, "in progress", CLOSED)
ACCEPTS: Final = "accepts"
"""The member of a corrective action that holds the key of the finding which it accepts."""
KIT: Final = "kit"
"""The member of a stored action that holds the id of the kit with which it was opened."""
AFTER: Final = "after_ms"
"""The member of a stored change that puts it after one from a machine whose clock is ahead."""
_KEY_LENGTH: Final = 6


class EntryKind(StrEnum):
    """What a person did."""

    OPENING = "opening"
    CHANGE = "change"
    REVIEW = "review"
    DETAIL = "detail"


@dataclass(frozen=True)
class Entry:
    """An action's opening or change, a statement that a run needs none, or a detail of a record.

    Attributes:
        by: empty if no person was recorded.
        order_ms: its time, but later than that of each entry which it is known to follow.
        fields: what it says. Those of a change have the `action`, which is the id of its opening.
        kit: the id of the kit that has it, or that it is meant for; empty if that is unknown.
        signed_by: the operator who has published it; empty if it is only on this machine.
        flaw: why its signature doesn't count; else empty.
    """

    kind: EntryKind
    at: str
    by: str
    order_ms: int
    fields: Mapping[str, Any]
    kit: str = ""
    signed_by: str = ""
    flaw: str = ""

    @property
    def content(self) -> dict[str, Any]:
        """What an operator signs."""
        when = {"at": self.at, "order_ms": self.order_ms}
        return {"kind": str(self.kind), **when, "by": self.by, "fields": dict(self.fields)}

    @cached_property
    def id(self) -> str:
        """The digest of its content, which is the same on every machine."""
        return digest(self.content)

    @property
    def action(self) -> str:
        """The id of the opening of its action; empty for a review or a detail."""
        return self.id if self.kind is EntryKind.OPENING else text(self.fields.get("action"))

    @property
    def signature(self) -> dict[str, str]:
        """The members of a row that say who has signed, and why that doesn't count."""
        members = {"signed_by": self.signed_by, "flaw": self.flaw}
        return {name: value for name, value in members.items() if value}


def read_entry(document: Mapping[str, Any], **origin: str) -> Entry:
    """Return the entry that has this `content`; `origin` are its other attributes."""
    at, by, order_ms = text(document["at"]), text(document["by"]), count(document["order_ms"])
    return Entry(EntryKind(document["kind"]), at, by, order_ms, dict(document["fields"]), **origin)


def split_action(row: Mapping[str, Any]) -> list[Entry]:
    """Return the opening and the changes of an action in `corrective.json`."""
    first, *changes = objects(row.get("history")) or [{}]
    kit = text(row.get(KIT))
    fields = {name: row[name] for name in row if name not in ("status", "history", KIT)}
    (opening,) = split_rows(EntryKind.OPENING, [{**fields, **_who_and_when(first)}], kit)
    rows = ({**change, "action": opening.id} for change in changes)
    return [opening, *split_rows(EntryKind.CHANGE, rows, kit)]


def _who_and_when(row: Mapping[str, Any]) -> dict[str, str]:
    return {"at": text(row.get("at")), "by": text(row.get("by"))}


def split_rows(
    kind: EntryKind, rows: Iterable[Mapping[str, Any]], kit: str = ""
) -> Iterator[Entry]:
    """Yield an entry for each row of a list that only grows, so that they keep its order."""
    order_ms = 0
    for row in rows:
        at, by = _who_and_when(row).values()
        order_ms = max(instant_ms(at) or 0, order_ms + 1, count(row.get(AFTER)) + 1)
        fields = {name: row[name] for name in row if name not in ("at", "by", AFTER)}
        yield Entry(kind, at, by, order_ms, fields, kit)


def merge_entries(entries: Iterable[Entry]) -> list[Entry]:
    """Return each entry once, the oldest first: signed if possible, and best by its own author."""

    def rank(entry: Entry) -> tuple[bool, bool, bool, str]:
        return bool(entry.signed_by), not entry.flaw, entry.signed_by == entry.by, entry.signed_by

    best = {entry.id: entry for entry in sorted(entries, key=rank)}
    return sorted(best.values(), key=lambda entry: (entry.order_ms, entry.id))


def list_rows(entries: Iterable[Entry], kind: EntryKind) -> list[dict[str, Any]]:
    """Return the rows of the reviews or the details among merged entries."""
    return [
        {**entry.fields, "by": entry.by, "at": entry.at, **entry.signature}
        for entry in entries
        if entry.kind is kind
    ]


def build_actions(entries: Iterable[Entry]) -> dict[str, dict[str, Any]]:
    """Return the actions that merged entries make up, each by the id of its opening.

    Its `name` addresses an action. That is its `id`, or the `long_name` if several have that id.
    """
    openings, changes = [], dict[str, list[Entry]]()
    for entry in entries:
        if entry.kind is EntryKind.OPENING:
            openings.append(entry)
        elif entry.kind is EntryKind.CHANGE:
            changes.setdefault(entry.action, []).append(entry)
    openings.sort(key=lambda opening: number_of(opening.fields))
    everyone = Counter(text(opening.fields.get("id")) for opening in openings)
    # Other machines lack this one's acceptances, which therefore change no other action's name.
    tracked = Counter(
        text(opening.fields.get("id")) for opening in openings if ACCEPTS not in opening.fields
    )
    actions = {}
    for opening in openings:
        action_id = text(opening.fields.get("id"))
        namesakes = everyone if ACCEPTS in opening.fields else tracked
        history = [_describe_change(entry) for entry in (opening, *changes.get(opening.id, ()))]
        counted = [change["status"] for change in history if "flaw" not in change]
        actions[opening.id] = {
            **opening.fields,
            "name": long_name(action_id, opening.id) if namesakes[action_id] > 1 else action_id,
            "status": counted[-1] if counted else OPEN,
            "history": history,
        }
    return actions


def _describe_change(entry: Entry) -> dict[str, str]:
    status, note = text(entry.fields.get("status", OPEN)), text(entry.fields.get("note"))
    return {"at": entry.at, "status": status, "note": note, "by": entry.by, **entry.signature}


def long_name(action_id: str, opening_id: str) -> str:
    """Return the name that tells an action from others with its id, such as `CA-3.9f2c41`."""
    return f"{action_id}.{opening_id[:_KEY_LENGTH]}"


def number_of(action: Mapping[str, Any]) -> int:
    """Return the number in an action's id; 0 if it has none."""
    match = re.fullmatch("CA-([0-9]{1,15})", text(action.get("id")))
    return int(match[1]) if match else 0
