"""Copy a run's journals to the kit, and read the signed heads of such copies.

A kit's files are only ever added. So each update is a part: a zip file with the new records,
documents and objects, which names the digest of the part before it. An operator signs a head that
names the newest part, and with it the whole copy.
"""

import io
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from functools import partial
from itertools import islice
from pathlib import PurePosixPath
from typing import Any, Final
from zipfile import ZIP_DEFLATED, ZipFile

from drengine.azure.blocking_calls import DaemonThreads
from drengine.common.canonical_json import canonical, sha256_hex
from drengine.common.errors import (
    DrError,
    HandedOver,
    JournalError,
    KitRefused,
    KitUnavailable,
    StoreFailed,
)
from drengine.common.ids import RunId, root_of, run_file_name
from drengine.common.keyfiles.wrapping import has_private_key, unwrap
from drengine.common.shell import command
from drengine.engine.journal.chain import RunRow
from drengine.engine.journal.codec import ENDINGS, kind_of
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.trust.signatures import Signer
from drengine.kit.format.records import KitRecord, sign_record
from drengine.kit.kit import Kit, offline_view
from drengine.kit.run_link import domain_input
lazy from drengine.ceremony.documents.domain import DESCRIPTION_SCHEMA
lazy from drengine.engine.journal.archive import DocumentEntry, digests_in

_RUNS: Final = "runs"
"""The folder that repeats each holder's first and last head, so that listing runs is quick."""

_LISTED_RUN: Final = re.compile(rf"{_RUNS}/(r-[0-9a-f]{{12}})/")

_PARTS_AT_ONCE: Final = 16
_MAX_LISTED_PARTS: Final = 1_000
_MAX_LISTED_PART_BYTES: Final = 256 * 1024
"""No signature covers a listing, so these limits apply to the parts that it makes us download."""

_SECRET_MARKS: Final = (b"EncData", b"PRIVATE KEY-----")
"""Every security domain and every restore blob has the member `EncData`."""


@dataclass(frozen=True, slots=True)
class CopyHead:
    """A signed summary of a run's journal copy in the kit, which names the copy's newest part.

    Attributes:
        holder: identifies the machine's turn at driving the run, as `MOVES.HASH`. It changes
            whenever another machine continues the run.
        part: the digest of the newest part.
        chains: run or child run -> number and digest of its last record.
        documents: the file names of the documents in the copy.
        by, is_retired: the operator who signed, and whether that key is no longer an operator's.
    """

    run: RunId
    title: str
    run_class: str
    holder: str
    is_over: bool
    part: str
    chains: Mapping[RunId, Sequence[Any]]
    documents: Sequence[str]
    at_ms: int
    by: str = ""
    is_retired: bool = False


def holder_rank(holder: str) -> tuple[int, str]:
    """Return a sort key that is greatest for the machine that took over a run last.

    `holder` is `MOVES.HASH`, where MOVES counts how often the run has moved between machines.
    """
    return int(holder.partition(".")[0]), holder


def _read_head(record: KitRecord) -> CopyHead:
    """Return the head in a verified record. A malformed one raises, so that it is skipped."""
    body = {**record.body, "by": record.by, "is_retired": record.is_retired}
    head = CopyHead(**{field.name: body[field.name] for field in fields(CopyHead)})
    holder_rank(head.holder)  # a malformed head must be skipped here, and not fail a run later
    return replace(head, run=RunId(str(head.run)), is_over=bool(head.is_over), at_ms=record.at_ms)


def kit_runs(kit: Kit, run: str = "") -> list[CopyHead]:
    """Return one signed head for each run in the kit, or only for `run`; the newest first.

    It is a head of the machine that drove the run last, and shows whether the run has ended. It may
    not cover the latest records: `newest_head` finds the head that does.
    """
    heads = kit.parse_records(f"{_RUNS}/{run}" if run else _RUNS, _read_head)
    # A former operator can backdate a head, so it never outranks that of a current key.
    ranked = sorted(
        heads, key=lambda head: (not head.is_retired, holder_rank(head.holder), head.is_over)
    )
    best_by_run = {head.run: head for head in ranked}
    return sorted(best_by_run.values(), key=lambda head: -head.at_ms)


