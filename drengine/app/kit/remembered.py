"""Open this machine's copies of kits, for a command that contacts nothing."""

from __future__ import annotations

from collections.abc import Iterator

from drengine.app.home import Home
from drengine.app.kit.kit import Kit
from drengine.app.kit.local_copy import LocalCopy
from drengine.app.reporter import SILENT
from drengine.errors import KitUnavailable


def remembered_kits(home: Home) -> Iterator[Kit]:
    """Yield this machine's copy of each kit, without contacting anything.

    The records of a copy are verified like those in the kit itself.
    """
    for folder in sorted((home.folder / "kits").glob("*/files")):
        copy = LocalCopy(home, folder.parent.name)
        if chain := copy.chain():
            yield Kit(home, "", None, copy.files, SILENT, chain, _offline_error())


def silent_view(kit: Kit) -> Kit:
    """Return a second reader of an open kit, which reports nothing and has its own `problem`."""
    return Kit(kit.home, kit.address, kit.file, kit.storage, SILENT, kit.chain, kit.problem)


def offline_view(kit: Kit) -> Kit:
    """Return a silent reader of this machine's copy of an open kit."""
    view = silent_view(kit)
    view.problem = _offline_error()
    return view


def _offline_error() -> KitUnavailable:
    return KitUnavailable("only this machine's copy is read")
