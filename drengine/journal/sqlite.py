"""Store journals in one SQLite file in the home folder, for all processes of one host.

A lock of the operating system says which process has a run. An append is one durable commit. It
checks that the process still holds the run and that the chain ends where the process expects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from drengine import failpoints
from drengine.errors import JournalError
from drengine.journal import errors, tables
from drengine.journal.chain import ArrivingChain, extend
from drengine.journal.database import Connect, Database, connect_file
from drengine.journal.home import ObjectFolder, prepare_home, way_on
from drengine.journal.locks import LockFolder, RunLock, end_owner
from drengine.journal.outbox import CREATE, Outbox
from drengine.journal.store import JournalStore
from drengine.journal.tables import Connection
from drengine.model.ids import RunId, root_of
from drengine.model.records import Draft, Head, Lease, Record
from drengine.shell import command


@dataclass(slots=True)
class _OwnLease:
    """A run that this store object has locked.

    Attributes:
        last: the line that was appended last. It starts as None, which equals no line in SQL, so
            that the first append of a lease reads and checks the stored line.
    """

    number: int
    token: int
    lock: RunLock
    last: bytes | None = None


class SqliteStore(JournalStore):
    """Journals in `<home>/drengine.db`, objects and locks in folders next to it.

    Parameters:
        connect: opens the file `drengine.db`.
        only_reads: whether nothing is written, as on a disk that is full or read-only.

    Raises:
        JournalError: the state directory or the file cannot be used; the message says why.
    """

    def __init__(
        self, home: Path, connect: Connect = connect_file, *, only_reads: bool = False
    ) -> None:
        self.home = prepare_home(home, only_reads=only_reads)
        locks = self.home / "locks"
        objects = self.home / "objects"
        try:
            if not only_reads:
                locks.mkdir(mode=0o700, exist_ok=True)
                objects.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise JournalError(
                f"opening the journal store in {home}: {error}", hint=way_on(self.home)
            ) from error
        self._database: Database = Database(self.home, locks, connect, only_reads=only_reads)
        find = "SELECT 1 FROM sqlite_schema WHERE name = 'outbox'"
        self.outbox = Outbox(self._database, find, [f"{CREATE} STRICT"])
        self._locks = LockFolder(locks)
        self._objects = ObjectFolder(objects)
        self._leases: dict[RunId, _OwnLease] = {}

    def close(self) -> None:
        """Release every run and close the file."""
        for own_lease in self._leases.values():
            own_lease.lock.free()
        self._leases.clear()
        self._database.close()

    @property
    def location(self) -> str:
        """Where the journals are."""
        return str(self.home)

    def open_again(self) -> SqliteStore:
        """Open the same store once more, for another thread."""
        return SqliteStore(self.home)

    # runs and leases

    def acquire(self, run: RunId, owner: str) -> Lease:
        """Lock the run for this process, with a file lock that ends when the process does.

        Raises:
            Locked: a running process has locked it; the message names it.
        """
        if not self.exists(run):
            raise errors.no_run(run)
        lock = self._take_lock(run, owner)
        try:
            with self._database.writing(f"taking run {run}") as db:
                number, token = tables.next_token(db, run, owner)
        except BaseException:
            lock.free()
            raise
        self._leases[run] = _OwnLease(number, token, lock)
        return Lease(run, owner, token)

    def release(self, lease: Lease) -> None:
        """Release the run; a lease that has already ended is not an error."""
        own_lease = self._own_lease(lease)
        if own_lease is not None:
            del self._leases[lease.run]
            own_lease.lock.free()

    def check_process(self) -> None:
        """Do nothing: a process keeps its locks while it is frozen."""

    def living_owner(self, run: RunId) -> str | None:
        """Name the process that has locked the run, None if there is none."""
        owner = self._locks.living_owner(run)
        return str(owner) if owner else None

    def end_owner(self, run: RunId) -> str | None:
        """End the process that has locked the run; return which it was and how it ended, or None.

        Raises:
            Locked: it cannot be ended from here.
        """
        return end_owner(lambda: self._locks.living_owner(run))

    # the chain

    def append(self, lease: Lease, expect: Head, drafts: Sequence[Draft]) -> Sequence[Record]:
        """Append in one durable commit and return the records.

        Raises:
            Fenced: the lease is not the newest, or was released.
            JournalDamaged: the head is not `expect`.
            Unwritable: a draft has no canonical form or is longer than a MiB.
            StoreFailed: the commit failed; it is not known whether it was saved.
        """
        lines, records, end = extend(lease.run, expect, drafts)
        failpoints.reach("journal.before_write")
        with self._database.writing(f"appending to run {lease.run}") as db:
            own_lease = self._own_lease(lease)
            if own_lease is None or not tables.grow(
                db, own_lease.number, own_lease.token, expect, own_lease.last, lines, end
            ):
                # The fast path did not apply. Check the lease and the head separately.
                own_lease = self._check_can_append(db, lease, expect)
                tables.add_lines(db, lease.run, zip(records, lines, strict=True))
            failpoints.reach("journal.torn")
        failpoints.reach("journal.after_sync")
        if lines:
            own_lease.last = lines[-1]
        return records

    def adopt(
        self, chains: Sequence[ArrivingChain], owner: str, take_over: Callable[[int], Draft]
    ) -> Head:
        """Import a run and its children; no other process can take them meanwhile."""
        with ExitStack() as locks:
            for chain in chains:
                locks.callback(self._take_lock(chain.run, owner).free)
            return super().adopt(chains, owner, take_over)

    # objects and documents

    def put_object(self, data: bytes) -> str:
        """Save `data` and return its SHA-256."""
        try:
            failpoints.reach("object.before_write")
            return self._objects.put(data)
        except OSError as error:
            self._database.fail("keeping an object", error)

    def get_object(self, sha256: str) -> bytes:
        """Return the object with a digest, after checking its content.

        Raises:
            JournalDamaged: it is missing, or its content has changed.
        """
        try:
            return self._objects.get(sha256)
        except OSError as error:
            raise errors.no_object(sha256, f"cannot be read: {error}") from error

    def has_object(self, sha256: str) -> bool:
        """Whether there is an object of that digest; its content is not checked."""
        return self._objects.has(sha256)

    def object_path(self, sha256: str) -> Path:
        """Return the file of an object. The caller must not write to it."""
        return self._objects.path(sha256)

    # helpers

    def _take_lock(self, run: RunId, owner: str) -> RunLock:
        try:
            return self._locks.take(run, owner)
        except OSError as error:
            raise JournalError(
                f"locking run {run}: {error}; nothing was changed",
                hint=command("Correct that, then: drengine resume {}", root_of(run)),
            ) from error

    def _check_free(self, db: Connection, run: RunId) -> None:
        """Do nothing: `adopt` has locked the run."""

    def _check_lease(self, db: Connection, lease: Lease) -> None:
        self._check_token(tables.newest_token(db, lease.run), lease)

    def _check_token(self, newest_token: int, lease: Lease) -> _OwnLease:
        if newest_token != lease.token:
            raise errors.fenced(lease.run, lease.token, newest_token)
        own_lease = self._own_lease(lease)
        if own_lease is None:
            raise errors.not_leased(lease.run, lease.token)
        return own_lease

    def _own_lease(self, lease: Lease) -> _OwnLease | None:
        """Return this store object's record of a lease, or None if it doesn't hold that lease."""
        own_lease = self._leases.get(lease.run)
        return own_lease if own_lease is not None and own_lease.token == lease.token else None

    def _check_can_append(self, db: Connection, lease: Lease, expect: Head) -> _OwnLease:
        token, head = tables.checked_end(db, lease.run)
        own_lease = self._check_token(token, lease)
        if head != expect:
            raise errors.head_moved(lease.run, head, expect)
        return own_lease
