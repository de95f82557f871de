"""Read files of bounded size, and write files that are whole or absent.

Rules:
- An input is a regular file; a device is refused, and a pipe is only read where it may be one.
- A new file never replaces anything. Content is on the disk before it gets its name.
- Only `read_bounded`, `whole_file`, `write_whole` and `sync_folder` let `OSError` through.

Not here: key files of custodians, which only short-lived processes open.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from drengine.errors import InputFileError
from drengine.system import FOLDER_MODE, IS_WINDOWS, O_BINARY, O_NONBLOCK, create_file
from drengine.text import decode_text, plain_blanks, unquoted

UNFINISHED: Final = ".writing-"
"""How the name of an unfinished file begins; one is left where its writer died."""

_MEBIBYTE: Final = 1 << 20
# What file managers, office programs, editors and sync tools write beside the files of others.
# `templates/verify.py` stands alone and has both patterns again.
LITTER: Final = re.compile(
    r"\.DS_Store|\._.+|\.localized|Icon\r|(eh)?Thumbs\.db|desktop\.ini|\.directory"
    r"|~\$.+|\.~lock\..+#|.+~|\..+\.sw[a-p]|\.?#.+|\.dropbox(\.attr)?|\.sync_.+\.db(-\w+)?"
    r"|[.~]syncthing[.~].+|\.(owncloud|nextcloud)sync\.log"
    r"|\.VolumeIcon\.icns|\.apdisk|\.com\.apple\.timemachine\.(donotpresent|supported)",
    re.IGNORECASE,
)
LITTER_FOLDERS: Final = re.compile(
    r"\.Spotlight-V100|\.Trashes|\.fseventsd|\.TemporaryItems|\.stfolder|\.dropbox\.cache|@eaDir"
    r"|System Volume Information|\$RECYCLE\.BIN|\.DocumentRevisions-V100|\.AppleDouble",
    re.IGNORECASE,
)


def read_file(
    path: Path,
    what: str,
    *,
    max_bytes: int = _MEBIBYTE,
    allow_pipe: bool = False,
    if_missing: str = "",
) -> bytes:
    """Read a file that a person named.

    Parameters:
        what: names it in messages, such as "the plan".
        allow_pipe: also read a pipe to its end, as in `--inputs <(command)`.
        if_missing: what to do where there is no such file.

    Raises:
        InputFileError: it is not there, not readable, not a regular file, or too large.
    """
    # Without O_NONBLOCK, opening a pipe that no one writes to would wait for ever.
    flags = os.O_RDONLY | O_BINARY | (0 if allow_pipe else O_NONBLOCK)
    try:
        descriptor = os.open(path, flags)
        try:
            found = os.fstat(descriptor)
            mode, fits = found.st_mode, found.st_size <= max_bytes
            readable = stat.S_ISREG(mode) or (allow_pipe and stat.S_ISFIFO(mode))
            content = read_up_to(descriptor, max_bytes + 1) if readable and fits else b""
        finally:
            os.close(descriptor)
    except (OSError, ValueError) as error:  # a path with a NUL is a ValueError
        reason = error.strerror if isinstance(error, OSError) else error
        is_missing = isinstance(error, FileNotFoundError)
        hint = (is_missing and if_missing) or "Check the path and its permissions."
        raise InputFileError(f"reading {what} {path}: {reason}", hint=hint) from None
    if not readable:
        raise InputFileError(f"reading {what} {path}: it is not a regular file")
    if not fits or len(content) > max_bytes:
        raise InputFileError(
            f"reading {what} {path}: it has more than {max_bytes} bytes",
            hint="Check that it is the right file.",
        )
    return content


def read_text(path: Path, what: str, *, max_bytes: int = _MEBIBYTE, if_missing: str = "") -> str:
    """Read JSON that a person named, in whatever encoding its first bytes mark.

    Raises:
        InputFileError: as `read_file`, or it is in another encoding.
    """
    data = read_file(path, what, max_bytes=max_bytes, if_missing=if_missing)
    try:
        return plain_blanks(decode_text(data))
    except ValueError as error:
        raise InputFileError(
            f"reading {what} {path}: {error}", hint="Save the file as UTF-8."
        ) from None


def read_bounded(path: Path, max_bytes: int) -> bytes:
    """Read a file or pipe for a caller that explains `OSError`; too large a file raises one."""
    with path.open("rb") as stream:
        fits = os.fstat(stream.fileno()).st_size <= max_bytes
        if fits and len(content := read_up_to(stream.fileno(), max_bytes + 1)) <= max_bytes:
            return content
    raise OSError(errno.EFBIG, f"{path.name} has more than {max_bytes:,} bytes")


def is_litter(path: Path) -> bool:
    """Tell whether a program left a file or folder in a folder that people open or share."""
    mode = path.lstat().st_mode
    if stat.S_ISDIR(mode):
        return LITTER_FOLDERS.fullmatch(path.name) is not None
    return stat.S_ISREG(mode) and LITTER.fullmatch(path.name) is not None


def read_up_to(descriptor: int, most: int) -> bytes:
    """Read an open file to its end, but never more than `most` bytes."""
    pieces, left = [], most
    while left and (piece := os.read(descriptor, min(left, _MEBIBYTE))):
        pieces.append(piece)
        left -= len(piece)
    return b"".join(pieces)


def typed_path(text: str) -> Path:
    """Return a path that no shell has expanded."""
    return Path(os.path.expanduser(unquoted(text)))  # noqa: PTH111 - never raises


def require_file(path: Path, what: str) -> Path:
    """Return a path that will be read later, so that a typo in it is noticed now.

    Raises:
        InputFileError: there is nothing at this path.
    """
    try:
        path.stat()
    except (OSError, ValueError) as error:  # a path with a NUL is a ValueError
        reason = error.strerror if isinstance(error, OSError) else error
        hint = "Check the path and its permissions."
        raise InputFileError(f"reading {what} {path}: {reason}", hint=hint) from None
    return path


def require_new(path: Path, what: str, *, option: str = "--out") -> None:
    """Refuse an output path that is taken, or whose folder does not exist.

    Parameters:
        option: what the path was given with, for the advice.

    Raises:
        InputFileError: says which of the two.
    """
    if os.path.lexists(path):
        raise InputFileError(
            f"writing {what}: {path} exists already and is not written over",
            hint=f"Choose another {option}, or move that file away.",
        )
    if not path.parent.is_dir():
        raise InputFileError(
            f"writing {what}: the folder {path.parent} does not exist",
            hint=f"Make the folder first, or choose another {option}.",
        )


def write_new(
    path: Path, content: bytes, what: str, *, mode: int = 0o600, make_folder: bool = False
) -> None:
    """Write a file that must not exist yet: durable and whole, or not at all.

    Raises:
        InputFileError: the name is taken, or the disk refuses.
    """
    try:
        if make_folder:
            path.parent.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
        with _draft(path.parent, mode) as draft:
            with draft.open("wb") as stream:
                stream.write(content)
                _settle(stream, mode=mode)
            _give_name(draft, path)
        try:
            sync_folder(path.parent)
        except OSError:
            path.unlink(missing_ok=True)  # made a moment ago: what is refused is not there
            raise
    except FileExistsError:
        require_new(path, what)
        raise
    except OSError as error:
        raise InputFileError(
            f"writing {what} {path}: {error.strerror}",
            hint="Make room there or choose another path; nothing was kept.",
        ) from None


def replace_file(path: Path, content: bytes, what: str = "", *, mode: int = 0o600) -> bool:
    """Write a file in place of what has the name: whole, or not at all.

    Return whether it is on the disk for certain: where the folder cannot be synced, the new file
    has its name, and after a power failure the old one may have it again.

    Raises:
        InputFileError: the disk refuses; what was there is untouched.
    """
    try:
        with _draft(path.parent, mode) as draft:
            with draft.open("wb") as stream:
                stream.write(content)
                _settle(stream, mode=mode)
            draft.replace(path)
    except OSError as error:
        named = f"{what} to {path}" if what else str(path)
        raise InputFileError(
            f"writing {named}: {error.strerror}",
            hint="Make room there, or choose another path.",
        ) from None
    try:
        sync_folder(path.parent)
    except OSError:
        return False
    return True


@contextmanager
def whole_file(path: Path, *, durable: bool = True) -> Iterator[BinaryIO]:
    """Give a stream whose content gets the name `path`, mode 0600, only if the block ends well.

    Parameters:
        durable: whether content and name must survive a power cut when the block has ended.
    """
    with _draft(path.parent) as draft:
        with draft.open("wb") as stream:
            yield stream
            if durable:
                _settle(stream)
        draft.replace(path)
    if durable:
        sync_folder(path.parent)


def write_whole(path: Path, data: bytes, *, durable: bool = True) -> None:
    """Write `data` to `path` so that a reader sees all of it or nothing."""
    with whole_file(path, durable=durable) as stream:
        stream.write(data)


def sync_folder(folder: Path) -> None:
    """Make the names in `folder` durable."""
    if IS_WINDOWS:
        return  # it can't open a folder; no run depends on a name there
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        # Some network shares can't sync a folder. The files in it have been synced.
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise
    finally:
        os.close(descriptor)


@contextmanager
def _draft(folder: Path, mode: int = 0o600) -> Iterator[Path]:
    """Make an empty private file, and remove it unless the block gave it another name."""
    draft = folder / f"{UNFINISHED}{os.urandom(8).hex()}"
    os.close(create_file(draft, private=not mode & 0o077))
    try:
        yield draft
    finally:
        with suppress(OSError):
            draft.unlink()


def _settle(stream: BinaryIO, mode: int = 0o600) -> None:
    stream.flush()
    if mode & 0o077 and not IS_WINDOWS:
        with suppress(OSError):  # FAT sticks have no modes
            os.fchmod(stream.fileno(), mode)
    os.fsync(stream.fileno())


def _give_name(draft: Path, path: Path) -> None:
    if IS_WINDOWS:
        draft.rename(path)  # never replaces a file there
        return
    try:
        # A link, unlike a rename, never replaces what has the name already.
        os.link(draft, path)
    except FileExistsError:
        raise
    except OSError:
        # FAT sticks have no links: reserve the name, then replace the reservation.
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        try:
            draft.replace(path)
        except OSError:
            path.unlink(missing_ok=True)
            raise
