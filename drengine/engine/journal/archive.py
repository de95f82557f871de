"""Define the manifest of an exported run, and read an export without trusting any of it.

Nothing is unpacked to disk. The reader knows only what the exporter writes: regular files with
names from a fixed list, each once and of limited size. An archive with links, compression or
extended headers is refused, because there is no code for them.
"""

from __future__ import annotations

import io
import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Final, NoReturn, Protocol

from drengine.common.canonical_json import Json, canonical, parse_canonical, sha256_hex
from drengine.common.errors import InputFileError, LimitExceeded
from drengine.common.files import UNFINISHED, is_litter
from drengine.common.ids import RunId, run_file_name
from drengine.common.system import O_BINARY, O_NOFOLLOW, read_at
from drengine.common.times import utc_ms, utc_text
from drengine.engine.journal import codec
from drengine.engine.journal.chain import DOCUMENT_NAME
from drengine.engine.journal.codec import BATCH_BYTES, MAX_LINE_BYTES
from drengine.engine.state.records import Head

MAX_FILES: Final = 50_000
MAX_TOTAL: Final = 16 << 30

_STEM: Final = r"[A-Za-z0-9][A-Za-z0-9._~-]{0,220}"
_MAX_SIZE_BY_NAME: Final[Mapping[re.Pattern[str], int]] = {
    re.compile(r"manifest\.json"): 32 << 20,
    re.compile(rf"journals/{_STEM}\.jsonl"): 4 << 30,
    re.compile(rf"documents/{_STEM}/[A-Za-z0-9][A-Za-z0-9._-]{{0,79}}\.json"): 64 << 20,
    re.compile(r"objects/[0-9a-f]{64}"): 256 << 20,
}
_BLOCK: Final = 512
_MAX_NAME: Final = 512
_MAGICS: Final = (b"ustar\x0000", b"ustar  \x00")

MANIFEST_FILE: Final = "manifest.json"
MANIFEST_SCHEMA: Final = "drengine/journal-export/v1"
MAX_MANIFEST_BYTES: Final = 32 << 20

_SHA256: Final = re.compile(r"[0-9a-f]{64}")
_DIGEST: Final = re.compile(rb"(?<![0-9a-f])[0-9a-f]{64}(?![0-9a-f])")


def digests_in(content: bytes) -> set[str]:
    """Return every hexadecimal SHA-256 in a journal line or document. Each may name an object."""
    return {digest.decode("ascii") for digest in _DIGEST.findall(content)}


@dataclass(frozen=True, slots=True)
class JournalEntry:
    """One chain of the export."""

    run: RunId
    title: str
    run_class: str
    created_at_ms: int
    head: Head

    @property
    def file(self) -> str:
        """Name of the journal's file in the export."""
        return f"journals/{run_file_name(self.run)}"


@dataclass(frozen=True, slots=True)
class DocumentEntry:
    """One document of a run."""

    run: RunId
    name: str
    sha256: str

    @property
    def file(self) -> str:
        """Name of the document's file inside the export."""
        return f"documents/{run_file_name(self.run).removesuffix('.jsonl')}/{self.name}.json"


@dataclass(frozen=True, slots=True)
class Manifest:
    """The content of an export: the run's journal first, then those of its children.

    A manifest detects lost or mixed-up files. It doesn't detect forgery, because it is not signed.
    """

    journals: tuple[JournalEntry, ...]
    documents: tuple[DocumentEntry, ...]
    objects: tuple[str, ...]

    @property
    def run(self) -> RunId:
        """The exported run."""
        return self.journals[0].run

    def files(self) -> list[str]:
        """Return the names of all files except the manifest, in the order of writing."""
        journals = [journal.file for journal in self.journals]
        documents = [document.file for document in self.documents]
        return journals + documents + [f"objects/{sha256}" for sha256 in self.objects]

    def to_bytes(self) -> bytes:
        """Return the content of the manifest's file."""
        doc: dict[str, Json] = {
            "schema": MANIFEST_SCHEMA,
            "run": self.run,
            "journals": [
                {
                    "run": journal.run,
                    "title": journal.title,
                    "class": journal.run_class,
                    "created_at_ms": journal.created_at_ms,
                    "file": journal.file,
                    "seq": journal.head.seq,
                    "sha256": journal.head.sha256,
                }
                for journal in self.journals
            ],
            "documents": [
                {
                    "run": document.run,
                    "name": document.name,
                    "file": document.file,
                    "sha256": document.sha256,
                }
                for document in self.documents
            ],
            "objects": list(self.objects),
        }
        return canonical(doc) + b"\n"


