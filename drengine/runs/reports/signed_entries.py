"""Decide which of a kit's entries count, and sign entries for a kit."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from drengine.common.times import typed_ms, utc_ms
from drengine.engine.trust.signatures import Signer
from drengine.evidence.corrective_actions_store import (
    JOINED_EVENT,
    LATE_NOTE,
    STATED_START,
    TEST_EVERY,
)
from drengine.evidence.entries import STATES, Entry, EntryKind, number_of, read_entry
from drengine.evidence.record_fields import RECORD_FIELDS
from drengine.kit.format.signed import untrusted
from drengine.kit.kit import Kit
from drengine.kit.team_records import ACTIONS, ADDITIONS, read_team_records

_FIELDS: Final = frozendict({
    EntryKind.OPENING: {"id", "title", "owner", "due", "run", "lesson"},
    EntryKind.CHANGE: {"action", "status", "note"},
    EntryKind.REVIEW: {"run", "note"},
    EntryKind.DETAIL: {"run", "name", "value"},
})
"""An acceptance has one more, so that it is neither published nor taken from a kit."""

_SHARED_DETAILS: Final = frozenset({
    *(detail.name for detail in RECORD_FIELDS),
    *(TEST_EVERY, LATE_NOTE, STATED_START, JOINED_EVENT),
})
"""The other details are a drill's, or paths of one machine."""

_LONGEST_INTERVAL_MS: Final = 10**14
"""A longer time between tests would end after the last year that has a date."""


@dataclass(frozen=True, slots=True)
class SignedEntries:
    """The entries of a kit.

    Attributes:
        entries: those of actions may have a `flaw`, and then stay visible in their history.
        unread: the name of each other file that doesn't count -> why.
    """

    entries: list[Entry] = field(default_factory=list)
    unread: dict[str, str] = field(default_factory=dict)


def is_shareable(entry: Entry) -> bool:
    """Return whether an entry is well-formed, and of a sort that a kit may have."""
    fields = entry.fields
    if fields.keys() != _FIELDS[entry.kind]:
        return False
    try:
        utc_ms(entry.at)
        if fields.get("name") == STATED_START:
            typed_ms(str(fields["value"]))
    except ValueError:
        return False
    has_texts = all(isinstance(fields[name], str) for name in fields.keys() - {"value"})
    match entry.kind:
        case EntryKind.OPENING:
            return has_texts and number_of(fields) > 0 and entry.order_ms == utc_ms(entry.at)
        case EntryKind.CHANGE:
            return has_texts and fields["status"] in STATES
        case EntryKind.REVIEW:
            return has_texts
        case EntryKind.DETAIL:
            return has_texts and _is_shared_detail(fields)


def _is_shared_detail(fields: Mapping[str, object]) -> bool:
    value = fields["value"]
    if fields["name"] == TEST_EVERY:
        return isinstance(value, int) and 0 < value < _LONGEST_INTERVAL_MS
    return fields["name"] in _SHARED_DETAILS and isinstance(value, str)


def read_kit_entries(kit: Kit) -> SignedEntries:
    """Return a kit's entries, judged by its newest version."""
    signed = SignedEntries()
    for record in read_team_records(kit, signed.unread):
        try:
            with untrusted():
                entry = read_entry(record.body, kit=kit.id, signed_by=record.by)
            if not is_shareable(entry):
                raise ValueError("it is malformed, or was written by a newer drengine")  # noqa: TRY301
        except ValueError as error:
            signed.unread[record.name] = str(error)
            continue
        # What was signed before its signer left still counts, or past periods would change.
        flaw = f"signed with a revoked key of {record.by}" if record.is_revoked else ""
        if flaw and not entry.action:
            signed.unread[record.name] = flaw
        else:
            signed.entries.append(replace(entry, flaw=flaw))
    return signed


def put_entries(kit: Kit, entries: Iterable[Entry], signer: Signer) -> None:
    """Sign entries, each with its own person and time, and queue them for `Kit.flush`."""
    for entry in entries:
        folder = ADDITIONS if entry.kind is EntryKind.DETAIL else ACTIONS
        kit.put_record(folder, entry.content, signer)


def carry_actions(old: SignedEntries, kit: Kit, signer: Signer) -> None:
    """Queue an old kit's corrective actions for a new kit, so that starting one closes none.

    What didn't count there gets no new signature. Additions stay with the old kit's runs.
    """
    valid = {entry.id: entry for entry in old.entries if not entry.flaw}
    existing = {entry.id for entry in read_kit_entries(kit).entries}
    missing = (entry for entry in valid.values() if entry.id not in existing)
    put_entries(kit, (entry for entry in missing if entry.action in valid), signer)
