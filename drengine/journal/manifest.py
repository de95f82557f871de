"""Write and read the manifest of an exported run, which lists its files and their digests.

It detects lost or mixed-up files, not forgery, because it is not signed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from drengine.journal import codec
from drengine.journal.chain import DOCUMENT_NAME
from drengine.model.canonical import Json, canonical, parse_canonical
from drengine.model.ids import RunId, run_file_name
from drengine.model.records import Head
from drengine.model.times import utc_ms, utc_text

FILE_NAME: Final = "manifest.json"
SCHEMA: Final = "drengine/journal-export/v1"
MAX_BYTES: Final = 32 << 20

_SHA256: Final = re.compile(r"[0-9a-f]{64}")
_DIGEST: Final = re.compile(rb"(?<![0-9a-f])[0-9a-f]{64}(?![0-9a-f])")


def digests_in(content: bytes) -> set[str]:
    """Return every digest in a line or a document. Each may be the name of an object."""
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
            "schema": SCHEMA,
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


def parse(content: bytes) -> Manifest:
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


def read_if_export(path: Path) -> Manifest | None:
    """Return the manifest in a file, None if there is no file or it is another document.

    Raises:
        ValueError: the file can't be read, or claims to be an export's manifest but is not valid.
    """
    try:
        with path.open("rb") as stream:
            content = stream.read(MAX_BYTES + 1)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ValueError(f"cannot be read: {error}") from error
    if len(content) > MAX_BYTES or b'"drengine/journal-export/' not in content:
        return None
    return parse(content)


def _check_runs(manifest: Manifest) -> None:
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
