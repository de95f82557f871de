"""Let an examination of `recover` ask `choose_work` whether another outage comes first."""

from collections.abc import Sequence
from typing import Final, NoReturn

from drengine.actions.access.read_access import list_recorded
from drengine.common.azure_ids import is_among
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import GuardError
from drengine.estate.access.left_out import INCLUDE, LeftOut
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.inventories import newest_inventory
from drengine.kit.kit import Kit
from drengine.kit.revocations import read_revocations
from drengine.present.focus import Focus
from drengine.present.outages import KeyStoreName
from drengine.present.watch import LIMIT_SECONDS, TenantWatch
from drengine.recover.planner.choose_work import Learned, Work, choose_work
from drengine.runbook.types.known_inputs import as_names

_WITHOUT_OUTAGE: Final = (Learned.NO_LOST_HSM, Learned.NAMED_STORE_WORKS)


class OtherWork(Exception):
    """Ends an examination, because `choose_work` has chosen something else. It is no error."""

    def __init__(self, work: Work) -> None:
        super().__init__()
        self.work = work


def create_watch(
    home: Home, sign_in: SignIn, kit: Kit | None, hsm: str, vault: str, inputs: JsonObject
) -> TenantWatch:
    """Return the watch of a command whose kit or options name these stores; either may be empty."""
    named = {KeyStoreName(hsm.lower()), KeyStoreName(vault, is_vault=True)}
    included = as_names(inputs.get(INCLUDE))
    intended = LeftOut(tuple(read_revocations(kit))).intended if kit else {}
    focus = Focus(
        named=frozenset(store for store in named if store.name),
        revoked=frozenset(consumer for consumer in intended if not is_among(consumer, included)),
    )
    known = list_recorded(newest_inventory(kit, hsm)) if kit and hsm else ()
    return TenantWatch(home, sign_in, focus, known)


def turn_to_other_work(watch: TenantWatch | None, learned: Learned) -> None:
    """Wait for the reading of the tenant, and return unless other work comes first.

    Raises:
        OtherWork: it does.
    """
    if watch is None:
        return
    is_idle = learned in (*_WITHOUT_OUTAGE, Learned.NO_INSTANCE_DOWN)
    outages = watch.wait(None if is_idle else LIMIT_SECONDS)
    if work := choose_work(learned, outages=outages, focus=watch.focus):
        raise OtherWork(work)
    if learned in _WITHOUT_OUTAGE:
        watch.turn_to()  # nothing is offered, so every outage is named


def turn_to_failover(watch: TenantWatch | None, primaries: Sequence[str]) -> NoReturn:
    """Turn to the outage of a group whose primary has one of these ids.

    Raises:
        OtherWork: that outage.
        GuardError: the tenant's reading shows none.
    """
    for outage in watch.wait() if watch else ():
        if outage.group and is_among(outage.group.primary, primaries):
            raise OtherWork(outage)
    problem = "the failover group's outage couldn't be confirmed; nothing was changed"
    raise GuardError(problem, hint="To see why: drengine scan")
