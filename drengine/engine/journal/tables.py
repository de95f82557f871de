"""Run the SQL that SQLite and PostgreSQL have in common, in the caller's transaction.

Locks and errors are handled by the stores, and by the module that opens their database.
"""

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

from drengine.common.canonical_json import JsonObject, canonical, parse_canonical, sha256_hex
from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId, root_of
from drengine.engine.journal import codec, errors
from drengine.engine.journal.chain import RunRow
from drengine.engine.state.records import Head, Record, Signal
from drengine.engine.state.run import OVER

PLACE_BITS: Final = 32
"""Record `seq` of a run has the key `place = (number << 32) + seq`, where `number` is the run's.

One integer thus finds a record. The SQL statements use the same formula.
"""

_SELECT_RUNS: Final = (
    "SELECT run, title, run_class, created_at_ms, status, wake_at_ms, head_seq, head_sha256"
    " FROM runs"
)
_SELECT_END: Final = (
    "SELECT number, token, head_seq, head_sha256, place, line FROM runs LEFT JOIN records"
    " ON place = (SELECT max(place) FROM records"
    " WHERE place >= number << 32 AND place < (number + 1) << 32) WHERE run = ?"
)

_MOVE_HEAD: Final = (
    "UPDATE runs SET head_seq = ?, head_sha256 = ? WHERE number = ? AND token = ?"
    " AND head_seq = ? AND head_sha256 = ? AND (?, ?) = ("
    "SELECT place, line FROM records WHERE place < ? ORDER BY place DESC LIMIT 1)"
)

_INSERT_RECORD: Final = "INSERT INTO records VALUES (?, ?)"


class SqlRows(Protocol):
    """The result of an SQL statement."""

    @property
    def rowcount(self) -> int:
        """The number of rows that the statement wrote."""
        ...

    def fetchall(self) -> list[Any]:
        """Return the rows that the statement read."""
        ...


class Connection(Protocol):
    """A connection to a database whose statements use `?` as the placeholder for values."""

    def execute(self, sql: str, values: Sequence[Any] = ..., /) -> SqlRows:
        """Run one statement."""
        ...


class Transactions(Protocol):
    """The connection of one store object; it refuses everything after an error."""

    def writing(self, doing: str, run: str = "") -> AbstractContextManager[Connection]:
        """Return a context manager for a transaction that commits when the block ends.

        Only one transaction for a run and its children is open at a time.

        Raises:
            StoreFailed: the database failed; whether the commit is durable is not known.
        """
        ...

    def reading(self, doing: str) -> AbstractContextManager[Connection]:
        """Return a context manager that provides the connection for reading.

        Raises:
            StoreFailed: the database failed.
        """
        ...


def add_run(
    db: Connection, run: RunId, title: str, run_class: str, at_ms: int, status: str
) -> None:
    """Add a run that has no record yet."""
    db.execute(
        "INSERT INTO runs (run, root, title, run_class, created_at_ms, status, token, owner,"
        " head_seq, head_sha256) VALUES (?, ?, ?, ?, ?, ?, 0, '', -1, '')",
        (run, root_of(run), title, run_class, at_ms, status),
    )


def has_run(db: Connection, run: RunId) -> bool:
    """Return whether the run exists."""
    return bool(_fetch_all(db, "SELECT 1 FROM runs WHERE run = ?", run))


def run_rows(db: Connection, of: str = "") -> list[RunRow]:
    """Return all runs, or the run `of` and its children, oldest first."""
    # "0" is the character after "/": this range is every id that begins with `<run>/`.
    where = " WHERE run = ? OR (run > ? AND run < ?)" if of else ""
    values = (of, f"{of}/", f"{of}0") if of else ()
    rows = _fetch_all(db, f"{_SELECT_RUNS}{where} ORDER BY created_at_ms, number", *values)
    return [read_run_row(row) for row in rows]


def root_rows(db: Connection, *, routine: bool, only_open: bool, limit: int) -> list[RunRow]:
    """Return the top-level runs of the class `routine`, or of all other classes, newest first.

    Parameters:
        only_open: leave out the runs whose saved status says that they have ended.
    """
    excluded_statuses = OVER if only_open else []
    sql = f"{_SELECT_RUNS} WHERE run_class {'=' if routine else '<>'} 'routine' AND run = root"
    for _ in excluded_statuses:
        sql += " AND status <> ?"
    sql += " ORDER BY created_at_ms DESC, number DESC LIMIT ?"
    return [read_run_row(row) for row in _fetch_all(db, sql, *excluded_statuses, limit)]


def first_lines(db: Connection, *, with_routine: bool) -> list[tuple[RunId, bytes]]:
    """Return the id and the line of record 0 of each root run, newest last."""
    sql = (
        "SELECT run, line FROM runs JOIN records ON place = number << 32 WHERE run = root"
        " AND run_class <> ? ORDER BY created_at_ms, number"
    )
    return [
        (run, bytes(line)) for run, line in _fetch_all(db, sql, "" if with_routine else "routine")
    ]


