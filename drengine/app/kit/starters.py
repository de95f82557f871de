"""Count the person at this machine as having started a run, so that they can't approve it."""

from __future__ import annotations

from typing import Final

from drengine.app.home import Home
from drengine.app.kit.identity import read_identity
from drengine.app.kit.kit import Kit
from drengine.engine.run_documents import add_starters
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId

DRIVER: Final = "driver:"


def add_own_starters(
    home: Home, kit: Kit | None, store: JournalStore, run: RunId
) -> tuple[str, ...]:
    """Record this machine's user as a starter of a run, so that they can't approve it.

    A person can edit the name in their state directory, so the kit's name for their key counts too,
    and comes first. Returns the recorded names; none if nobody has joined on this machine.
    """
    me = read_identity(home)
    if me is None:
        return ()
    names = [me.name]
    for version in kit.chain if kit else ():
        if owner_and_key := version.content.people.register.owner_of(me.key.keyid):
            person, _ = owner_and_key
            names.insert(0, person.name)
    starters = tuple(f"{DRIVER}{name}" for name in dict.fromkeys(names))
    add_starters(store, run, starters)
    return starters
