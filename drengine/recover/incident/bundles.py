"""Find this machine's sealed bundles, and exchange them with the kit.

A bundle is exchanged only if it verifies with the kit's people, so that a bad one can't get into
another operator's package.
"""

import json
import shutil
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import DrError
from drengine.common.files import read_bounded, replace_file
from drengine.common.ids import RunId, root_of
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.notes import SEALED
from drengine.engine.trust.signatures import Signer
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.layout import (
    BUNDLE,
    HSM_SIGNATURE,
    MANIFEST,
    MAX_DOCUMENT_BYTES,
    MAX_FILE_BYTES,
    STAMPS,
    is_review,
    is_safe_name,
    is_stamp,
)
from drengine.evidence.facts.types import MEASURE
from drengine.host.home import BUNDLES, Home, bundle_folder
from drengine.kit.journals import is_secret
from drengine.kit.kit import Kit
from drengine.kit.seals import (
    PublishedSeal,
    pack,
    put_bundle_file,
    put_seal,
    read_bundle_file,
    read_seals,
    unpack,
)
from drengine.kit.unpack import trust_folder
lazy from drengine.evidence.bundle.folder import write_files
lazy from drengine.evidence.bundle.verify_bundle import verify_bundle
lazy from drengine.evidence.bundle.verify_folder import MALFORMED_INPUT_ERRORS, FolderCheck

_PLACES: Final = (f"{BUNDLES}/*", "incidents/*/*", "records/*/*")
"""Reports have copies of the bundles, and people add their reviews to those, too."""

_WITH_FILES_OF_PEOPLE: Final = ("artifacts/", "inputs/", "reviews/")


@dataclass(frozen=True, slots=True)
class LocalBundle:
    """A folder with a bundle's manifest. Its files aren't checked.

    Attributes:
        manifest: the digest of its manifest, which identifies the bundle.
        heads: the digest of each journal's last record.
    """

    folder: Path
    run: RunId
    manifest: str
    heads: frozenset[str]

    def read_additions(self) -> dict[str, bytes]:
        """Return the time stamps, reviews and other files that were added after sealing."""
        files = (*self.folder.glob("*"), *self.folder.glob("reviews/*"))
        names = {file.relative_to(self.folder).as_posix(): file for file in files}
        return {
            name: read_bounded(file, MAX_DOCUMENT_BYTES)
            for name, file in names.items()
            if _is_addition(name)
        }

    def is_current(self, heads: set[str]) -> bool:
        """Return whether the bundle has these last records, and measures times by today's rules."""
        if self.heads != heads:
            return False
        facts = json.loads(read_bounded(self.folder / BUNDLE.facts, MAX_FILE_BYTES))
        return bool(facts.get("measure") == MEASURE)


def list_files(folder: Path) -> FolderCheck:
    """Return the plain files of a folder, without those that file managers leave."""
    check = FolderCheck(folder)
    check.list_files()
    return check


def find_free_name(preferred: Path) -> Path:
    """Return `preferred`, with a number added if that exists."""
    numbered = (preferred.with_name(f"{preferred.name}-{number}") for number in count(2))
    return next(path for path in chain([preferred], numbered) if not path.exists())


def read_heads(store: JournalStore, run: RunId) -> set[str]:
    """Return the digests of the last records of a run and its children."""
    return {row.head.sha256 for row in store.runs(run) if root_of(row.run) == run}


def _is_addition(name: str) -> bool:
    return name in (STAMPS, HSM_SIGNATURE) or is_stamp(name) or is_review(name)


def read_bundle(folder: Path) -> LocalBundle | None:
    """Return the bundle in a folder; None if it has no readable manifest."""
    with suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
        data = read_bounded(folder / MANIFEST, MAX_DOCUMENT_BYTES)
        manifest = json.loads(data)
        heads = frozenset(journal["sha256"] for journal in manifest["journals"])
        return LocalBundle(folder, RunId(str(manifest["run"])), sha256_hex(data), heads)
    return None


def list_bundles(home: Home, places: Sequence[str] = _PLACES) -> list[LocalBundle]:
    """Return the bundles in the state directory, the originals first."""
    folders = (folder for place in places for folder in sorted(home.folder.glob(place)))
    finished = (folder for folder in folders if not folder.name.startswith("."))
    return list(filter(None, map(read_bundle, finished)))


def find_problem(kit: Kit, folder: Path) -> str:
    """Return why a bundle doesn't verify with the kit's people; empty if it does."""
    report = verify_bundle(folder, read_trust(trust_folder(kit)), takes_unsigned=True)
    return str(report.problems[0]) if report.problems else ""


