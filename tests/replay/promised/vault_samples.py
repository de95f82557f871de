"""Samples of two repairs of vaults: one has ended and is sealed, and one waits at its gate.

Run as `python -m replay.promised.vault_samples COMMIT` in `tests/`, on a machine that is named as
`replay.promised` describes.
"""

import json
import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from replay.promised import release
from replay.promised.__main__ import HOST
from replay.promised.samples import pack
from replay.promised.story import PASSPHRASE, WAITING, Story, open_story

ARCHIVE: Final = "vaults.tar.xz"
WITH_VAULTS: Final = sorted(path.parent.name for path in release.PLACE.glob(f"*/{ARCHIVE}"))
GATE: Final = "approve-access"
DELETED, REVOKED = "kv-deleted", "kv-revoked"

_ESTATE: Final = f"""\
keys: [{{name: unused}}]
groups: []
vaults:
  - {{name: {DELETED}, location: westeurope, keys: [{{name: tde}}], uses_roles: true}}
  - {{name: {REVOKED}, location: westeurope, keys: [{{name: tde}}]}}
standalone:
  - {{name: mi-a, location: westeurope, databases: [sales], key: tde, vault: {DELETED}}}
  - {{name: mi-b, location: westeurope, databases: [orders], key: tde, vault: {REVOKED}}}
sql_servers: [{{name: sql-a, location: westeurope, databases: [app], key: tde, vault: {DELETED}}}]
disk_encryption_sets: [{{name: disks-a, location: westeurope, key: tde, vault: {DELETED}}}]
storage_accounts: [{{name: data-b, location: westeurope, key: tde, vault: {REVOKED}}}]
"""


@contextmanager
def told_with_vaults(root: Path, folder: Path) -> Iterator[Story]:
    """Begin the story with the drengine in `root`, or continue the one in `folder`."""
    (folder / "estate.yaml").write_text(_ESTATE)
    with open_story(root, folder, "--speed", 1, "--estate", folder / "estate.yaml") as story:
        yield story


def begin_repair(story: Story, vault: str) -> str:
    """Damage a vault, start its repair, and return the run when it waits at its gate."""
    say = story.operator
    if vault == DELETED:
        say.json("lab", "disaster", "vault-deleted", "--target", vault)
    else:
        for consumer in ("mi-b", "data-b"):
            say.json("lab", "disaster", "access-revoked", "--target", f"{vault}:{consumer}")
    say.json("lab", "clock", "--advance", 660)
    say.json("recover", "--vault", vault, "--input", "soak=1m", "--out", f"{vault}.json")
    return str(say.json("run", f"{vault}.json", "--no-copy", code=WAITING)["run"])


def approve(story: Story, run: str) -> None:
    """Approve a repair without resuming it."""
    words = ("--as", "ines", "--role", "security-officer", "--yes", "--valid", "7d")
    story.operator.json("approve", run, GATE, *words)


def finish_repair(story: Story, vault: str) -> dict:
    """Continue an approved repair to its end, and return the result."""
    story.operator.json("lab", "clock", "--speed", 30)
    result, _ = story.operator.result("recover", "--vault", vault, "--start", "--no-copy")
    story.operator.json("lab", "clock", "--speed", 1)
    return result


def _write(story: Story, place: Path) -> None:
    say, folder = story.operator, story.folder
    ended = begin_repair(story, DELETED)
    approve(story, ended)
    finish_repair(story, DELETED)
    story.enter("engine", "--sealer")
    key = ("--key", folder / "engine.key", "--passphrase", "env:PASSPHRASE", "--no-pdf")
    say.json("evidence", "seal", ended, "--out", folder / "bundle", *key, env=PASSPHRASE)
    waiting = begin_repair(story, REVOKED)
    say.json("lab", "clock", "--speed", 0)
    printed = {
        "ended": say.json("status", ended),
        "waiting": say.json("status", waiting),
        "report": say.json("report", ended),
        "verification": say.json("verify", folder / "bundle", "--trust", story.trust),
    }
    (folder / "printed.json").write_text(json.dumps(printed, indent=1))
    shutil.copytree(story.home, folder / "home", ignore=shutil.ignore_patterns("locks", "*.key"))
    names = ("home", "bundle", "trust", "printed.json", "lab/clock.json")
    pack({name: folder / name for name in names}, place / ARCHIVE)


def main(commit: str) -> None:
    """Have the code of `commit` write the samples."""
    if socket.gethostname() != HOST:
        sys.exit(f"This machine must be called {HOST}. {__doc__}")
    with tempfile.TemporaryDirectory(prefix="release-") as made:
        root = Path(made) / "code"
        release.extract(commit, root)
        with told_with_vaults(root, Path(made)) as story:
            _write(story, release.PLACE / commit)


if __name__ == "__main__":
    main(*sys.argv[1:])
