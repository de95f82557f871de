"""Copy what `recover` reads from a kit to this machine, so that it works while the kit is down."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import contextmanager
from typing import Final

from drengine.app.kit.durations import measured
from drengine.app.kit.inventories import newest_inventory
from drengine.app.kit.kit import Kit
from drengine.app.kit.open_work import OpenWork
from drengine.app.kit.remembered import silent_view
from drengine.app.kit.results import serving_hsm
from drengine.app.kit.unpack import domain_file
from drengine.azure.blocking_calls import DaemonThreads

_PREFETCH_SECONDS_BEFORE: Final = 3.0
_PREFETCH_SECONDS_AFTER: Final = 5.0
"""How long a command waits for the copy before it starts, and after it has ended."""


@contextmanager
def prefetching(kit: Kit) -> Iterator[None]:
    """Copy the files that `recover` reads to this machine, so that it works while the kit is down.

    On a slow link, the copy continues in the background while the command runs. It reports nothing
    and raises nothing: a command that needs a bad file names it.
    """
    if kit.problem:
        yield
        return
    copying = DaemonThreads().submit(_read_for_recover, silent_view(kit))
    wait([copying], _PREFETCH_SECONDS_BEFORE)
    yield
    wait([copying], _PREFETCH_SECONDS_AFTER)


def _read_for_recover(kit: Kit) -> None:
    """Read the files that `recover` needs. `Kit` stores each verified file on this machine."""
    hsm = serving_hsm(kit)
    newest_inventory(kit, hsm)
    if kit.content.has_domain_file:
        domain_file(kit)
    OpenWork.read(kit)
    measured(kit, hsm)
