"""Hosts on which stores are opened: one store object is one process, real or simulated."""

import itertools
import os
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import psycopg
import pytest
from support.memory_store import MemoryDisk, MemoryStore

from drengine.common.canonical_json import Json
from drengine.common.ids import RunId
from drengine.engine.journal import export
from drengine.engine.journal.postgres import PostgresStore
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import Draft, Head, Lease, Record, RecordType

AT_MS = 1_795_341_600_123

MakeDraft = Callable[..., Draft]


class SqliteHost:
    """A folder that several store objects share."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self._open: list[SqliteStore] = []

    def another(self) -> SqliteHost:
        return SqliteHost(self.home / "another")

    def open(self) -> SqliteStore:
        store = SqliteStore(self.home)
        self._open.append(store)
        return store

    def lose_locks(self) -> None:
        """Let a second process take a run although the first one lives."""
        for path in (self.home / "locks").iterdir():
            path.unlink()

    def damage(self, run: RunId, seq: int, line: bytes | None) -> None:
        """Change or remove a stored line behind the store's back."""
        with closing(sqlite3.connect(self.home / "drengine.db", isolation_level=None)) as db:
            db.execute("DROP TRIGGER IF EXISTS records_stay")
            db.execute("DROP TRIGGER IF EXISTS records_do_not_change")
            sql = "SELECT (number << 32) + ? FROM runs WHERE run = ?"
            (place,) = db.execute(sql, (seq, run)).fetchone()
            if line is None:
                db.execute("DELETE FROM records WHERE place = ?", (place,))
            else:
                db.execute("UPDATE records SET line = ? WHERE place = ?", (line, place))

    def spoil_object(self, sha256: str, data: bytes) -> None:
        (self.home / "objects" / sha256[:2] / sha256).write_bytes(data)

    def close(self) -> None:
        for store in self._open:
            store.close()


class MemoryHost:
    """A simulated disk that several store objects share."""

    def __init__(self) -> None:
        self.disk = MemoryDisk()

    def another(self) -> MemoryHost:
        return MemoryHost()

    def open(self) -> MemoryStore:
        return MemoryStore(self.disk)

    def lose_locks(self) -> None:
        self.disk.locks.clear()

    def damage(self, run: RunId, seq: int, line: bytes | None) -> None:
        lines = self.disk.runs[run].lines
        lines[seq : seq + 1] = [] if line is None else [line]

    def spoil_object(self, sha256: str, data: bytes) -> None:
        self.disk.objects[sha256] = data

    def close(self) -> None:
        self.disk.locks.clear()


class PostgresHost:
    """A schema of a database that several store objects share, as on several hosts."""

    numbers = itertools.count()

    def __init__(self, url: str, home: Path) -> None:
        self.url = url
        self.home = home
        self.schema = f"test_{os.getpid()}_{next(self.numbers)}"
        self._open: list[PostgresStore] = []

    def another(self) -> PostgresHost:
        return PostgresHost(self.url, self.home)

    def open(self) -> PostgresStore:
        store = PostgresStore(self.url, self.home, self.schema)
        self._open.append(store)
        return store

    def sql(self, sql: str, *values: object) -> None:
        """Change the tables behind the store's back."""
        with psycopg.connect(self.url, options=f"-c search_path={self.schema}") as db:
            db.execute(sql, values)

    def lose_locks(self) -> None:
        self.sql("UPDATE sessions SET ends = clock_timestamp()")

    def damage(self, run: RunId, seq: int, line: bytes | None) -> None:
        self.sql("DROP TRIGGER IF EXISTS records_stay ON records")
        place = "SELECT (number << 32) + %s FROM runs WHERE run = %s"
        with psycopg.connect(self.url, options=f"-c search_path={self.schema}") as db:
            found = db.execute(place, (seq, run)).fetchone()
        if line is None:
            self.sql("DELETE FROM records WHERE place = %s", *found)
        else:
            self.sql("UPDATE records SET line = %s WHERE place = %s", line, *found)

    def spoil_object(self, sha256: str, data: bytes) -> None:
        self.sql("UPDATE objects SET content = %s WHERE sha256 = %s", data, sha256)

    def close(self) -> None:
        for store in self._open:
            store.close()
        self.sql(f"DROP SCHEMA {self.schema} CASCADE")