def parse_manifest(content: bytes) -> Manifest:
    """Parse the content of a manifest's file.

    Raises:
        ValueError: the content is not a manifest; the message says why.
    """
    if not content.endswith(b"\n"):
        raise ValueError("the manifest does not end with a newline")
    doc = parse_canonical(content[:-1])
    try:
        journals = tuple(_parse_journal_entry(journal) for journal in doc["journals"])
        documents = tuple(_parse_document_entry(document) for document in doc["documents"])
        objects = tuple(_require_sha256(sha256) for sha256 in doc["objects"])
        manifest = Manifest(journals, documents, objects)
        _check_runs(manifest)
        # Writing it again checks every other key and file name.
        if manifest.to_bytes() != content:
            raise ValueError("the manifest has other keys or file names than it should")
    except (KeyError, TypeError) as error:
        raise ValueError(f"it is not a manifest: {error!r}") from error
    return manifest


def read_export_manifest(path: Path) -> Manifest | None:
    """Return the manifest in a file, None if there is no file or it is another document.

    Raises:
        ValueError: the file can't be read, or claims to be an export's manifest but is not valid.
    """
    try:
        with path.open("rb") as stream:
            content = stream.read(MAX_MANIFEST_BYTES + 1)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ValueError(f"cannot be read: {error}") from error
    if len(content) > MAX_MANIFEST_BYTES or b'"drengine/journal-export/' not in content:
        return None
    return parse_manifest(content)


def _check_runs(manifest: Manifest) -> None:
    """Raise `ValueError` unless the manifest has one root run, its children and their documents.

    The root run must come first, and no file may be named twice.
    """
    runs = [journal.run for journal in manifest.journals]
    if not runs or "/" in runs[0]:
        raise ValueError("the manifest does not begin with a run")
    if any(not run.startswith(f"{runs[0]}/") for run in runs[1:]):
        raise ValueError("the manifest names a journal of another run")
    if any(document.run not in runs for document in manifest.documents):
        raise ValueError("the manifest names a document of another run")
    files = manifest.files()
    if len(set(files)) != len(files):
        raise ValueError("the manifest names a file twice")


def _parse_journal_entry(doc: Mapping[str, Any]) -> JournalEntry:
    """Parse a journal's entry in a manifest; raise `ValueError` if a value is invalid."""
    head = Head(_require_count(doc["seq"]), _require_sha256(doc["sha256"]))
    return JournalEntry(
        codec.check_run_id(_require_text(doc["run"])),
        _require_text(doc["title"]),
        _require_text(doc["class"]),
        utc_ms(utc_text(doc["created_at_ms"])),
        head,
    )


def _parse_document_entry(doc: Mapping[str, Any]) -> DocumentEntry:
    name = _require_text(doc["name"])
    if not DOCUMENT_NAME.fullmatch(name):
        raise ValueError(f"the manifest names a document {name[:40]!r}")
    return DocumentEntry(
        codec.check_run_id(_require_text(doc["run"])), name, _require_sha256(doc["sha256"])
    )


def _require_text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("the manifest has another value where a text should be")
    return value