def list_named_runs(kit: Kit) -> list[RunId]:
    """Return the runs for which the kit has a head, whether or not that is validly signed."""
    matches = filter(None, map(_LISTED_RUN.match, kit.names(_RUNS)))
    return [*dict.fromkeys(RunId(match[1]) for match in matches)]


def newest_head(kit: Kit, listed: CopyHead) -> CopyHead:
    """Return the newest signed head of a run's copy, from the same machine's turn as `listed`.

    `listed` is a result of `kit_runs`, and is returned if there is no newer head. A head of a
    retired key counts only if `listed` is also from a retired key.
    """
    heads = kit.parse_records(f"journals/{listed.run}/{listed.holder}", _read_head)
    eligible = (head for head in heads if listed.is_retired or not head.is_retired)
    newest = next(eligible, listed)
    return max(newest, listed, key=lambda head: head.at_ms)


def retired_key_warnings(kit: Kit, head: CopyHead) -> Iterator[str]:
    """Yield the warnings about retired keys for someone who imports a journal copy."""
    if head.is_retired:
        yield (
            f"The key with which {head.by} signed this copy is retired. Whoever has it could have"
            " forged the copy, including the commands in its plan. Confirm the run's id with"
            " someone who took part."
        )
    others = kit.parse_records(f"{_RUNS}/{head.run}", _read_head)
    later_heads = (
        other for other in others if holder_rank(other.holder) > holder_rank(head.holder)
    )
    later = next(later_heads, None)
    if later:
        verb = "ended" if later.is_over else "continued"
        yield (
            f"According to a retired key, {later.by} has {verb}"
            " this run since. That copy isn't used, so find out first what was done."
        )


def part_name(run: RunId, sha256: str) -> str:
    """Return the name of a part's file in the kit."""
    return f"journals/{run}/parts/{sha256}.zip"


def read_copy(kit: Kit, head: CopyHead) -> dict[str, bytes]:
    """Return the files of a run's journal copy, by name, in the layout of `--copy-to`.

    The copy is a chain of zip files (parts). A journal's pieces are joined, and any other file
    comes from the newest part that has it.

    Raises:
        KitRefused: a part is missing or was changed.
    """
    return _join_parts(_read_parts(kit, head))


def download_copy(kit: Kit, head: CopyHead) -> Callable[[], dict[str, bytes]]:
    """Verify and store a run's copy, and return a function that reads it like `read_copy`.

    That function needs no open kit, so a caller can hold one copy in memory at a time.

    Raises:
        KitRefused: a part is missing or was changed.
    """
    _read_parts(kit, head)
    return partial(read_copy, offline_view(kit), head)


def _read_parts(kit: Kit, head: CopyHead) -> list[ZipFile]:
    """Return the verified parts of a copy, the newest first."""
    if kit.problem is None:
        _download_parts(kit, head.run)
    parts = []
    sha256 = head.part
    while sha256:
        name = part_name(head.run, sha256)
        data = kit.read_by_digest(name, sha256)
        if data is None:
            raise KitRefused(f"{name} is missing or was changed")
        parts.append(ZipFile(io.BytesIO(data)))
        sha256 = parts[-1].comment.decode()
    return parts


def _join_parts(parts: Sequence[ZipFile]) -> dict[str, bytes]:
    files: dict[str, bytes] = {}
    for part in reversed(parts):
        for name in part.namelist():
            earlier_lines = files.get(name, b"") if name.startswith("journals/") else b""
            files[name] = earlier_lines + part.read(name)
    return files


def _download_parts(kit: Kit, run: RunId) -> None:
    """Store a run's parts on this machine in parallel, which only speeds up `read_copy`.

    Following their chain would read one at a time. A bad or oversized part is ignored here.
    """

    def download(name: str) -> None:
        kit.read_by_digest(name, PurePosixPath(name).stem, _MAX_LISTED_PART_BYTES)

    folder = f"journals/{run}/parts"
    local_names = set(kit.local.files.names(folder))
    listed = islice(kit.names(folder), _MAX_LISTED_PARTS)
    well_formed = [name for name in listed if name == part_name(run, PurePosixPath(name).stem)]
    missing = [name for name in well_formed if name not in local_names]
    for start in range(0, len(missing), _PARTS_AT_ONCE):
        list(DaemonThreads().map(download, missing[start : start + _PARTS_AT_ONCE]))


