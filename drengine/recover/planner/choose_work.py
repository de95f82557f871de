"""Choose what `recover` works on, among the tenant's outages and this machine's open runs. Pure.

The command asks `choose_work` when it starts, and again each time it has found out something that
may change the answer. A store that is named by an option or an outage leads only to a failover
group, and a group leads nowhere, so the command always ends.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, assert_never

from drengine.present.focus import Focus
from drengine.present.outages import KeyStoreName, OutageKind, TenantOutage
from drengine.runbook.types.plan import Plan

FAILOVER_WAY: Final = "sqlmi-lost-primary"


class Learned(Enum):
    """What the command has just found out."""

    NOTHING_YET = auto()
    NO_INSTANCE_DOWN = auto()  # the search for an HSM shows no incident that can't wait
    NO_LOST_HSM = auto()  # neither that search nor the kit's HSM shows an outage
    NAMED_STORE_WORKS = auto()  # the store that an option or an outage has named
    FAILOVER_WANTED = auto()  # --way names the runbook for a lost primary
    RECOVERY_ENDED = auto()  # earlier; only its follow-up run or its result is left
    NOTHING_STARTED = auto()  # the operator has declined what was offered
    NO_WORK = auto()  # the command is about to end without a store to work on


class Search(Enum):
    """Work that must first find its subject."""

    HSM = auto()  # that of an option, of the kit, of an open recovery, or else any lost one
    LOST_PRIMARY = auto()


Work = Search | KeyStoreName | TenantOutage | Plan
"""A search, a vault, the outage of a group or of another HSM, or the plan of an open failover."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """What the command's options ask for.

    Attributes:
        is_plain: none of --hsm, --vault, --way, --new and --what-if was given.
        may_start: False if the command only writes a plan.
    """

    vault: str = ""
    is_failover: bool = False
    is_plain: bool = True
    is_new: bool = False
    may_start: bool = True


@dataclass(frozen=True, slots=True)
class OpenRuns:
    """The runs on this machine that haven't ended.

    Attributes:
        has_recovery: one of them recovers an HSM, and so comes before the others.
    """

    vaults: Sequence[str] = ()
    failovers: Sequence[Plan] = ()
    has_recovery: bool = False


def choose_work(
    learned: Learned,
    *,
    wanted: Wanted = Wanted(),
    runs: OpenRuns = OpenRuns(),
    outages: Sequence[TenantOutage] = (),
    focus: Focus = Focus(),  # noqa: B008
) -> Work | None:
    """Return what the command must turn to; None to go on with what it is doing.

    Parameters:
        outages: the most urgent first. A store can have two.
    """
    match learned:
        case Learned.NOTHING_YET:
            return _choose_first(wanted, runs)
        case Learned.NO_INSTANCE_DOWN:
            # The search offers the HSMs itself. A deleted one may be unused, such as a drill's.
            work = _choose_most_urgent(outages, Focus())
            return None if isinstance(work, TenantOutage) and not work.group else work
        case Learned.NO_LOST_HSM:
            return _choose_most_urgent(outages, focus)
        case Learned.NAMED_STORE_WORKS:
            return next(iter(_list_own_groups(outages)), None)
        case Learned.FAILOVER_WANTED | Learned.RECOVERY_ENDED:
            return _find_ready_group(outages)
        case Learned.NOTHING_STARTED:
            # A consumer may lack its key on purpose, which must not keep a group from failing over.
            own = (outage for outage in outages if focus.covers(outage))
            has_declined_repair = any(outage.kind is OutageKind.NO_KEY for outage in own)
            return _find_ready_group(outages) if has_declined_repair else None
        case Learned.NO_WORK:
            return _find_open_failover(wanted, runs)
        case _:
            assert_never(learned)


def _choose_first(wanted: Wanted, runs: OpenRuns) -> Work:
    """Options come first, and then open runs. Neither waits for the reading of the tenant."""
    if wanted.is_failover:
        return Search.LOST_PRIMARY
    if wanted.vault:
        return KeyStoreName(wanted.vault, is_vault=True)
    if not wanted.is_plain or runs.has_recovery:
        return Search.HSM
    if runs.vaults:
        return KeyStoreName(runs.vaults[0], is_vault=True)
    return _find_open_failover(wanted, runs) or Search.HSM


def _find_open_failover(wanted: Wanted, runs: OpenRuns) -> Plan | None:
    may_continue = wanted.may_start and not runs.has_recovery
    return runs.failovers[0] if runs.failovers and may_continue else None


def _choose_most_urgent(outages: Sequence[TenantOutage], focus: Focus) -> Work | None:
    """Skip the store that was just examined, and consumers for which Azure shows no store."""
    for outage in outages:
        if outage.group:
            return outage
        if outage.store.name and outage.store not in focus.stores:
            return outage.store if outage.store.is_vault else outage
    return None


def _list_own_groups(outages: Sequence[TenantOutage]) -> list[TenantOutage]:
    return [outage for outage in outages if outage.group and not outage.is_elsewhere]


def _find_ready_group(outages: Sequence[TenantOutage]) -> TenantOutage | None:
    """Return an own group without a primary, whose secondary has no outage of its key."""
    troubled = {row.id for outage in outages if not outage.group for row in outage.consumers}
    groups = _list_own_groups(outages)
    return next((group for group in groups if group.consumers[0].id not in troubled), None)
