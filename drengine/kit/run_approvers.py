"""Keep a run's approvers current: follow the kit's versions, and exclude who started the run.

Count the person at this machine as having started a run, so that they can't approve it.
"""

from collections.abc import Iterable
from typing import Final

from drengine.common.errors import KitRefused
from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_documents import add_starters
from drengine.host.home import Home
from drengine.kit.format.chain import SIGN_IT
from drengine.kit.format.version import Version
from drengine.kit.identity import read_identity
from drengine.kit.kit import Kit
from drengine.kit.run_versions import add_newer_versions, versions_of

_REPAIR = "Update drengine.lock from git, or have an owner run 'drengine people'; then resume."

DRIVER: Final = "driver:"


def extend_chain(kit: Kit, versions: Iterable[Version]) -> bool:
    """Verify versions and add those that fit the kit's chain; return whether it has grown."""
    newest_before = kit.version.number
    kit.follow({version.digest: version for version in versions})
    return kit.version.number > newest_before


def match_versions(kit: Kit, store: JournalStore, run: RunId) -> None:
    """Bring the kit and a run's journal to the same kit version, the newer of the two.

    The version decides who may approve. The run stays at its version, with a warning, if the next
    one is missing or lacks its second signature. A run without kit versions is left alone.

    Raises:
        KitRefused: the kit stays older than the run, or is on another branch.
    """
    run_versions = versions_of(store, run)
    if not run_versions:
        return
    extend_chain(kit, run_versions)
    add_newer_versions(store, run, kit.chain)
    newest = versions_of(store, run)[-1]
    if newest.digest == kit.version.digest:
        return
    # The journal takes only fully signed versions. `RunKit` still refuses the keys that they end.
    if kit.half_signed and kit.half_signed.before[-1].digest == newest.digest:
        kit.reporter.warning(
            f"⚠ The run keeps the approvers of version {newest.number}, because version"
            f" {newest.number + 1} of the kit lacks its second signature. {SIGN_IT}"
        )
        return
    # Only the kit's first versions are gone. `RunKit` still refuses the keys that it has ended.
    if kit.chain[0].number > newest.number + 1:
        kit.reporter.warning(
            f"⚠ The run keeps the approvers of version {newest.number}, because version"
            f" {newest.number + 1} of the kit is missing. {_REPAIR}"
        )
        return
    raise KitRefused(
        f"the kit lacks version {newest.number}, which the run uses, so it is older or forked",
        hint=_REPAIR,
    )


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