class KitCopy:
    """The journal copy of one run and its children in the kit.

    Without a signer it writes nothing, and only detects that another machine has continued the run.
    """

    def __init__(self, kit: Kit, store: JournalStore, run: RunId, signer: Signer | None) -> None:
        self._kit = kit
        self._store = store
        self._run = run
        self._signer = signer
        self._holder = ""  # this machine's `RunState.holder`; empty until it has the run
        self._last: CopyHead | None = None  # the head that the next part continues
        self._listed: CopyHead | None = None  # the run's head in the kit's list of runs
        self._is_compared = False  # this machine is known to have every record of the copy
        self._digests: set[str] = set()  # the objects that needn't be copied again

    def check(self) -> None:
        """Check that no other machine has continued the run, as far as the kit can be read.

        Raises:
            HandedOver: according to the kit, another machine has taken over the run.
            JournalError: the kit's copy has records that this machine lacks.
        """
        if not self._holder and self._store.exists(self._run):
            self._holder = read_state(self._store, self._run).holder
        self._listed = listed = next(iter(kit_runs(self._kit, self._run)), None)
        # A retired key can't stop a run that has begun. The next update replaces its copy.
        if listed is None or (listed.is_retired and self._holder):
            self._listed = self._last = None
            return
        import_command = command(t"drengine journal import {self._run} --take-over REASON")
        if self._holder and holder_rank(listed.holder) > holder_rank(self._holder):
            raise HandedOver(
                f"according to the kit, {listed.by} continues run {self._run}; this machine"
                " sends nothing more for it",
                hint="Continue there. If that machine has failed: DRENGINE_HOME=NEW_FOLDER"
                f" {import_command}",
            )
        if self._is_compared or self._holder not in ("", listed.holder):
            return
        head = newest_head(self._kit, listed)
        if not all(self._has_record(run, *end) for run, end in head.chains.items()):
            raise JournalError(
                f"the kit's copy of run {self._run}, signed by {head.by}, has records that this"
                " machine doesn't have; nothing was sent",
                hint="Continue on the machine that has the run. If that has failed:"
                f" {import_command}",
            )
        self._last = head
        self._is_compared = self._kit.problem is None

    def _has_record(self, run: RunId, seq: int, sha256: str) -> bool:
        """Return whether this machine's journal of a run has record `seq`, with this digest."""
        if not self._store.exists(run) or self._store.head(run).seq < seq:
            return False
        return self._store.record(run, seq).sha256 == sha256

    def update(self, *, whole: bool = False) -> None:
        """Copy the new records to the kit or, with `whole`, all records, to replace a damaged copy.

        Raises:
            StoreFailed: the kit can't be used now.
            HandedOver, JournalError: as for `check`.
            HandedOver: according to the kit, another machine has taken over the run.
            JournalError: the kit's copy has records that this machine lacks.
        """
        try:
            if self._kit.problem is not None:
                self._kit.flush()  # verifies the kit again after an outage
            self.check()
            if self._kit.problem is None and self._signer is not None:
                self._write(None if whole else self._last, self._signer)
        except JournalError:
            raise
        except DrError as error:
            raise StoreFailed(error.message, hint=error.hint) from error
        if problem := self._kit.problem:
            raise StoreFailed(problem.message, hint=problem.hint)

    def _write(self, base: CopyHead | None, signer: Signer) -> None:
        """Upload what is newer than the head `base` as one part, and sign the new head.

        Without `base`, everything is uploaded. The head is also added to the kit's list of runs if
        the run is new there, has moved to this machine, or has ended.
        """
        # One query gives every head, so each child record that a parent names is in the copy.
        rows = {row.run: row for row in self._store.runs() if root_of(row.run) == self._run}
        files = {name: data for row in rows.values() for name, data in self._new_files(row, base)}
        head = base
        copied_digests = self._digests if base else set()
        if files or head is None:
            named_digests = {sha256 for data in files.values() for sha256 in digests_in(data)}
            new_digests = named_digests - copied_digests
            part = _zip_part(files | self._public_objects(new_digests), base.part if base else "")
            head = self._make_head(rows, files, sha256_hex(part), base)
            self._create(part_name(self._run, head.part), part)
            self._sign(f"journals/{self._run}/{head.holder}", head, signer)
            self._last = head
            self._digests = copied_digests | new_digests
            self._is_compared = True
        listed = self._listed
        if listed is None or (listed.holder, listed.is_over) != (head.holder, head.is_over):
            self._sign(f"{_RUNS}/{self._run}", head, signer)

    def _new_files(self, row: RunRow, base: CopyHead | None) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of a run's records and documents that `base` doesn't cover."""
        seq = base.chains[row.run][0] if base and row.run in base.chains else -1
        if row.head.seq > seq:
            lines = islice(self._store.lines(row.run, seq), row.head.seq - seq)
            yield f"journals/{run_file_name(row.run)}", b"".join(lines)
        # A child run's documents are copied only together with new records.
        elif row.run != self._run:
            return
        for name in self._store.documents(row.run):
            file = DocumentEntry(row.run, name, "").file
            if base is None or file not in base.documents:
                yield file, canonical(self._store.get_document(row.run, name))

    def _public_objects(self, digests: set[str]) -> dict[str, bytes]:
        """Return the stored objects with these digests by file name, without any secret."""
        objects = {
            sha256: self._store.get_object(sha256)
            for sha256 in digests
            if self._store.has_object(sha256)
        }
        if not objects:
            return {}
        domain_sha256 = domain_input(self._store.get_document(self._run, "plan"))
        files = {}
        for sha256, data in objects.items():
            if sha256 == domain_sha256 and DESCRIPTION_SCHEMA.encode() not in data:
                continue  # of the security domain, only the public description may be copied
            if is_secret(data):
                continue
            files[f"objects/{sha256}"] = data
        return files

    def _make_head(
        self, rows: dict[RunId, RunRow], files: dict[str, bytes], part: str, base: CopyHead | None
    ) -> CopyHead:
        """Return the unsigned head for a new part, which has `files` and the digest `part`."""
        lines = files.get(f"journals/{run_file_name(self._run)}", b"").splitlines(keepends=True)
        has_ended = any(b'"run.' in line and kind_of(line) in ENDINGS for line in lines)
        documents = [name for name in files if name.startswith("documents/")]
        earlier_documents = base.documents if base else ()
        # Heads are ordered by their time, and a clock can be set back.
        earliest_ms = self._last.at_ms + 1 if self._last else 0
        return CopyHead(
            run=self._run,
            title=rows[self._run].title,
            run_class=rows[self._run].run_class,
            holder=self._holder,
            is_over=has_ended or bool(base and base.is_over),
            part=part,
            chains={run: [row.head.seq, row.head.sha256] for run, row in rows.items()},
            documents=[*earlier_documents, *documents],
            at_ms=max(self._kit.home.clock().now_ms(), earliest_ms),
        )

    def _sign(self, folder: str, head: CopyHead, signer: Signer) -> None:
        self._create(*sign_record(self._kit.id, folder, asdict(head), head.at_ms, signer))

    def _create(self, name: str, data: bytes) -> None:
        """Write a file to the kit now; raise `KitUnavailable` if it exists with other content."""
        if not self._kit.storage.create(name, data):
            raise KitUnavailable(f"{name} in the kit was changed", hint="Remove that file.")


def is_secret(data: bytes) -> bool:
    """Return whether data looks like a security domain, a restore blob or a private key."""
    text = unwrap(data).replace(b"\0", b"")  # PowerShell writes UTF-16
    return any(mark in text for mark in _SECRET_MARKS) or has_private_key(data)


def _zip_part(files: Mapping[str, bytes], previous_sha256: str) -> bytes:
    """Return a part: a zip file whose comment is the digest of the previous part."""
    buffer = io.BytesIO()
    with ZipFile(buffer, "w", ZIP_DEFLATED, compresslevel=1) as part:
        part.comment = previous_sha256.encode()
        for name, data in files.items():
            part.writestr(name, data)
    return buffer.getvalue()