def run_row(db: Connection, run: RunId) -> RunRow:
    """Return one run.

    Raises:
        JournalError: there is no such run.
    """
    return read_run_row(_fetch_run_row(db, run, f"{_SELECT_RUNS} WHERE run = ?", run))


def read_run_row(row: Sequence[Any]) -> RunRow:
    """Convert an SQL row with the columns of `_SELECT_RUNS` to a `RunRow`."""
    run, title, run_class, at_ms, status, wake_at_ms, seq, sha256 = row
    return RunRow(run, title, run_class, at_ms, status, wake_at_ms, Head(seq, sha256))


def checked_head(db: Connection, run: RunId) -> Head:
    """Return the end of the chain, after comparing it with the last line.

    Raises:
        JournalError: there is no such run.
        JournalDamaged: the last line is not the one that was appended last.
    """
    return checked_end(db, run)[1]


def checked_end(db: Connection, run: RunId) -> tuple[int, Head]:
    """Return the token of the newest lease and the checked end of the chain, in one read.

    Raises:
        JournalError: there is no such run.
        JournalDamaged: the last line is not the one that was appended last.
    """
    number, token, seq, sha256, place, line = _fetch_run_row(db, run, _SELECT_END, run)
    last_seq = -1 if place is None else place - (number << PLACE_BITS)
    last_sha256 = "" if line is None else sha256_hex(line)
    if (last_seq, last_sha256) != (seq, sha256):
        actual_end = f"record {last_seq} ({last_sha256[:12]}…)" if last_sha256 else "nothing"
        reason = f"the chain should end with it ({sha256[:12]}…), but ends with {actual_end}"
        codec.raise_damaged(run, seq, reason)
    return int(token), Head(seq, sha256)


def add_lines(db: Connection, run: RunId, records: Iterable[tuple[Record, bytes]]) -> Head | None:
    """Add lines to the chain and move its head; return the new head, or None without lines."""
    head: Head | None = None
    first_place = _run_number(db, run) << PLACE_BITS
    for record, line in records:
        db.execute(_INSERT_RECORD, (first_place + record.seq, line))
        head = Head(record.seq, record.sha256)
    if head is not None:
        db.execute(
            "UPDATE runs SET head_seq = ?, head_sha256 = ? WHERE run = ?",
            (head.seq, head.sha256, run),
        )
    return head


def try_append(
    db: Connection,
    number: int,
    token: int,
    expect: Head,
    last: bytes | None,
    lines: Sequence[bytes],
    end: Head,
) -> bool:
    """Add lines if the lease is the newest and the chain ends at `expect`, with the line `last`.

    One statement checks all that and moves the head, because a run appends very often.

    Parameters:
        number: the run's number, as `next_token` returned it.
        end: the head of the chain after the lines.

    Returns:
        Whether the lines were added. If not, nothing was changed, and `checked_end` shows why.
    """
    place = (number << PLACE_BITS) + expect.seq
    conditions = number, token, expect.seq, expect.sha256, place, last, (number + 1) << PLACE_BITS
    if db.execute(_MOVE_HEAD, (end.seq, end.sha256, *conditions)).rowcount != 1:
        return False
    for line in lines:
        place += 1
        db.execute(_INSERT_RECORD, (place, line))
    return True


def lines_after(db: Connection, run: RunId, after: int, limit: int) -> list[tuple[int, bytes]]:
    """Return (record number, line) for at most `limit` records after number `after`."""
    number = _run_number(db, run)
    first_place = number << PLACE_BITS
    sql = "SELECT place - ?, line FROM records WHERE place > ? AND place < ? ORDER BY place LIMIT ?"
    return _fetch_all(db, sql, first_place, first_place + after, (number + 1) << PLACE_BITS, limit)


def line_at(db: Connection, run: RunId, seq: int) -> bytes | None:
    """Return the line of record `seq`, or None; raise `JournalError` if there is no such run."""
    place = (_run_number(db, run) << PLACE_BITS) + seq
    rows = _fetch_all(db, "SELECT line FROM records WHERE place = ?", place)
    return bytes(rows[0][0]) if rows else None


def next_token(db: Connection, run: RunId, owner: str) -> tuple[int, int]:
    """Increment the run's lease token and set its owner; return the run's number and the token.

    Raises:
        JournalError: there is no such run.
    """
    sql = "UPDATE runs SET token = token + 1, owner = ? WHERE run = ? RETURNING number, token"
    number, token = _fetch_run_row(db, run, sql, owner, run)
    return int(number), int(token)


def newest_token(db: Connection, run: RunId) -> int:
    """Return the token of the newest lease, 0 if there was none.

    Raises:
        JournalError: there is no such run.
    """
    return int(_fetch_run_row(db, run, "SELECT token FROM runs WHERE run = ?", run)[0])


