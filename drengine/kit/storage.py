"""Address and store a kit's files, in a folder or a blob container. Files are only ever added."""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from drengine.common.addresses import web_address
from drengine.common.canonical_json import canonical
from drengine.common.errors import InputError, InputFileError, KitUnavailable
from drengine.common.files import LITTER, UNFINISHED, read_file, write_new
from drengine.common.system import IS_WINDOWS, stays_below
from drengine.common.text import format_count, one_line, strip_quotes, utf8_bytes
from drengine.engine.trust.dsse import MAX_ENVELOPE_BYTES, parse_json
from drengine.estate.backup_folders import primary_url
from drengine.runbook.input_types import looks_secret

REHYDRATE: Final = (
    "Rehydrate the kit's archived blobs to the Hot tier, which takes up to 15 hours, and exclude"
    " the kit from the lifecycle rule that archives them."
)

_CONTAINER: Final = re.compile(r"https://[a-z0-9-]+\.blob\.[a-z0-9.-]+/[a-z0-9-]{3,63}")
_BLOB_WITHOUT_SCHEME: Final = re.compile(
    r"(?:https?[:;]?[/\\]*|//)?(?P<address>[a-z0-9-]+\.blob\.[a-z0-9-]+\.[a-z0-9.-]+(?:/[\w-]+)?)",
    re.IGNORECASE,
)
_OTHER_SERVICE: Final = re.compile(
    r"(?:https?[:;]?[/\\]*|//)?(?P<account>[a-z0-9-]+)\.(?P<service>dfs|file)"
    r"\.(?P<rest>core\.[a-z0-9.-]+(?:/[\w-]+)?)",
    re.IGNORECASE,
)
_MOUNT: Final = "Mount the share, and give its mount point, such as --kit /mnt/dr/kit."
# A shell removes unquoted backslashes, so K:\kit may arrive as K:kit.
_WINDOWS_PATH: Final = re.compile(r"\\|^[A-Za-z]:|/[A-Za-z]:(?:/|$)")


class Storage(Protocol):
    """A store of named files.

    Any thread may call a method. Each method raises `KitUnavailable` in an outage.
    """

    def names(self, folder: str) -> Iterator[str]:
        """Yield the names of all files below a folder, in ascending order."""

    def read(self, name: str, max_bytes: int = MAX_ENVELOPE_BYTES) -> bytes | None:
        """Return a file's content; None if it is missing, unreadable or too large."""

    def create(self, name: str, data: bytes) -> bool:
        """Create a file unless it exists; return whether it now has this content."""

    def archived_names(self) -> frozenset[str]:
        """Return the files that were left out so far because they are in the archive tier."""

    def close(self) -> None:
        """Release the connections, if any."""


def is_same_content(name: str, first: bytes, second: bytes) -> bool:
    """Return whether two forms of a kit's file have the same content.

    Mail programs, editors and git change a JSON message's line ends, encoding and indentation,
    which no signature covers. Other files are named by their digest, so every byte of those counts.
    """
    if first == second:
        return True
    if not name.endswith(".json"):
        return False
    try:
        return canonical(parse_json(utf8_bytes(first))) == canonical(parse_json(utf8_bytes(second)))
    except ValueError, RecursionError:
        return False


def has_content(storage: Storage, name: str, data: bytes) -> bool:
    """Return whether a stored file has the same content as `data`, by `is_same_content`."""
    stored = storage.read(name, max(len(data), MAX_ENVELOPE_BYTES))
    return stored is not None and is_same_content(name, stored, data)


def describe_archived(names: Collection[str]) -> str:
    """Return a message that counts the archived files. Unlisted folders may have more."""
    verb = "is" if len(names) == 1 else "are"
    return (
        f"at least {format_count(len(names), 'file')} of the kit {verb} archived, and can't be read"
    )


def primary_address(address: str) -> str:
    """Return the address by which a kit is remembered: never that of its read-only replica."""
    return primary_url(address) if is_container(address) else address


def is_container(address: str) -> bool:
    """Return whether a kit's address is that of a blob container."""
    return "://" in address


def kit_address(typed: str) -> str:
    """Resolve a typed address with `resolve_address`, and refuse a likely mistake.

    Raises:
        InputError: the address is malformed, or would be a local folder only by mistake. A kit that
            is already in such a folder can still be named.
    """
    address = resolve_address(typed)
    mistake = find_address_mistake(typed)
    if mistake and not os.path.isdir(Path(address, "versions")):  # noqa: PTH112 - never raises
        raise mistake
    return address


