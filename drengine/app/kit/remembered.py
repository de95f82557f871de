"""Open this machine's copies of kits, for a command that contacts nothing."""

from __future__ import annotations

from collections.abc import Iterator

from drengine.app.home import Home
from drengine.app.kit.kit import Kit
from drengine.app.kit.local_copy import LocalCopy
from drengine.app.reporter import SILENT
from drengine.errors import KitUnavailable


def remembered_kits(home: Home) -> Iterator[Kit]:
    """Yield each kit as this machine last saw it. Records are verified as in the kit itself."""
    for folder in sorted((home.folder / "kits").glob("*/files")):
        copy = LocalCopy(home, folder.parent.name)
        if chain := copy.chain():
            yield Kit(home, "", None, copy.files, SILENT, chain, _offline())


def silent_view(kit: Kit) -> Kit:
    """Return a second reader of an open kit. It reports nothing, and its outage is its own."""
    return Kit(kit.home, kit.address, kit.file, kit.storage, SILENT, kit.chain, kit.problem)


def offline_view(kit: Kit) -> Kit:
    """Return a silent reader of this machine's copy of an open kit."""
    view = silent_view(kit)
    view.problem = _offline()
    return view


def _offline() -> KitUnavailable:
    return KitUnavailable("only this machine's copy is read")
