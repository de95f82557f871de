"""Exports of journals as the tests bring them to another host, and look into them."""

import tarfile
from pathlib import Path

from drengine.common.ids import RunId
from drengine.engine.journal import export
from drengine.engine.journal.sqlite import SqliteStore

IMPORTED_MS = 1_795_345_200_000


def import_export(store: SqliteStore, path: Path) -> RunId:
    """Import a run whose host is said to be dead."""
    return export.import_run(
        store,
        path,
        actor="operator:ada",
        at_ms=IMPORTED_MS,
        mono_ms=1,
        take_over="its host burned",
    )


def members(path: Path) -> dict[str, bytes]:
    """Return what an archive holds, by name."""
    with tarfile.open(path, "r:") as tar:
        return {member.name: tar.extractfile(member).read() for member in tar.getmembers()}
