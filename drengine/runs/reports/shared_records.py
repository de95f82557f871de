"""Exchange corrective actions, and what people add to records, with the kit.

Everything is stored on this machine first. What belongs to a kit and isn't in it yet is published
by the next command that can sign, so a missing passphrase or a kit that is down loses nothing.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from drengine.common.errors import DrError
from drengine.common.ids import RunId, root_of
from drengine.common.shell import command
from drengine.common.text import format_count
from drengine.common.unexpected import tolerate_unreadable
from drengine.engine.journal.store import JournalStore
from drengine.engine.trust.signatures import Signer
from drengine.evidence.corrective_actions_store import (
    FILE,
    JOINED_EVENT,
    keep_signed_entries,
    read_own_entries,
    read_signed_entries,
)
from drengine.evidence.entries import (
    ACCEPTS,
    CLOSED,
    Entry,
    EntryKind,
    build_actions,
    merge_entries,
)
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.kit.identity import Identity, read_identity
from drengine.kit.journals import kit_runs
from drengine.kit.kit import Kit, remembered_kits
from drengine.kit.run_link import kit_link
from drengine.kit.team_records import upload_team_records
from drengine.runs.drive.options import KitAccess
from drengine.runs.history.task_closures import kit_of_run
from drengine.runs.reports.signed_entries import (
    SignedEntries,
    is_shareable,
    put_entries,
    read_kit_entries,
)
lazy from drengine.engine.journal.combined import temporary_store
lazy from drengine.evidence.period.report import UnreadRecord
lazy from drengine.runs.drive.with_kit import operator_signer


def share_records(kit: Kit, access: KitAccess, reporter: Reporter) -> None:
    """Get the kit's actions and additions, and publish those of this machine that it lacks.

    The key is opened only if there is something to sign. What can't be done is only a warning.
    """
    try:
        with _open_ownership(kit) as owner:
            signed = _fetch(owner)
            if unsigned := owner.list_unsigned(read_own_entries(kit.home.folder), signed):
                _sign(owner, unsigned, access, reporter)
        if not upload_team_records(kit, signed.unread):
            again = command(t"drengine actions list --kit {kit.address}")
            reporter.notice_once(
                f"actions for {kit.id}",
                "⚠ The kit can't be written, so only this machine has some corrective actions or"
                f" additions. To upload them later, run this here: {again}",
            )
    except DrError as error:
        reporter.notice_once(
            f"actions of {kit.id}",
            f"⚠ Corrective actions and additions aren't shared with the kit: {error.message}",
        )


def fetch_records(kit: Kit) -> None:
    """Get the kit's actions and additions, and publish nothing. A failure is only a warning."""
    try:
        with _open_ownership(kit) as owner:
            _fetch(owner)
    except DrError as error:
        kit.reporter.warning(f"⚠ Other machines' additions may be missing: {error.message}")


def _sign(
    owner: _Ownership, entries: Sequence[Entry], access: KitAccess, reporter: Reporter
) -> None:
    kit = owner.kit
    what = f"{format_count(len(entries), 'change')} to corrective actions or records"

    def open_key(identity: Identity) -> Signer:
        reporter.notice_once(f"signing {entries[-1].id}", f"Signing {what} for the kit.")
        return access.open_key(identity)

    try:
        put_entries(kit, entries, operator_signer(kit, replace(access, open_key=open_key)))
    except DrError as error:
        reporter.notice_once(
            f"unsigned actions for {kit.id}",
            f"⚠ Other machines don't see {what} yet: {error.message.rstrip('.')}.\n"
            f"  {error.hint} The next 'drengine actions' that can sign publishes what is left.",
        )
        return
    _fetch(owner)


def _fetch(owner: _Ownership) -> SignedEntries:
    """Verify the kit's entries, and store them for the readers of this machine."""
    kit = owner.kit
    signed = read_kit_entries(kit)
    # The operators of one kit have no say in the runs and actions of another.
    openings = {entry.id for entry in signed.entries}
    entries = [
        entry
        for entry in signed.entries
        if (entry.action in openings if entry.action else owner.has_runs_of(entry))
    ]
    keep_signed_entries(kit.home.folder, kit.id, entries)
    return SignedEntries(entries, signed.unread)


