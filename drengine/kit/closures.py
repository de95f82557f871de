"""Exchange the signed closures of manual tasks between the kit and this machine's copy."""

from contextlib import suppress

from drengine.common.errors import KitUnavailable
from drengine.engine.state.tasks import CLOSURES
from drengine.kit.kit import Kit


def copy_closures(kit: Kit) -> list[str]:
    """Store the kit's signed closures of manual tasks on this machine; return all their file names.

    A closure is a record that closes or reopens a task. Reading a record stores it in this
    machine's copy of the kit, from which lists of tasks read it.
    """
    return [record.name for record in kit.records(CLOSURES, with_revoked=True)]


def queue_missing_closures(kit: Kit) -> None:
    """Queue for upload the closures of manual tasks that this machine has and the kit lacks.

    Other machines would otherwise miss those that someone has deleted from the kit. Does nothing
    while the kit can't be used.
    """
    if kit.problem:
        return
    with suppress(KitUnavailable):  # `flush` finds the outage
        for name in set(copy_closures(kit)) - set(kit.storage.names(CLOSURES)):
            kit.put_file(name, kit.read_unverified(name) or b"")