def set_status(db: Connection, run: RunId, status: str, wake_at_ms: int | None) -> None:
    """Save the status that listings show."""
    db.execute(
        "UPDATE runs SET status = ?, wake_at_ms = ? WHERE run = ?", (status, wake_at_ms, run)
    )


def put_signal(db: Connection, signal: Signal) -> None:
    """Add a signal to its run's inbox, unless the inbox has a signal with that id."""
    db.execute(
        "INSERT INTO signals (run, id, kind, actor, body, at_ms) VALUES (?, ?, ?, ?, ?, ?)"
        " ON CONFLICT (run, id) DO NOTHING",
        (
            signal.run,
            signal.id,
            signal.kind,
            signal.actor,
            canonical(signal.body),
            signal.at_ms,
        ),
    )


def signals_of(db: Connection, run: RunId) -> list[Signal]:
    """Return the inbox of a run in order of arrival."""
    sql = "SELECT id, kind, actor, body, at_ms FROM signals WHERE run = ? ORDER BY arrival"
    return [
        Signal(signal_id, run, kind, actor, _parse_signal_body(run, signal_id, body), at_ms)
        for signal_id, kind, actor, body, at_ms in _fetch_all(db, sql, run)
    ]


def _parse_signal_body(run: RunId, signal_id: str, body: bytes) -> dict[str, Any]:
    """Parse a stored signal's body; raise `JournalDamaged` if it is not canonical JSON."""
    try:
        return parse_canonical(body)
    except ValueError as error:
        raise JournalDamaged(
            f"run {run}: signal {signal_id!r} in the inbox: {error}; nothing was changed"
        ) from error


def delete_signals(db: Connection, run: RunId, ids: Sequence[str]) -> None:
    """Remove signals from the inbox of a run."""
    for signal_id in ids:
        db.execute("DELETE FROM signals WHERE run = ? AND id = ?", (run, signal_id))


def other_claims(db: Connection, target: str, root: str) -> list[RunId]:
    """Return the runs that have reserved a target, except `root` and its children."""
    sql = "SELECT run FROM claims WHERE target = ? AND root <> ? ORDER BY run"
    return [RunId(run) for (run,) in _fetch_all(db, sql, target, root)]


def add_claim(db: Connection, target: str, run: RunId) -> None:
    """Reserve a resource id for a run, unless the run already has it. Conflicts aren't checked."""
    db.execute(
        "INSERT INTO claims VALUES (?, ?, ?) ON CONFLICT DO NOTHING",
        (target, run, root_of(run)),
    )


def delete_claims(db: Connection, run: RunId, only: Iterable[str] | None = None) -> None:
    """Remove the reservations of a run and of its children: all, or only some targets."""
    # "0" is the character after "/": this range is every id that begins with `<run>/`.
    sql = "DELETE FROM claims WHERE (run = ? OR (run > ? AND run < ?))"
    runs = (run, f"{run}/", f"{run}0")
    if only is None:
        db.execute(sql, runs)
    for target in only or ():
        db.execute(f"{sql} AND target = ?", (*runs, target))


def put_document(db: Connection, run: RunId, name: str, doc: JsonObject) -> None:
    """Add a document, unless the same document exists.

    Raises:
        JournalError: a different document has that name.
    """
    content = canonical(doc)
    rows = _fetch_all(db, "SELECT doc FROM documents WHERE run = ? AND name = ?", run, name)
    if rows and rows[0][0] != content:
        raise errors.other_document(run, name)
    if not rows:
        db.execute(
            "INSERT INTO documents VALUES (?, ?, ?, ?)", (run, name, content, sha256_hex(content))
        )


def document(db: Connection, run: RunId, name: str) -> dict[str, Any]:
    """Return a document of a run.

    Raises:
        JournalDamaged: the document is missing, or its content has changed.
    """
    sql = "SELECT doc, sha256 FROM documents WHERE run = ? AND name = ?"
    rows = _fetch_all(db, sql, run, name)
    if not rows:
        raise errors.no_document(run, name, "is not here")
    content, sha256 = rows[0]
    if sha256_hex(content) != sha256:
        raise errors.no_document(run, name, "is not what was written")
    return parse_canonical(content)


def document_names(db: Connection, run: RunId) -> list[str]:
    """Return the names of a run's documents in order."""
    sql = "SELECT name FROM documents WHERE run = ? ORDER BY name"
    return [name for (name,) in _fetch_all(db, sql, run)]


def _run_number(db: Connection, run: RunId) -> int:
    """Return the run's integer key in the table; raise `JournalError` if there is no such run."""
    return int(_fetch_run_row(db, run, "SELECT number FROM runs WHERE run = ?", run)[0])


def _fetch_run_row(db: Connection, run: RunId, sql: str, *values: object) -> Any:
    """Return the first row of a query about a run; raise `JournalError` if there is no such run."""
    rows = _fetch_all(db, sql, *values)
    if not rows:
        raise errors.no_run(run)
    return rows[0]


def _fetch_all(db: Connection, sql: str, *values: object) -> list[Any]:
    return db.execute(sql, values).fetchall()
