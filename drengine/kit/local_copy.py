"""Store what this machine has verified of each kit, in `kits/` of the state directory.

The copy has the kit's own layout. With it, a machine can refuse an older kit, and can work while
the kit is down.
"""

import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from drengine.azure.blocking_calls import DaemonThreads
from drengine.common.canonical_json import digest, sha256_hex
from drengine.common.errors import InputFileError
from drengine.common.files import replace_file
from drengine.common.gather import AT_ONCE
from drengine.common.system import FOLDER_MODE
from drengine.estate.backup_folders import secondary_url
from drengine.host.home import Home, kit_copy_folder
from drengine.kit.format.chain import Chain, Skip, find_by_words, read_versions
from drengine.kit.format.signed import file_bytes
from drengine.kit.format.version import Version
from drengine.kit.local_versions import ID_FILE, read_local_chain
from drengine.kit.storage import Folder, Storage, is_container

VERSIONS: Final = "versions"


def version_name(version: Version) -> str:
    """Return a version's file name in the kit.

    The name has only the number, so if two owners write the same number, only one succeeds.
    """
    return f"{VERSIONS}/{version.number:06}.json"


def signed_copy_name(version: Version) -> str:
    """Return the file name for a second, fully signed copy of a version.

    It is needed if the version's own file lacks a signature, because no file of a kit is
    overwritten. It sorts after that file, because an earlier release keeps the last copy that it
    reads.
    """
    short_digest = sha256_hex(file_bytes(version.envelope))[:12]
    return f"{VERSIONS}/{version.number:06}.signed-{short_digest}.json"


def stored_versions(storage: Storage, folder: str, skip: Skip) -> dict[str, Version]:
    """Return the unverified versions in a folder of a kit or its copy."""
    return read_versions(_read_in_parallel(storage, list(storage.names(folder))), skip)


def _read_in_parallel(storage: Storage, names: list[str]) -> Iterator[tuple[str, bytes]]:
    for start in range(0, len(names), AT_ONCE):
        batch = names[start : start + AT_ONCE]
        yield from DaemonThreads().map(lambda name: (name, storage.read(name) or b""), batch)


class LocalCopy:
    """This machine's copy of one kit.

    Attributes:
        files: what was verified or written here.
        outbox: what was written here, and has not reached the kit yet.
    """

    def __init__(self, home: Home, kit_id: str) -> None:
        self._home = home
        self.folder = kit_copy_folder(home.folder, kit_id)
        self.files = Folder(self.folder / "files")
        self.outbox = Folder(self.folder / "outbox")

    def chain(self) -> Chain:
        """Return the versions that this machine has verified, the newest last; empty if none."""
        return read_local_chain(self.folder)

    def remember(self, chain: Chain, address: str) -> None:
        """Store verified versions and, if `address` isn't empty, record that this kit is there.

        With an empty chain, this only creates the copy's folders.
        """
        with self._report_write_errors():
            for folder in (self._home.folder, self.files.root, self.outbox.root):
                folder.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
        if chain and chain[0].number > 1:
            Folder(self.folder).create(ID_FILE, chain[0].kit_id.encode())
        for version in chain:
            self.keep(version_name(version), file_bytes(version.envelope))
        if chain and address and _kit_id_at(self._home, address) != self.folder.name:
            replace_file(_address_file(self._home, address), self.folder.name.encode())

    def keep(self, name: str, data: bytes) -> None:
        """Store a verified file in this machine's copy, replacing one that has other content."""
        if not self.files.create(name, data):
            replace_file(self.files.root / name, data)

    def unpack(self, prefix: str, files: Mapping[str, bytes]) -> Path:
        """Write files (name -> content) to a subfolder of this copy, and return that folder.

        The folder's name is `prefix` and a digest of the files, so other content gets another
        folder. An existing folder is reused if it is unchanged, and is otherwise deleted and
        written again.

        Raises:
            InputFileError: the folder can't be written.
        """
        short_digest = digest({name: sha256_hex(data) for name, data in files.items()})[:12]
        folder = self.folder / f"{prefix}-{short_digest}"
        with self._report_write_errors():
            if folder.is_dir():
                existing_files = {
                    path.relative_to(folder).as_posix(): path.read_bytes()
                    for path in folder.rglob("*")
                    if path.is_file()
                }
                if existing_files == files:
                    return folder
                shutil.rmtree(folder)  # someone edited it, and only what owners signed counts
            draft = Folder(Path(tempfile.mkdtemp(dir=self.folder)))
            for name, data in files.items():
                draft.create(name, data)
            try:
                draft.root.rename(folder)
            except OSError:
                shutil.rmtree(draft.root)
                if not folder.is_dir():  # otherwise another process was faster
                    raise
        return folder

    @contextmanager
    def _report_write_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise InputFileError(
                f"writing this machine's copy of the kit in {self.folder}: {error.strerror}",
                hint="Free some space there, or correct its permissions.",
            ) from None


def remembered_chain(home: Home, address: str, words: str) -> Chain:
    """Return the remembered versions of the kit with these words, or else at this address.

    Returns an empty chain if this machine knows neither.
    """
    if words:
        for folder in sorted((home.folder / "kits").glob("*/files")):
            chain = LocalCopy(home, folder.parent.name).chain()
            if find_by_words(chain, words):
                return chain
    kit_id = _kit_id_at(home, address)
    return LocalCopy(home, kit_id).chain() if kit_id else ()


def related_chain(home: Home, chain: Chain) -> Chain:
    """Return the remembered versions of the kit that has a chain's id or one of its versions.

    Returns an empty chain if this machine knows no such kit.
    """
    if chain[-1].kit_id:
        remembered = LocalCopy(home, chain[-1].kit_id).chain()
        if remembered:
            return remembered
    digests = {chain[0].previous, *(version.digest for version in chain)}
    for folder in sorted((home.folder / "kits").glob("*/files")):
        remembered = LocalCopy(home, folder.parent.name).chain()
        if any(version.digest in digests for version in remembered):
            return remembered
    return ()


def _address_file(home: Home, address: str) -> Path:
    """Return the path of the file that records which kit was last seen at an address."""
    return home.folder / "kits" / f"address-{sha256_hex(address.encode())[:24]}"


def _kit_id_at(home: Home, address: str) -> str:
    """Return the id of the kit that this machine last saw at an address; empty if unknown."""
    forms = [address]
    if is_container(address):  # an earlier release remembered a secondary address as it was typed
        forms.append(secondary_url(address))
    for form in forms:
        with suppress(OSError):
            return _address_file(home, form).read_text()
    return ""
