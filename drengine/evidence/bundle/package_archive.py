"""Write a package as a zip archive, and unpack one that may be hostile. Files are streamed.

`templates/verify.py` repeats the rules for unpacking.
"""

import io
import re
import shutil
import stat
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile, ZipInfo, is_zipfile

from drengine.common.errors import InputFileError
from drengine.common.files import whole_file
from drengine.common.system import CARRIED_MODE
from drengine.evidence.bundle.layout import MANIFEST, is_safe_name

SIGNATURES: Final = "signatures"
"""Has the statement, its signature and the sign-offs, under the names that a bundle uses."""
STATEMENT: Final = f"{SIGNATURES}/{MANIFEST}"
MAX_ENTRIES: Final = 50_000
MAX_UNPACKED_BYTES: Final = 2 << 30
MAX_LIST_BYTES: Final = 16 << 20
_MAX_DEPTH: Final = 10
# Explorer adds NAME:Zone.Identifier to files that it copies into WSL; Windows stores the colon as
# U+F03A.
_IGNORED: Final = re.compile(
    r"(?<![^/])(?:__MACOSX/|\.DS_Store\Z|Thumbs\.db\Z)|(?<=[^/])[:\uf03a]Zone\.Identifier\Z"
)
_LEAVES_FOLDER: Final = re.compile(r"^/|^\w:|(^|/)\.\.(/|$)|\x00")
_SPECIAL_ON_WINDOWS: Final = re.compile(r"(?i)(^|/)(con|prn|aux|nul|com\d|lpt\d)([./]|$)|\.(/|$)")
_ARCHIVE_ERRORS: Final = (OSError, BadZipFile, EOFError, RuntimeError, OverflowError, zlib.error)


class OpenPackage(NamedTuple):
    """The files of a package by name, and the kinds of ignored ones. Nothing is verified yet."""

    folder: Path
    files: dict[str, Path]
    ignored: list[str]


def is_package(path: Path) -> bool:
    """Whether a path is meant as a package: an archive, or the folder that it was unpacked to."""
    if path.is_file():
        return path.suffix.lower() == ".zip" or is_zipfile(path)
    return (path / STATEMENT).exists()


def write_archive(out: Path, files: Mapping[str, Path]) -> None:
    """Write the files in the order given, and replace `out` only if the archive is complete."""
    try:
        with whole_file(out, mode=CARRIED_MODE) as stream:
            with ZipFile(stream, "w", ZIP_DEFLATED, strict_timestamps=False) as archive:
                for name, file in files.items():
                    archive.write(file, name)
            _choose_entries(archive.infolist())  # refuses what no verifier would read
    except (OSError, ValueError) as error:
        raise InputFileError(f"writing {out}: {error}; nothing was written") from None


@contextmanager
def open_package(path: Path) -> Iterator[OpenPackage]:
    """Yield a package's files. An archive is unpacked to a temporary folder.

    Raises:
        ValueError: the archive is damaged or exceeds a limit, or an entry is unsafe.
    """
    with TemporaryDirectory(prefix="drengine-package-") as temporary:
        folder = path if path.is_dir() else Path(temporary)
        entry_names = [] if path.is_dir() else _unpack(path, folder)
        paths = {file.relative_to(folder).as_posix(): file for file in sorted(folder.rglob("*"))}
        files = {}
        for name, file in paths.items():
            _require_plain(name, file.lstat().st_mode)
            if file.is_file() and not _IGNORED.search(name):
                files[name] = file
        matches = map(_IGNORED.search, [*entry_names, *paths])
        yield OpenPackage(folder, files, sorted({match[0] for match in matches if match}))


class _BoundedReader(io.FileIO):
    """Limits the list of entries, which `ZipFile` reads in one call and keeps in memory."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size and size > MAX_LIST_BYTES:
            raise ValueError(f"its list of entries has more than {MAX_LIST_BYTES:,} bytes")
        data = super().read(size)
        if data.count(b"PK\x01\x02") > MAX_ENTRIES:  # each entry begins with this
            raise ValueError(f"has more than {MAX_ENTRIES:,} entries")
        return data


def _unpack(path: Path, folder: Path) -> list[str]:
    """Check all entries, then unpack those that aren't ignored. Return the names of all."""
    try:
        with _BoundedReader(path) as stream, ZipFile(stream) as archive:
            for name, entry in _choose_entries(archive.infolist()).items():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                # `ZipFile` returns no more of an entry than its declared size.
                with archive.open(entry) as source, (folder / name).open("xb") as target:
                    shutil.copyfileobj(source, target)
            return [_read_name(entry) for entry in archive.infolist()]
    except _ARCHIVE_ERRORS as error:
        raise ValueError(f"can't be unpacked: {error}") from None


def _choose_entries(entries: Sequence[ZipInfo]) -> dict[str, ZipInfo]:
    """Return the files to unpack, without the top folder that a file manager may have added."""
    if len(entries) > MAX_ENTRIES or sum(entry.file_size for entry in entries) > MAX_UNPACKED_BYTES:
        raise ValueError(f"has more than {MAX_ENTRIES:,} entries or {MAX_UNPACKED_BYTES:,} bytes")
    by_name = {_read_name(entry): entry for entry in entries}
    if len({name.lower() for name in by_name}) < len(entries):
        raise ValueError("has two entries with the same name")
    names = [name for name in by_name if not (name.endswith("/") or _IGNORED.search(name))]
    statements = [name for name in names if f"/{name}".endswith(f"/{STATEMENT}")]
    if not statements:
        raise ValueError(f"lacks {STATEMENT}. If it is a zipped folder of evidence, unpack it")
    top = statements[0].removesuffix(STATEMENT)
    for name in names:
        inner = name.removeprefix(top)
        is_portable = is_safe_name(inner) and not _SPECIAL_ON_WINDOWS.search(inner)
        if not (name.startswith(top) and is_portable and inner.count("/") < _MAX_DEPTH):
            raise ValueError(f"{name[:80]!r} is not a file of a package")
    return {name.removeprefix(top): by_name[name] for name in names}


def _read_name(entry: ZipInfo) -> str:
    """Return an entry's name; raise `ValueError` if any program could be harmed by the entry."""
    name = entry.orig_filename.replace("\\", "/").removeprefix("./")  # from PowerShell, and tar
    _require_plain(name, entry.external_attr >> 16)
    # Some programs prefer the name in the extra field 0x7075, and would show another record.
    raw_name = entry.orig_filename.encode("utf-8" if entry.flag_bits & 0x800 else "cp437")
    has_second_name = b"\x01" + zlib.crc32(raw_name).to_bytes(4, "little") in entry.extra
    if has_second_name or _LEAVES_FOLDER.search(name):
        raise ValueError(f"{name[:80]!r} is an absolute, parent or ambiguous path")
    if entry.compress_type not in (ZIP_STORED, ZIP_DEFLATED):  # others need unlimited memory
        raise ValueError(f"{name[:80]!r} is compressed with another method than Deflate")
    return name or "./"


def _require_plain(name: str, mode: int) -> None:
    if stat.S_IFMT(mode) not in (0, stat.S_IFREG, stat.S_IFDIR):
        raise ValueError(f"{name[:80]!r} is a link or a special file")
