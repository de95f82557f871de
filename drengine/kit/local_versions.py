"""Read the versions in this machine's copy of a kit, without opening the kit."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from drengine.common.errors import KitRefused
from drengine.kit.format.chain import Chain, read_versions, verify_chain

ID_FILE: Final = "id"
"""The file that has the kit's id, for a copy that lacks the first version."""


def read_local_chain(copy: Path) -> Chain:
    """Return the verified versions in this machine's copy of a kit, the oldest first.

    The chain ends with the newest version that verifies. It is empty if no version does.

    Parameters:
        copy: the folder of that copy.
    """
    # A damaged file is skipped silently, because the kit has it too.
    versions = read_versions(read_files(copy / "files", "versions/*"), lambda *_: None)
    kit_id = dict(read_files(copy, ID_FILE)).get(ID_FILE, b"").decode(errors="replace")
    for newest in sorted(versions.values(), key=lambda version: -version.number):
        with suppress(KitRefused):  # it was damaged here
            # The version's own fingerprint is trusted, because this machine has accepted it before.
            return verify_chain(
                versions, words=newest.words, kit_id=kit_id, by_earlier_rule=True
            ).chain
    return ()


def read_files(folder: Path, pattern: str) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each readable file that matches, in ascending order."""
    for path in sorted(folder.glob(pattern)):
        with suppress(OSError):
            yield path.relative_to(folder).as_posix(), path.read_bytes()
