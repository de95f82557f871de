"""Compare the ways to recover an HSM: how long each takes, and which keys it restores."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from drengine.actions.key_use.instances import is_among
from drengine.actions.key_use.key_users import find_users
from drengine.app.connect import SignedIn
from drengine.app.kit.runbooks import Runbooks
from drengine.app.recover.consumers_at_risk import ConsumersAtRisk, consumers_at_risk, regions_of
from drengine.app.recover.coverage import (
    Coverage,
    KeyHistory,
    KeyInUse,
    in_backup,
    on_standby,
    refine_by_age,
)
from drengine.app.recover.documents import Documents
from drengine.app.recover.duration import USUAL, Conditions, time_to_key
from drengine.app.recover.fill import Proposal, backup_to_restore
from drengine.app.recover.read_azure import (
    RestoreOptions,
    can_reach,
    read_orphaned_groups,
    read_versions,
)
from drengine.app.recover.reader import AzureReader
from drengine.app.recover.stranded import Stranded
from drengine.app.recover.users import keys_in_use
from drengine.app.recover.ways import (
    CATCH_UP,
    FAIL_OVER,
    KEEPING_HSM,
    TAKE_OVER,
    AzureState,
    Way,
    with_coverage,
    with_unreachable_standby,
)
from drengine.model.addresses import NamedHsm, is_on_host
from drengine.model.cloud import Consumer, FailoverGroup, HsmResource
from drengine.model.findings import counted, named
from drengine.model.gather import gather
from drengine.model.inventory import Inventory
from drengine.model.key_users import KeyUsers
from drengine.model.outage import Outage, first_loss
from drengine.model.runbook import RunClass
from drengine.model.times import MINUTE_MS, instant_ms
from drengine.rules.sql import window_start_ms
from drengine.shell import command


@dataclass(frozen=True, slots=True)
class Loss:
    """What is known before the ways are compared.

    Attributes:
        inventory: the newest one; empty if there is none.
        written_off: the names of the instances that are lost, too.
    """

    azure: AzureState
    proposal: Proposal
    documents: Documents
    inventory: Inventory
    written_off: Sequence[str]
    run_class: RunClass
    now_ms: int

    @property
    def consumers(self) -> list[Consumer]:
        """The resources that are encrypted under a key of the HSM, except managed instances."""
        users = self.azure.users
        return [user for user in users.consumers if is_on_host(user.key_uri, users.host)]

    @property
    def stranded(self) -> list[Stranded]:
        """Who is on a lost predecessor, unless the user rebuilds the HSM under that name."""
        target = self.proposal.text("target_hsm").lower()
        return [stranded for stranded in self.azure.stranded if stranded.hsm != target]

    def at_risk(self, way: Way) -> ConsumersAtRisk:
        """Return the consumers that a way leaves without a key, or may leave so."""
        recorded = self.inventory.get("hsm") or {}
        regions = regions_of(way, self.proposal.lost, recorded, self.proposal.text("location"))
        if self.proposal.lost.local_instances and not self.written_off:
            regions = replace(regions, lost="")  # the user says that only the HSM is lost
        lost = NamedHsm(self.proposal.lost.name, self.azure.where.hsm_suffix)
        applications = self.azure.users.applications
        at_risk = consumers_at_risk(way, lost, regions, self.consumers, applications)
        left_earlier = [label for stranded in self.stranded for label in stranded.labels]
        stopped = [stopped.instance for stopped in self.azure.users.protected_by_hsm().stopped]
        stopped += [instance for stranded in self.stranded for instance in stranded.stopped]
        # One in a lost region is counted as lost, and starting it wouldn't help.
        stopped = [instance for instance in stopped if not is_among(instance.id, self.written_off)]
        return replace(
            at_risk,
            certain=[*at_risk.certain, *left_earlier],
            stopped=sorted(instance.name for instance in stopped),
        )


@dataclass(frozen=True, slots=True)
class UserSearch:
    """The extent and result of the search for resources that use the HSM's keys.

    Attributes:
        instances: how many of those found are SQL managed instances.
        gaps: why there may be more.
    """

    found: int
    instances: int
    subscriptions: int
    whole_tenant: bool
    gaps: Sequence[str]


@dataclass(frozen=True, slots=True)
class Comparison:
    """The ways with the keys that each one lacks, and the keys that they were compared with.

    Attributes:
        is_quick: only the subscriptions in an inventory were searched for users.
        failovers: what must still be done after a takeover, one sentence for each region.
    """

    ways: Sequence[Way]
    users: KeyUsers
    keys: Sequence[KeyInUse]
    is_quick: bool
    failovers: Sequence[str] = ()

    @property
    def user_search(self) -> UserSearch:
        """How many users were found, and where they were searched for."""
        return UserSearch(
            found=len(self.keys),
            instances=len({one for one in self.keys if one.is_protector}),
            subscriptions=len(self.users.subscriptions),
            whole_tenant=not self.is_quick,
            gaps=tuple(self.users.gaps),
        )


@dataclass(frozen=True, slots=True)
class Outcome:
    """What to expect from one way.

    Attributes:
        key_back_after_ms: the estimated time until databases have their key again.
        heals: whether that is within the auto-heal window: `yes`, `perhaps` or `no`.
        protectors_missing: how many instances don't get their key.
        at_risk: the consumers that don't, or may not, get their key.
        failovers: as in `Comparison`.
        shortest_ms, longest_ms: the range of the time, by durations that were recorded in Azure.
    """

    way: Way
    key_back_after_ms: int
    heals: str
    protectors_missing: int = 0
    at_risk: ConsumersAtRisk = field(default_factory=ConsumersAtRisk)
    failovers: Sequence[str] = ()
    shortest_ms: int = 0
    longest_ms: int = 0

    @property
    def range_text(self) -> str:
        """The range in whole minutes, rounded outward."""
        return f"{self.shortest_ms // MINUTE_MS} to {math.ceil(self.longest_ms / MINUTE_MS)} min"


def compare_ways(
    reader: AzureReader,
    loss: Loss,
    ways: Sequence[Way],
    named_way: str,
    cache: dict[str, RestoreOptions],
) -> Comparison:
    """Find which of the keys in use each way restores.

    Backups are searched only if the choice or the plan depends on them: that can take a minute.
    """
    proposal, lost, users = loss.proposal, loss.proposal.lost, loss.azure.users
    keys = keys_in_use(users, loss.inventory, loss.written_off)
    history = KeyHistory.of(loss.inventory)
    possible = [one for one in ways if not one.why_not]
    standby = lost.standby if any(one.runbook == TAKE_OVER for one in possible) else None
    spare, used_by, failovers = Coverage(unconfirmed=tuple(keys)), list[str](), list[str]()
    is_reachable = True
    if standby is not None:
        spare, used_by, failovers, is_reachable = reader.read(
            lost.name, lambda one: _read_standby(one, loss, standby, keys, history, named_way)
        )
    wanted = named_way or fitting_ways(possible, proposal)[0].runbook
    backup = None
    needs_other_way = not is_reachable and not named_way and wanted not in KEEPING_HSM
    if needs_other_way or _needs_backup(loss, possible, wanted, spare):
        read_options = reader.restore_options(loss.azure, proposal, loss.documents, cache)
        backup = backup_to_restore(proposal, loss.documents, read_options)
    compared = with_coverage(
        *(ways, lost, spare, backup, in_backup(keys, backup, history)),
        standby_users=used_by,
        wants_catch_up=wanted == CATCH_UP,
    )
    # A takeover that has begun stays first: a second new HSM would split the consumers.
    if not is_reachable and not lost.is_taken_over:
        compared = with_unreachable_standby(compared)
    return Comparison(compared, users, keys, bool(loss.inventory), failovers)


def _needs_backup(loss: Loss, possible: Sequence[Way], wanted: str, on_standby: Coverage) -> bool:
    """Return whether the first way needs a backup, or a way that needs one may be better."""
    if wanted in KEEPING_HSM or all(way.keeps_hsm for way in possible):
        return False
    if wanted != TAKE_OVER or on_standby.missing or loss.proposal.lost.has_inherited_standby:
        return True
    stranded = {way: len(loss.at_risk(way).stranded) for way in possible}
    by_takeover = max((stranded[way] for way in possible if way.uses_standby), default=0)
    return any(count < by_takeover for count in stranded.values())


def fitting_ways(possible: Sequence[Way], proposal: Proposal) -> Sequence[Way]:
    """Return the ways without the standby if an input names the HSM to create or to reuse."""
    if not proposal.names_target:
        return possible
    return [one for one in possible if not one.uses_standby] or possible


async def _read_standby(
    session: SignedIn,
    loss: Loss,
    standby: HsmResource,
    keys: Sequence[KeyInUse],
    history: KeyHistory,
    named_way: str,
) -> tuple[Coverage, list[str], list[str], bool]:
    """Return a standby's missing keys, its users, the failovers that follow, and if it responds."""
    cloud, lost, unread = session.cloud, loss.proposal.lost, list[str]()
    versions, is_reachable = await gather(
        read_versions(cloud, standby, {one.key for one in keys} - {""}, unread),
        can_reach(cloud, standby),
    )
    coverage = refine_by_age(on_standby(keys, versions, loss.now_ms), history, lost.refreshed_ms)
    used_by, failovers = [], []
    if coverage.missing or named_way == CATCH_UP:
        its_users = await find_users(
            *(cloud, session.where, standby.name),
            inventory={**loss.inventory, "consumers": []} if loss.inventory else None,
            quick=True,
            skipped=loss.written_off,
        )
        used_by = [one.user for one in keys_in_use(its_users, {})]
    if loss.written_off:
        instances = [one.instance for one in loss.azure.users.instances]
        groups = await read_orphaned_groups(cloud, instances, loss.written_off, unread)
        region = lost.live.location if lost.live else ""
        failovers = failovers_after(groups, region, standby, loss.run_class)
    loss.proposal.note_unread(unread)
    return coverage, used_by, failovers, is_reachable or bool(versions)


