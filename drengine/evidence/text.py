"""Write times, durations, digests and sizes as text for people."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from drengine.model.findings import counted

if TYPE_CHECKING:  # every command loads this module, also `--version`
    from drengine.model.outcome import MissingFacts, ProtectionFacts

_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - all arithmetic here is UTC without a zone
_SECOND: Final = 1_000
_MINUTE: Final = 60 * _SECOND
_HOUR: Final = 60 * _MINUTE
_DAY: Final = 24 * _HOUR
MOST_NAMES: Final = 6
_SHOWN_DIGITS: Final = 12
_ARABIC: Final = 0x600
"""No script before this character needs a joiner."""

_COMMAND: Final = re.compile(r"(?<=:) (?=(?:az|drengine|kubectl|sqlcmd|Set-AzContext) )")

_LEAD_IN: Final = re.compile(r"(\. To [^.:]*|\. Run| or)?:$")

STORED_INSTRUCTIONS: Final = re.compile(r"(?<=: cat ).*?(?P<sha256>[0-9a-f]{64})'?$")
"""The path at the end of a task. It is in the state directory of the machine that ran the step."""

INVISIBLE: Final = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff"
    "\ufff9-\ufffb\ud800-\udfff]"
)


def utc(ms: int) -> str:
    """Return epoch milliseconds as `2026-11-22 10:00:00Z`; a fraction is cut off."""
    return (_EPOCH + timedelta(milliseconds=ms)).isoformat(" ", "seconds")[:19] + "Z"


def clock(ms: int) -> str:
    """Return the time of day as `10:00`."""
    return utc(ms)[11:16]


def minute(ms: int) -> str:
    """Return a time as a sentence has it: `2026-11-22 at 10:00 UTC`."""
    return f"{utc(ms)[:10]} at {clock(ms)} UTC"


def enumerated(names: Sequence[str]) -> str:
    """Return names as a sentence has them; of many it has the first."""
    shown = [*names[:MOST_NAMES]]
    if more := len(names) - len(shown):
        shown.append(f"{more} more")
    *others, last = shown
    return f"{', '.join(others)} and {last}" if others else last


def hsm_names(inputs: Any) -> str:
    """Return the names of a run's HSMs, which tell apart runs with the same title."""
    names = (inputs.get(name) for name in ("hsm", "source_hsm", "standby_hsm", "target_hsm"))
    return " → ".join(dict.fromkeys(name for name in names if name and isinstance(name, str)))


def split_task(task: str) -> tuple[str, str]:
    """Return the words of a manual task, and its command; that is empty if it has none."""
    words, *rest = _COMMAND.split(task, maxsplit=1)
    return words, "".join(rest)


def without_lead_in(words: str) -> str:
    """Return a task's words without an ending that introduces its command, such as `Run:`."""
    return _LEAD_IN.sub("", words)


def instructions_file(task: str) -> str:
    """Return the name for a copy of the stored instructions that a task names; empty if none."""
    stored = STORED_INSTRUCTIONS.search(task)
    return f"instructions-{stored['sha256'][:8]}.txt" if stored else ""


def where_it_ran(*, is_lab: bool) -> str:
    """Return the line of a README that says whether the cloud was real."""
    return "LAB: simulated Azure; no real cloud was touched." if is_lab else "REAL AZURE."


def duration(ms: int | None) -> str:
    """Return milliseconds as `1h12m`, `4m30s`, `12s`; never more than two units."""
    if ms is None:
        return "—"
    if ms < 0:
        return f"-{duration(-ms)}"
    if 0 < ms < _SECOND:
        return "<1s"
    for unit, name, lower, lower_name in (
        (_DAY, "d", _HOUR, "h"),
        (_HOUR, "h", _MINUTE, "m"),
        (_MINUTE, "m", _SECOND, "s"),
    ):
        if ms >= unit:
            rest = ms % unit // lower
            return f"{ms // unit}{name}" + (f"{rest:02d}{lower_name}" if rest else "")
    return f"{ms // _SECOND}s"


def short(digest: str) -> str:
    """Return the beginning of a long digest."""
    return digest if len(digest) <= _SHOWN_DIGITS else f"{digest[:_SHOWN_DIGITS]}…"


def cut(text: str, most: int) -> str:
    """Return `text` if it has at most so many characters, else its beginning and a mark."""
    return text if len(text) <= most else f"{text[: most - 1]}…"


def visible(text: str) -> str:
    """Return `text` with every character that hides or reorders others written out."""
    return INVISIBLE.sub(_written_out, text)


def _written_out(found: re.Match[str]) -> str:
    """Keep a single joiner inside a word of another script: Persian and emoji are spelled so."""
    around = found.string[max(found.start() - 1, 0) : found.end() + 1 : 2]
    is_inside = len(around) > 1 and all(ord(each) >= _ARABIC for each in around)
    if found[0] in "\u200c\u200d" and is_inside and not INVISIBLE.search(around):
        return found[0]
    return f"⟦U+{ord(found[0]):04X}⟧"


def size(count: int) -> str:
    """Return a number of bytes with thousands set apart."""
    return f"{count:,} bytes"


PROTECTED_AGAIN: Final = "Protected again on"
BY_SIGNATURE: Final = "when an operator signed the journal"
"""Follows the time of the protection if the signature came after the comparison."""

LACKS_SIGNATURE: Final = "an operator's signature on the journal"
NOT_COMPARED: Final = "Not protected yet"
"""Begins the state of an estate that no follow-up run has compared with its inventory."""


def protected_as_of(found: ProtectionFacts) -> str:
    """Return the result of a comparison that confirms an earlier one."""
    return "Protected." if found.at_ms is None else f"Protected as of {minute(found.at_ms)}."


def protection_sentence(found: ProtectionFacts) -> str:
    """Return whether the estate is protected again, and since when, or how much is missing."""
    if found.at_ms is None:
        return "Not protected: the estate was not compared with its inventory."
    after = "" if found.after_ms is None else f", {duration(found.after_ms)} after the incident"
    if found.is_protected:
        return f"{PROTECTED_AGAIN} {minute(found.at_ms)}{after}."
    many = counted(len(found.missing), "item was", "items were")
    return f"Not protected: {many} missing on {minute(found.at_ms)}{after}."


def _item(item: MissingFacts) -> str:
    return item.what.rstrip(".") + (f", id {item.id}" if item.id else "")


def format_database_count(online: int, total: int) -> str:
    """Return how many databases are online. Those of SQL Database servers are not counted."""
    return f"{online} of {counted(total, 'managed instance database')} online"


def protection_details(found: ProtectionFacts) -> list[str]:
    """Return the count of databases, and a sentence for all that is missing or was not checked."""
    missing = () if found.at_ms is None else found.missing
    ids = ",".join([*(each.id for each in found.accepted), "ID"])
    how = f"If an item is no longer wanted, plan again with --input accept_missing={ids}."
    if any(each.is_whole_comparison for each in missing):
        how = (
            "If you have an inventory from before the loss, plan again with --input inventory=FILE."
            " Otherwise, compare the estate yourself, and ask an approver to accept that with"
            f" --input accept_missing={ids}."
        )
    online = f"{format_database_count(found.databases_online, found.databases)}."
    return [
        *([online] if found.databases else []),
        *(f"Missing: {_item(each)}." for each in missing),
        *([how] if any(each.id for each in missing) else []),
        *(f"Accepted as missing: {_item(each)}." for each in found.accepted),
        *(f"Not checked: {each.rstrip('.')}." for each in found.not_checked),
    ]