def read_team_actions(
    home: Home, kit: Kit | None
) -> tuple[list[dict[str, Any]], list[UnreadRecord]]:
    """Return the corrective actions for a period's report, and the records that don't count.

    With a kit, these are its signed ones, which every machine has alike. An action that isn't
    published yet is added, but its closure doesn't count. Acceptances are left out.
    """
    own, unread = [], {}
    try:
        own = [entry for entry in read_own_entries(home.folder) if ACCEPTS not in entry.fields]
    except DrError as error:
        unread[FILE] = error.message
    if kit is None:
        entries = [*own, *read_signed_entries(home.folder)]
    else:
        with _open_ownership(kit) as owner:
            signed = _fetch(owner)
            unread |= signed.unread | _describe_unsigned(owner, own, signed.entries)
            entries = [*signed.entries, *map(_mark_closure, owner.list_unsigned(own, signed))]
    actions = list(build_actions(merge_entries(entries)).values())
    return actions, [UnreadRecord(name, why) for name, why in unread.items()]


def _mark_closure(unsigned: Entry) -> Entry:
    is_closure = unsigned.fields.get("status") == CLOSED
    return replace(unsigned, flaw="not signed by an operator") if is_closure else unsigned


def _describe_unsigned(
    owner: _Ownership, own: Sequence[Entry], signed: Sequence[Entry]
) -> dict[str, str]:
    """Return a name and a reason for each action and run of which the kit lacks an entry."""
    known = {entry.id for entry in signed}
    openings = {entry.id: entry for entry in own if entry.kind is EntryKind.OPENING}
    unread = {}
    for entry in own:
        if entry.id in known or not is_shareable(entry):
            continue
        if opening := openings.get(entry.action):
            if opening.id in known or owner.kit_of(opening) in ("", owner.kit.id):
                what = "a change of it" if opening.id in known else "it"
                name = f"corrective action {opening.fields['id']}"
                unread[name] = f"{what} isn't signed, and is only on this machine"
        elif not entry.action and owner.has_runs_of(entry):
            why = "it isn't signed, and is only on this machine"
            unread[f"an addition to {entry.fields['run']}"] = why
    return unread


@contextmanager
def _open_ownership(kit: Kit) -> Iterator[_Ownership]:
    """Open this machine's runs. A state directory without any gets no store."""
    with kit.home.open(only_reads=True) if kit.home.has_runs() else temporary_store() as store:
        yield _Ownership(kit, store)


@dataclass
class _Ownership:
    """Decides what belongs to a kit. If that is in doubt, it stays on this machine."""

    kit: Kit
    store: JournalStore
    _kits_by_run: dict[str, str] = field(default_factory=dict)

    def list_unsigned(self, own: Sequence[Entry], signed: SignedEntries) -> list[Entry]:
        """Return this machine's entries that belong to the kit, and that it lacks."""
        published = {entry.id for entry in signed.entries}
        valid = {entry.id for entry in signed.entries if not entry.flaw}
        me = read_identity(self.kit.home)
        # People sign their own entries again after their key was revoked, but nobody else's.
        missing = [
            entry
            for entry in filter(is_shareable, own)
            if entry.id not in (valid if me and entry.by == me.name else published)
        ]
        openings = (entry for entry in missing if entry.kind is EntryKind.OPENING)
        actions = published | {entry.id for entry in openings if self.kit_of(entry) == self.kit.id}
        return [
            entry
            for entry in missing
            if (entry.action in actions if entry.action else self.has_runs_of(entry))
        ]

    def has_runs_of(self, entry: Entry) -> bool:
        """Return whether a review or a detail is only about runs of the kit."""
        runs = [entry.fields["run"]]
        if entry.fields.get("name") == JOINED_EVENT:
            runs.append(entry.fields["value"])
        return all(self._kit_of_run(run) == self.kit.id for run in runs)

    def kit_of(self, opening: Entry) -> str:
        """Return the id of the kit to which an action belongs; empty if none is known."""
        if run := opening.fields["run"]:
            return self._kit_of_run(run)
        return opening.kit or (self.kit.id if self._is_only_estate else "")

    def _kit_of_run(self, run: str) -> str:
        if run not in self._kits_by_run:
            kit_id = self._read_planned_kit(run)
            self._kits_by_run[run] = kit_id or (self.kit.id if run in self._published_runs else "")
        return self._kits_by_run[run]

    def _read_planned_kit(self, run: str) -> str:
        with tolerate_unreadable():
            root = root_of(RunId(run))
            if self.store.exists(root):
                link = kit_link(self.store, root)
                return kit_of_run(self.store, root).id or (link.kit_id if link else "")
        return ""

    @cached_property
    def _published_runs(self) -> set[str]:
        return {head.run for head in kit_runs(self.kit)}

    @cached_property
    def _is_only_estate(self) -> bool:
        """Whether this state directory has no other kit, and no later run without this one."""
        if any(other.id != self.kit.id for other in remembered_kits(self.kit.home)):
            return False
        since_ms = self.kit.chain[0].at_ms
        later = (row for row in self.store.roots(routine=False) if row.created_at_ms >= since_ms)
        return all(self._kit_of_run(row.run) == self.kit.id for row in later)