Host = SqliteHost | MemoryHost | PostgresHost


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.tools), "memory"])
def host(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Host]:
    made: Host
    if request.param == "sqlite":
        made = SqliteHost(tmp_path / "home")
    elif request.param == "postgres":
        made = PostgresHost(request.getfixturevalue("postgres").url, tmp_path / "home")
    else:
        made = MemoryHost()
    yield made
    made.close()


@pytest.fixture
def store(host: Host) -> SqliteStore:
    return host.open()


@pytest.fixture
def make_draft() -> MakeDraft:
    """Make drafts whose times increase."""
    ticks = itertools.count()

    def make(type_: RecordType = RecordType.NOTE, **body: Json) -> Draft:
        tick = next(ticks)
        return Draft(type_, "engine", body, AT_MS + tick, tick)

    return make


class Writer:
    """A lease holder that keeps track of the head."""

    def __init__(self, store: SqliteStore, run: RunId, make: MakeDraft) -> None:
        self.store = store
        self.run = run
        self.make = make
        self.head = (
            store.head(run)
            if store.exists(run)
            else store.create(run, f"title of {run}", "drill", make(RecordType.RUN_CREATED, of=run))
        )
        self.lease: Lease = store.acquire(run, "the test")

    def append(self, *drafts: Draft) -> Sequence[Record]:
        records = self.store.append(self.lease, self.head, drafts)
        self.head = Head(records[-1].seq, records[-1].sha256)
        return records

    def note(self, **body: Json) -> Record:
        return self.append(self.make(RecordType.NOTE, **body))[0]

    def release(self) -> None:
        self.store.release(self.lease)


@pytest.fixture
def open_writer(make_draft: MakeDraft) -> Callable[[SqliteStore, str], Writer]:
    """Create or open a run and take its lease."""
    return lambda store, run: Writer(store, RunId(run), make_draft)


@pytest.fixture
def a_minute_later() -> Callable[[Draft], Draft]:
    """The same draft, written at another time."""
    return lambda draft: replace(draft, at_ms=draft.at_ms + 60_000, mono_ms=draft.mono_ms + 60_000)


RUN = RunId("r-0123456789ab")
CHILD = RunId("r-0123456789ab/mi-1")
OTHER = RunId("r-ba9876543210")


class StoredObjects(NamedTuple):
    """The digests of three objects, by what refers to them."""

    in_record: str
    in_plan: str
    unused: str


@pytest.fixture
def store_with_run(store, open_writer, make_draft):
    """A run with a finished child, a plan, and objects named in a record and in the plan."""
    first, second = store.put_object(b"first"), store.put_object(b"second")
    unused = store.put_object(b"unused")
    parent = open_writer(store, RUN)
    store.put_document(RUN, "plan", {"runbook": {"text": "kind: Runbook\n", "sha256": second}})
    parent.append(make_draft(RecordType.CHILD_STARTED, run=CHILD))
    child = open_writer(store, CHILD)
    child.note(answer={"body": first, "unknown": "f" * 64})
    child.append(make_draft(RecordType.RUN_FINISHED))
    store.put_document(CHILD, "inputs", {})
    parent.append(
        make_draft(
            RecordType.CHILD_FINISHED, run=CHILD, seq=child.head.seq, sha256=child.head.sha256
        )
    )
    open_writer(store, OTHER).note()
    parent.release()
    child.release()
    store.objects_of_test = StoredObjects(first, second, unused)
    return store


@pytest.fixture
def tar(store_with_run, tmp_path) -> Path:
    export.export_run(store_with_run, RUN, tmp_path / "run.tar")
    return tmp_path / "run.tar"


@pytest.fixture
def folder(store_with_run, tmp_path) -> Path:
    export.export_run(store_with_run, RUN, tmp_path / "run")
    return tmp_path / "run"
