"""Keep an approver from answering a run whose operator hasn't heard of a removal.

The approver's machine writes its versions to a file, from which the run learns them.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from pathlib import Path

from drengine.app.kit.kit import Kit
from drengine.app.kit.lock import read_lock, write_lock
from drengine.app.kit.messages import unpack_call_file
from drengine.errors import InputFileError, KitRefused
from drengine.kit.call import CallFile
from drengine.kit.chain import Chain
from drengine.kit.changes import losses


def require_known_removals(kit: Kit, path: Path) -> None:
    """Check that a request file has every version in which someone lost a key or a role.

    This keeps an approver from answering a run whose operator doesn't know of a removal.

    Raises:
        KitRefused: the request lacks such a version. The versions are then written to a lock file
            for the operator, which the hint names.
    """
    removal = _missing_removal(kit.chain, unpack_call_file(path))
    if not removal:
        return
    file = path.with_name(f"kit-version-{kit.version.number}.lock")
    try:
        write_lock(file, kit.chain)
    except InputFileError:  # the request may be in a read-only folder
        file = Path(file.name)
        write_lock(file, kit.chain)
    raise KitRefused(
        f"the operator's copy of the kit is outdated: it doesn't know that {removal}; nothing was"
        " signed",
        hint=f"Give the operator this file: {file.absolute()}\nThey save it next to request.json."
        " The run then writes a new request.json, which you can answer.",
    )


def _missing_removal(chain: Chain, request: CallFile) -> str:
    """Describe the first loss of a key or role after the request's versions; empty if none."""
    shared = (version.number for version in chain if version.digest in request.versions)
    newest_shared = max(shared, default=0)
    for before, after in pairwise(chain):
        if after.number <= newest_shared:
            continue
        people = replace(before.content.people, job_keys=())  # the job takes no part in a run
        if loss := next(losses(people, after.content.people), ""):
            return f"{loss} in version {after.number}"
    return ""


def follow_carried_versions(kit: Kit, path: Path) -> None:
    """Continue the kit's chain with the versions in a lock file from an offline transfer.

    Raises:
        KitRefused: the file's versions don't continue this machine's.
    """
    newest_before = kit.version.number
    verified = kit.follow(read_lock(path).versions)
    if verified.forks:
        raise KitRefused("its versions are a fork of those that this machine has seen")
    if verified.unused and kit.version.number == newest_before:
        raise KitRefused("its versions don't continue those that this machine has seen")
