"""Put the evidence of each run into the folder of an incident.

People keep their own files there, too. So a sealed bundle is never replaced or deleted, and
unsealed evidence is deleted only as far as it is still as it was written.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from drengine.app.evidence.report import actions_document
from drengine.app.home import BUNDLES, Home
from drengine.evidence.bundle.folder import write_evidence, write_files
from drengine.evidence.bundle.incident import RunEvidence
from drengine.evidence.bundle.layout import (
    FOLDER,
    MANIFEST,
    MAX_DOCUMENT_BYTES,
    STAMPS,
    SUMS,
    is_safe_name,
    read_sums,
)
from drengine.evidence.bundle.previous import read_earlier
from drengine.evidence.bundle.verify_bundle import is_bundle
from drengine.evidence.bundle.verify_folder import UNFORESEEN, FolderCheck
from drengine.files import UNFINISHED, read_bounded
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId

_UNSEALED: Final = "unsealed"
_DRAFTS: Final = f"{UNFINISHED}evidence"


def add_evidence(
    home: Home, store: JournalStore, runs: Sequence[RunId], folder: Path
) -> list[RunEvidence]:
    """Put each run's sealed bundles, or else its unsealed evidence, into an incident's folder.

    People keep their own files there, too. So a sealed bundle is never replaced or deleted, and
    unsealed evidence is deleted only as far as it is unchanged. The caller holds the lock.
    """
    drafts = folder / _DRAFTS
    shutil.rmtree(drafts, ignore_errors=True)  # left by a process that was killed
    for unsealed_folder in list((folder / _UNSEALED).glob("r-*")):
        _remove_unsealed(unsealed_folder)
    evidence = []
    for run in runs:
        for original in filter(is_intact, _find_bundles(run, home.folder / BUNDLES)):
            _copy_bundle(original, run, folder)
        run_folders = _find_bundles(run, folder)
        if not run_folders:
            actions = actions_document(home, store, run)
            draft = write_evidence(store, run, drafts / run, actions=actions)
            run_folders = [_move_to_free_name(draft, folder / _UNSEALED / run)]
        evidence += [_describe_evidence(run, run_folder, folder) for run_folder in run_folders]
    shutil.rmtree(drafts, ignore_errors=True)
    return evidence


def is_intact(bundle: Path) -> bool:
    """Return whether a bundle's files are those that were sealed. The signature isn't checked."""
    try:
        read_earlier(bundle, None)
    except (OSError, *UNFORESEEN):
        return False
    return True


def _find_bundles(run: RunId, folder: Path) -> list[Path]:
    """Return the bundles of a run below a folder, whatever people have named them."""
    candidates = {file.parent for name in (MANIFEST, SUMS) for file in folder.rglob(name)} - {
        folder
    }
    return [
        candidate
        for candidate in sorted(candidates)
        if is_safe_name(candidate.relative_to(folder).as_posix())
        if is_bundle(candidate) and _is_bundle_of_run(run, candidate)
    ]


def _is_bundle_of_run(run: RunId, bundle: Path) -> bool:
    try:
        return bool(json.loads(read_bounded(bundle / MANIFEST, MAX_DOCUMENT_BYTES))["run"] == run)
    except (OSError, *UNFORESEEN):  # a damaged bundle must not pass for a run without one
        return run in bundle.name


def _copy_bundle(original: Path, run: RunId, folder: Path) -> None:
    """Copy a bundle into the folder, or add its later time stamps and reviews to an intact copy."""
    source = _list_files(original)
    for copy in map(_list_files, _find_bundles(run, folder)):
        if copy.digest(MANIFEST) == source.digest(MANIFEST):
            _complete_copy(copy, source, folder / _DRAFTS)
            if is_intact(copy.folder):
                return
    files = {name: file.read_bytes() for name, file in source.files.items()}
    _move_to_free_name(write_files(folder / _DRAFTS / run, files), folder / run)


def _complete_copy(copy: FolderCheck, source: FolderCheck, drafts: Path) -> None:
    """Add the files that a bundle's copy lacks, and bring its list of time stamps up to date.

    A copy with a file of its own, such as another time stamp, is left unchanged.
    """
    if any(copy.digest(name) != source.digest(name) for name in copy.files.keys() - {STAMPS}):
        return
    lacking = [name for name in source.files if copy.digest(name) != source.digest(name)]
    for name in lacking:
        draft = write_files(drafts / "added", {"file": source.files[name].read_bytes()})
        (copy.folder / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        (draft / "file").replace(copy.folder / name)
        draft.rmdir()


def _remove_unsealed(run_folder: Path) -> None:
    """Delete a run's unsealed evidence: its unchanged files, its checksums and empty folders."""
    if run_folder.is_symlink() or is_bundle(run_folder):
        return
    present = _list_files(run_folder)
    try:
        checksums = read_sums(read_bounded(run_folder / SUMS, MAX_DOCUMENT_BYTES))
    except (OSError, ValueError):
        return
    if FOLDER.facts not in checksums:  # someone else's checksums
        return
    unchanged = [run_folder / name for name in checksums if present.digest(name) == checksums[name]]
    for file in (*unchanged, run_folder / SUMS):  # the checksums last, so that this can be repeated
        file.unlink()
    parents = {parent for name in checksums for parent in Path(name).parents}
    for subfolder in (
        *(run_folder / name for name in sorted(parents, reverse=True)),
        run_folder.parent,
    ):
        with suppress(OSError):
            subfolder.rmdir()


def _list_files(folder: Path) -> FolderCheck:
    check = FolderCheck(folder)
    check.list_files()
    return check


def _move_to_free_name(draft: Path, preferred: Path) -> Path:
    """Rename `draft` to `preferred`, with a number added if that exists; return the new path."""
    preferred.parent.mkdir(mode=0o700, exist_ok=True)
    free_path = next(path for path in _numbered_names(preferred) if not path.exists())
    return draft.rename(free_path)


def _numbered_names(preferred: Path) -> Iterator[Path]:
    yield preferred
    yield from (preferred.with_name(f"{preferred.name}-{number}") for number in count(2))


def _describe_evidence(run: RunId, run_folder: Path, folder: Path) -> RunEvidence:
    name = run_folder.relative_to(folder).as_posix()
    return RunEvidence(run, name, is_bundle(run_folder), _list_files(run_folder).digest(SUMS))