def failovers_after(
    groups: Sequence[FailoverGroup] | None, region: str, standby: HsmResource, run_class: RunClass
) -> list[str]:
    """Return which failover groups have no writable primary after a takeover, with the command.

    Parameters:
        groups: those whose primary is written off; None if they could not be read.
        region: the region of the lost HSM, for a group that doesn't say where its primary is.
    """
    by_region: dict[str, list[str]] = {region: []} if groups is None else {}
    for group in groups or ():
        by_region.setdefault(group.partner_location or region, []).append(group.name)
    return [
        'The run will not end as "recovered" until '
        + (
            f"{counted(len(names), 'failover group has', 'failover groups have')} failed over"
            f" ({named(sorted(names))})"
            if names
            else "each failover group with a lost primary has failed over"
        )
        + ": nothing can be written there before that. After the switch: "
        + command(
            "drengine plan {} --class {} --input region={} --input source_hsm={}"
            " --input target_hsm={} --input resource_group={} --out failover.json",
            *(FAIL_OVER, run_class, lost or "REGION"),
            *(standby.name, standby.name, standby.resource_group),
        )
        for lost, names in sorted(by_region.items())
    ]


def outcomes(
    loss: Loss,
    compared: Comparison,
    conditions: Conditions = USUAL,
    runbooks: Runbooks | None = None,
) -> list[Outcome]:
    """Return what to expect from each way if it is started now."""
    proposal, lost, now_ms = loss.proposal, loss.proposal.lost, loss.now_ms
    protectors = {one for one in compared.keys if one.is_protector}
    outage = loss.azure.outages.get(lost.name.lower(), Outage())
    logged_ms = instant_ms(first_loss(outage.databases))
    began_ms = window_start_ms(
        logged_ms, proposal.began_ms, is_partly_logged=outage.is_partly_logged
    )
    # Once a database is inaccessible, a cached key no longer postpones the deadline.
    has_cached_key = lost.is_unresponsive and not outage.databases

    def outcome(way: Way) -> Outcome:
        time = time_to_key(way.runbook, replace(conditions, keeps_name=way.keeps_name), runbooks)
        heals = time.heals(began_ms, now_ms, is_unresponsive=has_cached_key)
        return Outcome(
            way=way,
            key_back_after_ms=time.takes_ms,
            heals="yes" if way.only_fails_over else heals,  # its HSM has served all the time
            protectors_missing=len(protectors.intersection(way.coverage.missing)),
            at_risk=loss.at_risk(way),
            failovers=compared.failovers if way.uses_standby else (),
            shortest_ms=time.quick_ms,
            longest_ms=time.slow_ms,
        )

    return [outcome(way) for way in compared.ways]