def is_published(bundle: LocalBundle, published: Sequence[PublishedSeal]) -> bool:
    """Return whether the kit has a bundle with all its additions."""
    same = [seal for seal in published if seal.manifest == bundle.manifest]
    known = {addition for seal in same for addition in seal.additions.items()}
    return bool(same) and _digests_of(bundle.read_additions()).items() <= known


def _digests_of(files: Mapping[str, bytes]) -> dict[str, str]:
    return {name: sha256_hex(data) for name, data in files.items()}


def find_secret(bundle: LocalBundle) -> str:
    """Return the name of a file that looks like a key or a security domain; empty if none does.

    The journals are in the kit anyway, and drengine makes the other files from them.
    """
    for name, file in list_files(bundle.folder).files.items():
        if name.startswith(_WITH_FILES_OF_PEOPLE) and is_secret(file.read_bytes()):
            return name
    return ""


def queue_bundle(kit: Kit, bundle: LocalBundle, signer: Signer) -> PublishedSeal:
    """Sign a verified bundle without a secret into the kit, at the next `Kit.flush`."""
    files = list_files(bundle.folder).files
    sealed = {name: file.read_bytes() for name, file in files.items() if not _is_addition(name)}
    archive = put_bundle_file(kit, pack(sealed))
    additions = {name: put_bundle_file(kit, data) for name, data in bundle.read_additions().items()}
    seal = PublishedSeal(bundle.run, bundle.manifest, archive, additions)
    put_seal(kit, seal, signer)
    return seal


def fetch_bundles(kit: Kit, runs: Collection[RunId]) -> None:
    """Put the kit's bundles of these runs into the state directory, with their additions.

    A bundle that can't be read or verified is only a warning.
    """
    originals = {bundle.manifest: bundle for bundle in list_bundles(kit.home, _PLACES[:1])}
    for run in runs:
        for seal in read_seals(kit, run):
            try:
                if bundle := _fetch(kit, run, seal, originals.get(seal.manifest)):
                    originals[seal.manifest] = bundle
            except (DrError, OSError, *MALFORMED_INPUT_ERRORS) as error:
                if kit.problem is None:  # an outage has had its warning
                    kit.reporter.warning(
                        f"⚠ A bundle of {run} in the kit isn't used: {error}."
                        " 'drengine explain kit' says how to repair a kit."
                    )


def _fetch(
    kit: Kit, run: RunId, seal: PublishedSeal, own: LocalBundle | None
) -> LocalBundle | None:
    """Store a published bundle, or add to `own` what it lacks; return the stored bundle.

    Raises:
        KitRefused, ValueError: the published bundle is damaged, or doesn't verify.
    """
    lacking = dict(_list_lacking(seal, _digests_of(own.read_additions()) if own else {}))
    if own and not lacking:
        return own
    files = unpack(read_bundle_file(kit, seal.archive))
    files |= {name: read_bundle_file(kit, sha256) for name, sha256 in seal.additions.items()}
    if not all(map(is_safe_name, files)) or not all(map(_is_addition, seal.additions)):
        raise ValueError("it has a file with an invalid name")
    with TemporaryDirectory(dir=kit.local.folder) as drafts:
        draft = write_files(Path(drafts, "bundle"), files)
        bundle = read_bundle(draft)
        if bundle is None or (bundle.run, bundle.manifest) != (run, seal.manifest):
            raise ValueError("it isn't the bundle that its record names")
        if problem := find_problem(kit, draft):
            raise ValueError(problem)
        if own is None:
            folder = find_free_name(bundle_folder(kit.home.folder, run))
            folder.parent.mkdir(mode=0o700, exist_ok=True)
            shutil.move(draft, folder)
            _note_sealed(kit.home, bundle)
            return read_bundle(folder)
    for name in lacking:
        (own.folder / name).parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(own.folder / name, files[name])
    return own


def _list_lacking(seal: PublishedSeal, own: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the name and digest of each published addition that fits a copy with `own` ones.

    Time stamps are numbered, and listed in one file. So they fit only if the copy has no other.
    """
    own_stamps = {name: sha256 for name, sha256 in own.items() if is_stamp(name)}
    stamps = {name: sha256 for name, sha256 in seal.additions.items() if is_stamp(name)}
    has_more_stamps = own_stamps.items() < stamps.items()
    for name, sha256 in seal.additions.items():
        if has_more_stamps if name == STAMPS or name in stamps else name not in own:
            yield name, sha256


def _note_sealed(home: Home, bundle: LocalBundle) -> None:
    """Mark a local run that another operator has sealed, so that its journal gets no more notes."""
    if home.has_runs():
        with suppress(DrError), home.open() as store:
            is_unmarked = store.exists(bundle.run) and SEALED not in store.documents(bundle.run)
            if is_unmarked and bundle.heads == read_heads(store, bundle.run):
                store.put_document(bundle.run, SEALED, {"by": "another operator"})
