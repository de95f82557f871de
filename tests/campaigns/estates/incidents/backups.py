"""Read from the lab's own store which backups can be restored, and which keys they hold."""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from drengine.lab.blob import content
from drengine.lab.hsm import operations, state
from drengine.lab.store import Tx, reading

Domain = Mapping[str, bytes]


class SoundBackup(NamedTuple):
    """A complete backup that the estate's security domain opens.

    Attributes:
        versions: key and version of all that it holds.
    """

    folder: str
    hsm: str
    taken_ms: int
    versions: frozenset[tuple[str, str]]


def read_domain(home: Path, hsm: str) -> Domain:
    with reading(home / "lab.db", 2**62) as tx:
        return state.domain_of(tx, {"name": hsm})


def read_sound_backups(home: Path, domain: Domain) -> list[SoundBackup]:
    """Return those of all containers, the oldest first."""
    backups = []
    with reading(home / "lab.db", 2**62) as tx:
        for key, _ in tx.find(content.BLOBS):
            path, _, name = key.rpartition("/")
            if name == operations.COMPLETE:
                with suppress(operations.BackupError):
                    backups.append(_open_backup(tx, path, domain))
    return sorted(backups, key=lambda backup: backup.taken_ms)


def _open_backup(tx: Tx, path: str, domain: Domain) -> SoundBackup:
    def read(name: str) -> bytes | None:
        blob = tx.get(content.BLOBS, f"{path}/{name}")
        return content.read_range(tx, blob, 0, blob["length"]) if blob else None

    keys = operations.unseal_backup(read, domain).keys.values()
    versions = {(key["name"], version["version"]) for key in keys for version in key["versions"]}
    manifest = json.loads(read(operations.MANIFEST))
    folder = path.rpartition("/")[2]
    return SoundBackup(folder, manifest["hsm"], manifest["created_ms"], frozenset(versions))
