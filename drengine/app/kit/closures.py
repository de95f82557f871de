"""Exchange the signed closures of manual tasks between the kit and this machine's copy."""

from __future__ import annotations

from contextlib import suppress

from drengine.app.kit.kit import Kit
from drengine.app.status.checklist import CLOSURES
from drengine.errors import KitUnavailable


def copy_closures(kit: Kit) -> list[str]:
    """Copy the kit's closures of manual tasks to this machine, and return their file names.

    Lists of tasks read the closures from this machine's copy.
    """
    return [record.name for record in kit.records(CLOSURES, with_revoked=True)]


def queue_missing_closures(kit: Kit) -> None:
    """Queue for `Kit.flush` the closures that someone has deleted from the kit.

    Other machines would otherwise miss them. Does nothing while the kit can't be used.
    """
    if kit.problem:
        return
    with suppress(KitUnavailable):  # `flush` finds the outage
        for name in set(copy_closures(kit)) - set(kit.storage.names(CLOSURES)):
            kit.put_file(name, kit.read_unverified(name) or b"")
