"""Store notifications until they are sent, for all processes that share a store.

The table is created at the first write. A store without it has an empty outbox, so stores of
earlier versions can be read without permission to write.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Final, Literal

from drengine.common.canonical_json import JsonObject, canonical, sha256_hex
from drengine.common.ids import RunId
from drengine.engine.journal import tables

RECEIPTS: Final = "notification-"
"""The name prefix of the documents that record what was sent. They are copied with the journal."""

CREATE: Final = (
    "CREATE TABLE outbox"
    " (key TEXT PRIMARY KEY, run TEXT NOT NULL, state TEXT NOT NULL, entry TEXT NOT NULL)"
)


@dataclass(frozen=True, slots=True)
class OutboxEntry:
    """A message for one address or, in the state `watched`, a run that may cause messages.

    Attributes:
        due_ms: the time of the next attempt. For a watched run, that of its next reminder, or 0.
        held_ms: no attempt may begin earlier, because of a lease or `Retry-After`.
        is_claimed: whether `held_ms` is the end of a sender's lease.
        why: why the message has not been delivered.
    """

    key: str
    run: str
    state: Literal["watched", "due", "sent", "abandoned"]
    since_ms: int
    content: dict[str, Any]
    address: dict[str, Any] = field(default_factory=dict)
    due_ms: int = 0
    held_ms: int = 0
    is_claimed: bool = False
    attempts: int = 0
    why: str = ""


Change = tuple[OutboxEntry | None, OutboxEntry | None]
"""An entry as it was read (None to add an entry), and its replacement (None to delete it)."""


@dataclass(frozen=True, slots=True)
class Outbox:
    """The outbox of a store.

    Attributes:
        find: the SQL query that returns a row if the outbox table exists.
        create: the SQL statements that create the table.
    """

    database: tables.Transactions
    find: str
    create: Sequence[str]

    def entries(self, run: str = "") -> list[OutboxEntry]:
        """Return the entries of one run or of all runs, oldest first, except the sent ones."""
        sql = "SELECT entry FROM outbox WHERE state <> 'sent' AND ? IN ('', run)"
        with self.database.reading("reading the outbox") as db:
            if not db.execute(self.find).fetchall():
                return []
            rows = db.execute(sql, (run,)).fetchall()
        return sorted(_parse_entries(rows), key=lambda entry: (entry.since_ms, entry.key))

    def prepare(self) -> None:
        """Create the table if it is missing."""
        with self.database.reading("finding the outbox") as db:
            if db.execute(self.find).fetchall():
                return
        with self.database.writing("creating the outbox") as db:
            if db.execute(self.find).fetchall():
                return  # another process has created it in the meantime
            for statement in self.create:
                db.execute(statement)

    def change(self, run: str, *changes: Change, receipts: Sequence[JsonObject] = ()) -> bool:
        """Replace outbox entries, and store the receipts as documents of the run, in one commit.

        Parameters:
            changes: pairs of an entry as it was read (None to add one) and its replacement (None to
                delete it).
            receipts: the records of what was sent.

        Returns:
            True; or False, with nothing changed, if another process has changed one of the entries.
        """
        self.prepare()
        keyed_changes = []
        for old, new in changes:
            if entry := old or new:
                keyed_changes.append((entry.key, old, new))
        with self.database.writing("writing to the outbox", run) as db:
            for key, old, _ in keyed_changes:
                rows = db.execute("SELECT entry FROM outbox WHERE key = ?", (key,)).fetchall()
                if _parse_entries(rows) != ([old] if old else []):
                    return False
            for key, _, new in keyed_changes:
                db.execute("DELETE FROM outbox WHERE key = ?", (key,))
                if new:
                    values = key, run, new.state, json.dumps(asdict(new))
                    db.execute("INSERT INTO outbox VALUES (?, ?, ?, ?)", values)
            for receipt in receipts:
                name = receipt_name(tables.document_names(db, RunId(run)), receipt)
                tables.put_document(db, RunId(run), name, receipt)
        return True


def receipt_name(documents: Iterable[str], receipt: JsonObject) -> str:
    """Return the document name for a run's next receipt, the record of a sent notification.

    The name has a serial number and a digest, which keeps the receipts of two hosts apart.

    Parameters:
        documents: the names of the run's existing documents.
    """
    number = sum(name.startswith(RECEIPTS) for name in documents) + 1
    return f"{RECEIPTS}{number:05}-{sha256_hex(canonical(receipt))[:8]}"


def _parse_entries(rows: Sequence[Any]) -> list[OutboxEntry]:
    docs = (json.loads(text) for (text,) in rows)
    # Only known members are read, because a later release may have added others.
    return [OutboxEntry(*(doc[member.name] for member in fields(OutboxEntry))) for doc in docs]
