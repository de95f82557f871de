"""Turn to another outage of the tenant, if the store that `recover` has examined has none."""

from __future__ import annotations

from drengine.common.azure_ids import is_among
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import GuardError
from drengine.estate.access.left_out import INCLUDE, LeftOut
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.kit import Kit
from drengine.kit.revocations import read_revocations
from drengine.present.focus import Focus
from drengine.present.outages import KeyStoreName, OutageKind, TenantOutage
from drengine.present.watch import LIMIT_SECONDS, TenantWatch
from drengine.runbook.types.known_inputs import as_names


class OtherOutage(GuardError):
    """The command has nothing to recover where it looked, and continues with this outage."""

    def __init__(self, outage: TenantOutage) -> None:
        super().__init__(outage.problem, hint=str(outage.recover_command()))
        self.outage = outage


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
    return TenantWatch(home, sign_in, focus)


def turn_to_other_outage(watch: TenantWatch | None, *, is_plain: bool) -> None:
    """Wait for the reading of the tenant, and return only if it has no outage to offer.

    Parameters:
        is_plain: no option names a store. Otherwise, only a group of that store is offered.

    Raises:
        OtherOutage: the most urgent one.
    """
    if watch is None:
        return
    for outage in watch.wait():
        if outage.group and (is_plain or not outage.is_elsewhere):
            raise OtherOutage(outage)
        if is_plain and outage.store.name and outage.store not in watch.focus.stores:
            raise OtherOutage(outage)
    watch.turn_to()  # nothing is offered, so every outage is named


def turn_to_lost_primary(watch: TenantWatch | None) -> None:
    """Return unless one of the command's own groups has no primary, and its secondary has its key.

    Raises:
        OtherOutage: that group's, which comes before what is left of a finished recovery.
    """
    outages = watch.wait(LIMIT_SECONDS) if watch else []
    troubled = {row.id for outage in outages if not outage.group for row in outage.consumers}
    for outage in outages:
        if outage.group and not outage.is_elsewhere and outage.consumers[0].id not in troubled:
            raise OtherOutage(outage)


def turn_past_repair(watch: TenantWatch | None) -> None:
    """Like `turn_to_lost_primary`, if the command's store has a repair that wasn't started.

    Another consumer may lack its key on purpose, which must not keep a group from failing over.
    """
    outages = watch.wait(LIMIT_SECONDS) if watch and watch.focus.stores else []
    if watch and any(row.kind is OutageKind.NO_KEY and watch.focus.covers(row) for row in outages):
        turn_to_lost_primary(watch)