def _require_count(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise ValueError("the manifest has another value where a count should be")
    return value


def _require_sha256(value: object) -> str:
    if not isinstance(value, str) or not _SHA256.fullmatch(value):
        raise ValueError("the manifest has another value where a SHA-256 should be")
    return value


class ArchiveFiles(Protocol):
    """The files of an opened archive."""

    @property
    def sizes(self) -> Mapping[str, int]:
        """Name -> size in bytes of every file."""
        ...

    def open(self, name: str) -> io.BufferedReader:
        """Open a file of the archive for reading."""
        ...


@contextmanager
def open_archive(path: Path) -> Iterator[ArchiveFiles]:
    """Open an exported run, which is a `.tar` file or a folder, and yield its files.

    Raises:
        InputFileError: the path is not an export, or contains something that no export has.
        LimitExceeded: the export has too many files, or files that are too large.
    """
    if path.is_dir():
        yield FolderFiles(path)
        return
    try:
        stream = path.open("rb")
    except OSError as error:
        raise InputFileError(
            f"reading {path}: {error.strerror or error}", hint="Check the path."
        ) from error
    with stream:
        yield TarFiles(path, stream)


@dataclass(slots=True)
class _FileIndex:
    """The names and sizes of an archive's files. Each file is checked when it is added."""

    path: Path
    sizes: dict[str, int]
    total: int = 0

    def add(self, name: str, size: int) -> None:
        """Record a file of the archive and its size.

        Raises:
            InputFileError: no export has a file of that name, or the name occurs twice.
            LimitExceeded: the file or the archive is too large, or there are too many files.
        """
        max_size = next(
            (limit for form, limit in _MAX_SIZE_BY_NAME.items() if form.fullmatch(name)), None
        )
        if max_size is None:
            top_folder = self.path / name.partition("/")[0]
            if (top_folder / "journals").is_dir():
                raise InputFileError(
                    f"reading {self.path}: it holds copies of runs in folders; nothing was"
                    " imported",
                    hint=f"Name the folder of one run, such as {top_folder}",
                )
            self.refuse(f"it holds {name[:120]!r}, which does not belong in an exported run")
        if name in self.sizes:
            self.refuse(f"it holds {name!r} twice")
        self.total += size
        if size > max_size or self.total > MAX_TOTAL or len(self.sizes) >= MAX_FILES:
            raise LimitExceeded(
                f"reading {self.path}: {name} ({size} bytes) goes beyond what is read: {max_size} "
                f"bytes for such a file, {MAX_TOTAL} in all, {MAX_FILES} files; nothing was "
                "imported"
            )
        self.sizes[name] = size

    def refuse(self, reason: str) -> NoReturn:
        """Raise `InputFileError` with the reason why the archive is not a valid export."""
        raise InputFileError(
            f"reading {self.path}: {reason}; nothing was imported",
            hint="Give the file or folder that 'drengine journal export' wrote. If it was packed"
            " again, unpack it and give the folder.",
        )


class FolderFiles:
    """An export that is a folder.

    Unfinished files are ignored. A journal copy contains such a file if its host failed.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._index = _FileIndex(path, {})
        for parent, folders, files in os.walk(path, followlinks=False):
            for name in sorted((*folders, *files)):
                self._add(Path(parent) / name)
            folders[:] = [name for name in folders if not is_litter(Path(parent) / name)]

    @property
    def sizes(self) -> Mapping[str, int]:
        """Name -> size in bytes of every file."""
        return self._index.sizes

    def open(self, name: str) -> io.BufferedReader:
        """Open a file of the export. A symbolic link that has replaced it is refused."""
        descriptor = os.open(self._path / name, os.O_RDONLY | O_NOFOLLOW | O_BINARY)
        return os.fdopen(descriptor, "rb")

    def _add(self, file: Path) -> None:
        """Add a regular file to the index; raise `InputFileError` for a link or a special file.

        Folders, unfinished files and those that other programs leave behind are skipped.
        """
        file_stat = file.lstat()
        if is_litter(file) or (
            stat.S_ISREG(file_stat.st_mode) and file.name.startswith(UNFINISHED)
        ):
            return
        if stat.S_ISREG(file_stat.st_mode):
            self._index.add(file.relative_to(self._path).as_posix(), file_stat.st_size)
        elif not stat.S_ISDIR(file_stat.st_mode):
            self._index.refuse(f"{file.name!r} is neither a file nor a folder")


class TarFiles:
    """An export that is a tar file."""

    def __init__(self, path: Path, stream: BinaryIO) -> None:
        self._descriptor = stream.fileno()
        self._index = _FileIndex(path, {})
        self._offsets: dict[str, int] = {}
        self._length = os.fstat(self._descriptor).st_size
        self._read_headers()

    @property
    def sizes(self) -> Mapping[str, int]:
        """Name -> size in bytes of every file."""
        return self._index.sizes

    def open(self, name: str) -> io.BufferedReader:
        """Open a file of the export."""
        part = _FileSlice(self._descriptor, self._offsets[name], self._index.sizes[name])
        return io.BufferedReader(part, 1 << 16)

    def _read_headers(self) -> None:
        """Index each file's name, size and offset; raise `InputFileError` for an invalid tar."""
        offset = 0
        long_name = ""
        while True:
            block = read_at(self._descriptor, _BLOCK, offset)
            if block == bytes(_BLOCK):
                break
            name, size, kind = self._parse_header(block, offset)
            start = offset + _BLOCK
            offset = start + -(-size // _BLOCK) * _BLOCK  # the content is padded to whole blocks
            if offset > self._length:
                self._index.refuse(f"it ends inside {name[:120]!r}")
            if kind == b"L":  # a GNU extension: the content is the name of the next file
                long_name = self._read_long_name(start, size, long_name)
                continue
            self._index.add(long_name or name, size)
            self._offsets[long_name or name] = start
            long_name = ""
        self._check_end(offset, long_name)

    def _parse_header(self, block: bytes, offset: int) -> tuple[str, int, bytes]:
        """Return the name, size and type flag in a tar header.

        Raises:
            InputFileError: the header is invalid, or is neither a plain file's nor a GNU long
                name's.
        """
        if len(block) != _BLOCK:
            self._index.refuse(f"it ends at byte {offset} without the end mark of a tar file")
        # The checksum is the sum of the header's bytes, with spaces in place of the checksum.
        blanked = block[:148] + b" " * 8 + block[156:]
        if block[257:265] not in _MAGICS or self._parse_octal(block[148:156]) != sum(blanked):
            self._index.refuse(f"at byte {offset} there is no header of a tar file")
        kind = block[156:157]
        name = self._parse_text(block[:100])
        link_target = block[157:257]
        name_prefix = block[345:500]
        if kind not in {b"0", b"L"} or any(link_target) or any(name_prefix):
            self._index.refuse(f"{name[:120]!r} is not a plain file")
        return name, self._parse_octal(block[124:136]), kind

    def _read_long_name(self, start: int, size: int, pending_name: str) -> str:
        """Return the file name in a GNU long name entry.

        Raises:
            InputFileError: the name is empty or too long, or the previous entry was also a long
                name, `pending_name`.
        """
        if pending_name or not 1 < size <= _MAX_NAME:
            self._index.refuse("it holds a name that is too long")
        return self._parse_text(read_at(self._descriptor, size, start))

    def _check_end(self, offset: int, long_name: str) -> None:
        """Raise `InputFileError` unless only short zero padding follows the end mark.

        `offset` is the position of that mark. A `long_name` that no file has followed is refused
        too.
        """
        trailing_size = self._length - offset
        if (
            long_name
            or trailing_size > 2 * 10_240
            or any(read_at(self._descriptor, trailing_size, offset))
        ):
            self._index.refuse("there is data after its end mark")

    def _parse_text(self, field: bytes) -> str:
        """Return the text of a NUL-padded ASCII field; raise `InputFileError` if it is not one."""
        text, _, padding = field.partition(b"\0")
        if any(padding) or not text.isascii():
            self._index.refuse(f"it holds a name {field[:60]!r}")
        return text.decode("ascii")

    def _parse_octal(self, field: bytes) -> int:
        """Return the number in an octal field; raise `InputFileError` if it is not one."""
        digits = field.rstrip(b" \0")
        if not re.fullmatch(rb"[0-7]{1,12}", digits):
            self._index.refuse(f"it holds a number {field!r}")
        return int(digits, 8)


class _FileSlice(io.RawIOBase):
    """A part of a file, read without moving the file's own position."""

    def __init__(self, descriptor: int, start: int, size: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._position = start
        self._end = start + size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        content = read_at(
            self._descriptor, min(len(buffer), self._end - self._position), self._position
        )
        buffer[: len(content)] = content
        self._position += len(content)
        return len(content)


def lines_in(content: bytes) -> list[bytes]:
    """Return the lines of a journal's content, with their newlines."""
    return io.BytesIO(content).readlines()


def end_of(lines: Sequence[bytes]) -> Head | None:
    """Return the number and hash of a journal's last line, unchecked; None without lines."""
    return Head(len(lines) - 1, sha256_hex(lines[-1])) if lines else None


def split_lines(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the lines of a stream with their newlines.

    At most one long record is in memory at a time. A line that is too long may be yielded in parts,
    and its first part is then also too long.
    """
    while block := stream.read(BATCH_BYTES):
        yield from io.BytesIO(block + stream.readline(MAX_LINE_BYTES + 1))
