"""Write times, durations, digests and sizes as text for people."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from drengine.common.shell import command
from drengine.runbook.types.findings import format_count

if TYPE_CHECKING:  # every command loads this module, also `--version`
    from drengine.estate.recovery.outcome import MissingFacts, ProtectionFacts

_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - all arithmetic here is UTC without a zone
_SECOND: Final = 1_000
_MINUTE: Final = 60 * _SECOND
_HOUR: Final = 60 * _MINUTE
_DAY: Final = 24 * _HOUR
MOST_NAMES: Final = 6
_SHOWN_DIGITS: Final = 12
_ARABIC: Final = 0x600
"""No script before this character needs a joiner."""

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
    """Return a time for use in a sentence: `2026-11-22 at 10:00 UTC`."""
    return f"{utc(ms)[:10]} at {clock(ms)} UTC"


def join_names(names: Sequence[str]) -> str:
    """Join names as `a, b and c`; more than six as `a, b, c, d, e, f and 2 more`.

    Raises:
        ValueError: `names` is empty.
    """
    shown = [*names[:MOST_NAMES]]
    if omitted_count := len(names) - len(shown):
        shown.append(f"{omitted_count} more")
    *others, last = shown
    return f"{', '.join(others)} and {last}" if others else last


def hsm_names(inputs: Any) -> str:
    """Return the HSMs in a run's inputs as `source → target`, to tell similar runs apart."""
    names = (inputs.get(name) for name in ("hsm", "source_hsm", "standby_hsm", "target_hsm"))
    return " → ".join(dict.fromkeys(name for name in names if name and isinstance(name, str)))


def where_it_ran(*, is_lab: bool) -> str:
    """Return the line of a README that says whether the cloud was real."""
    return "LAB: simulated Azure; no real cloud was touched." if is_lab else "REAL AZURE."


def duration(ms: int | None) -> str:
    """Return milliseconds as `1h12m`, `4m30s` or `12s`, with at most two units; a dash for None."""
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
            remainder = ms % unit // lower
            return f"{ms // unit}{name}" + (f"{remainder:02d}{lower_name}" if remainder else "")
    return f"{ms // _SECOND}s"


def short(digest: str) -> str:
    """Return the beginning of a long digest."""
    return digest if len(digest) <= _SHOWN_DIGITS else f"{digest[:_SHOWN_DIGITS]}…"


def cut(text: str, most: int) -> str:
    """Shorten `text` to at most `most` characters; a shortened text ends with an ellipsis."""
    return text if len(text) <= most else f"{text[: most - 1]}…"


def visible(text: str) -> str:
    """Replace every character that hides or reorders text with its code point."""
    return INVISIBLE.sub(_escape_invisible, text)


def _escape_invisible(match: re.Match[str]) -> str:
    """Return the code point of an invisible character, such as `⟦U+202E⟧`.

    A single joiner inside a word of another script stays: Persian and emoji are spelled with it.
    """
    neighbours = match.string[max(match.start() - 1, 0) : match.end() + 1 : 2]
    is_inside_word = len(neighbours) > 1 and all(ord(char) >= _ARABIC for char in neighbours)
    if match[0] in "\u200c\u200d" and is_inside_word and not INVISIBLE.search(neighbours):
        return match[0]
    return f"⟦U+{ord(match[0]):04X}⟧"


def size(count: int) -> str:
    """Return a number of bytes with thousands separators."""
    return f"{count:,} bytes"


PROTECTED_AGAIN: Final = "Protected again on"
BY_SIGNATURE: Final = "when an operator signed the journal"
"""Follows the time of the protection if the signature came after the comparison."""

LACKS_SIGNATURE: Final = "an operator's signature on the journal"
NOT_COMPARED: Final = "Not protected yet"
"""Begins the state of an estate that no follow-up run has compared with its inventory."""


def protected_as_of(protection: ProtectionFacts) -> str:
    """Return "Protected as of TIME.", for a comparison that confirms an earlier result.

    The caller must know that the comparison of the estate with its inventory found nothing missing.
    """
    if protection.at_ms is None:
        return "Protected."
    return f"Protected as of {minute(protection.at_ms)}."


def protection_sentence(protection: ProtectionFacts) -> str:
    """Return whether the estate is protected again, and since when, or how much is missing."""
    if protection.at_ms is None:
        return "Not protected: the estate was not compared with its inventory."
    after = ""
    if protection.after_ms is not None:
        after = f", {duration(protection.after_ms)} after the incident"
    if protection.is_protected:
        return f"{PROTECTED_AGAIN} {minute(protection.at_ms)}{after}."
    count = format_count(len(protection.missing), "item was", "items were")
    return f"Not protected: {count} missing on {minute(protection.at_ms)}{after}."


def _describe_missing(missing: MissingFacts) -> str:
    return missing.what.rstrip(".") + (f", id {missing.id}" if missing.id else "")


def format_database_count(online: int, total: int) -> str:
    """Return how many databases are online. Those of SQL Database servers are not counted."""
    return f"{online} of {format_count(total, 'managed instance database')} online"


def protection_details(
    protection: ProtectionFacts, follow_up_command: str, *, fills_id: bool = False
) -> list[str]:
    """Return the lines that detail a comparison of the estate with its inventory.

    They give the count of online databases, each missing item and how to accept it, the accepted
    items, and what was not checked. `follow_up_command` plans another comparison. With `fills_id`,
    the command has the id if only the comparison is missing; reports keep the placeholder.
    """
    missing = () if protection.at_ms is None else protection.missing
    lines = []
    if protection.databases:
        lines.append(f"{format_database_count(protection.databases_online, protection.databases)}.")
    lines += [f"Missing: {_describe_missing(resource)}." for resource in missing]
    if any(resource.id for resource in missing):
        # A lost resource must be chosen deliberately, so its id is never filled in.
        is_only_choice = len(missing) == 1 and missing[0].is_whole_comparison
        choice = missing[0].id if fills_id and is_only_choice else "ID"
        ids = ",".join([*(accepted.id for accepted in protection.accepted), choice])
        if any(resource.is_whole_comparison for resource in missing):
            with_file = f"{follow_up_command} --input inventory=FILE"
            lines.append(f"With an inventory from before the loss: {with_file}")
            accept = command("drengine recover --input {}", f"accept_missing={ids}")
            lines.append(
                f"Otherwise, compare the estate yourself. To have an approver accept that: {accept}"
            )
        else:
            lines.append(
                f"If an item is no longer wanted, plan again with --input accept_missing={ids}."
            )
    lines += [
        f"Accepted as missing: {_describe_missing(accepted)}." for accepted in protection.accepted
    ]
    lines += [f"Not checked: {sentence.rstrip('.')}." for sentence in protection.not_checked]
    return lines