def find_address_mistake(typed: str) -> InputError | None:
    """Return an error if an address reads as a local folder, but probably means something else."""
    text = strip_quotes(typed)
    if is_container(text):
        return None
    if blob := _BLOB_WITHOUT_SCHEME.match(text):
        hint = f"Write https://{blob['address']}"
        return InputError("the address of a blob container must start with https://", hint=hint)
    other_service = _OTHER_SERVICE.match(text)
    if other_service and other_service["service"].lower() == "dfs":
        hint = f"Write https://{other_service['account']}.blob.{other_service['rest']}"
        return InputError("a kit's container needs its blob address, with https://", hint=hint)
    if IS_WINDOWS and text.startswith("//"):
        return None  # Windows opens a share by its network name
    is_network_name = other_service is not None or (
        text.startswith("//") and not os.path.isdir(Path(text).parent)  # noqa: PTH112 - never raises
    )
    if is_network_name:
        return InputError(f"{one_line(text)} is the network name of a share", hint=_MOUNT)
    if not IS_WINDOWS and _WINDOWS_PATH.search(text):
        message = f"{one_line(text)} is a Windows path, which this system can't open"
        return InputError(message, hint=_MOUNT)
    return None


def resolve_address(typed: str, base: Path = Path()) -> str:
    """Return a container's URL, or the absolute path of a folder that is relative to `base`.

    Raises:
        InputError: it is a URL, but not that of a container.
    """
    text = strip_quotes(typed)
    if not is_container(text):
        return os.path.abspath(base / os.path.expanduser(text))  # noqa: PTH100, PTH111 - never raise
    with suppress(ValueError):
        if not looks_secret(text):
            url = web_address(text)
            if _CONTAINER.fullmatch(url):
                return url
    raise InputError(
        "the kit's address is neither a folder nor the URL of a blob container",
        hint="Write https://ACCOUNT.blob.core.windows.net/CONTAINER, without a path or a SAS.",
    )


class Folder:
    """A `Storage` in an existing folder. A missing one may be an unmounted share."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def names(self, folder: str) -> Iterator[str]:
        """Yield the names of all files below a folder, in ascending order."""

        def refuse(error: OSError) -> None:
            if not isinstance(error, (FileNotFoundError, NotADirectoryError)):
                raise self._unavailable_error(error.strerror)

        self._root_mode()  # raises if the root is missing
        if not stays_below(folder):
            return iter(())
        names = []
        for parent, _, files in os.walk(self.root / folder, onerror=refuse):
            prefix = f"{Path(parent).relative_to(self.root).as_posix()}/".removeprefix("./")
            for file in files:
                if file.startswith(UNFINISHED) or LITTER.fullmatch(file):
                    continue
                names.append(f"{prefix}{file}")
        return iter(sorted(names))

    def read(self, name: str, max_bytes: int = MAX_ENVELOPE_BYTES) -> bytes | None:
        """Return a file's content; None if it is missing, unreadable or too large."""
        with suppress(InputFileError):
            if stays_below(name):  # a container's listing can have any name
                return read_file(self.root / name, "a file of the kit", max_bytes=max_bytes)
        return None

    def create(self, name: str, data: bytes) -> bool:
        """Create a file unless it exists; return whether it now has this content.

        Raises:
            KitUnavailable: the file can't be written, or its name leads outside the folder or
                through a symbolic link.
        """
        if not stays_below(name):
            raise self._unavailable_error(f"{name!r} can't be the name of a file in it")
        # Several users write to a share, so the root's permissions count, not each user's umask.
        mode = self._root_mode()
        path = self.root / name
        try:
            for parent in reversed(Path(name).parents[:-1]):
                folder = self.root / parent
                if folder.is_symlink():
                    raise self._unavailable_error(f"{parent} is a symbolic link")
                with suppress(FileExistsError):
                    folder.mkdir()
                    with suppress(OSError):  # some shares have no modes
                        folder.chmod(mode)
            if not os.path.lexists(path):
                write_new(path, data, "the file", mode=mode & 0o644)
                return True
        except (OSError, InputFileError) as error:
            if not os.path.lexists(path):
                raise self._unavailable_error(str(error)) from None
        return has_content(self, name, data)

    def archived_names(self) -> frozenset[str]:
        """Return nothing: a folder has no tiers."""
        return frozenset()

    def close(self) -> None:
        """Do nothing: a folder has no connection."""

    def _root_mode(self) -> int:
        """Return the root folder's permission bits; raise `KitUnavailable` if it is missing."""
        try:
            return self.root.stat().st_mode & 0o7777
        except OSError as error:
            raise self._unavailable_error(error.strerror) from None

    def _unavailable_error(self, why: str | None) -> KitUnavailable:
        return KitUnavailable(
            f"the folder {self.root} can't be used: {why}",
            hint="Check that the share is mounted, and that you may read and write there.",
        )
