"""Find this machine's failovers of lost primaries, and read what can fail back after them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from drengine.actions.key_use.ask_written_off import find_responding
from drengine.actions.key_use.instances import as_instance
from drengine.actions.lookup.storage import try_read
from drengine.actions.regions.secondary_key import read_secondary_key
from drengine.actions.shapes.groups import RegionFailover
from drengine.actions.shapes.plan import as_discovered
from drengine.actions.sql.fail_over import is_primary
from drengine.common.azure_ids import is_same_id
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.common.ids import RunId
from drengine.estate.azure_resources import FailoverGroup
from drengine.host.connect import SignedIn
from drengine.recover.planner.reader import AzureReader
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import RunClass

LOST_PRIMARY: Final = "sqlmi-lost-primary"


@dataclass(frozen=True, slots=True)
class GroupAway:
    """A failover group that a run has moved out of a lost region, and that is still away.

    Attributes:
        at_home: the group as that region reports it; None unless it can fail back.
        obstacle: why it can't, as a sentence.
    """

    run: RunId
    group: RegionFailover
    at_home: FailoverGroup | None = None
    obstacle: str = ""

    @property
    def region(self) -> str:
        """The region of its old primary."""
        return self.group["members"][0]["location"]


def list_failovers(plan: Plan) -> list[RegionFailover]:
    """Return the groups that a lost primary's plan fails over; the old primary is first in each."""
    return as_discovered(plan.root.discovery)["lost"]["failovers"]


def find_pending_groups(reader: AzureReader, plan: Plan) -> list[str]:
    """Return the names of a plan's groups that aren't known to have a primary again."""

    async def is_pending(azure: SignedIn, group: RegionFailover) -> bool:
        former, survivor = group["members"]
        views, _ = await try_read(azure.cloud.sql.failover_groups([as_instance(survivor)]))
        if any(
            is_same_id(view.primary, survivor["id"]) and is_primary(view) for view in views or ()
        ):
            return False
        return not await find_responding(azure.cloud, [former["id"]], azure.identity.hsm_suffix)

    groups = list_failovers(plan)
    states = reader.read(
        "the lost primaries", lambda azure: each(partial(is_pending, azure), groups)
    )
    return [group["name"] for group, state in zip(groups, states, strict=True) if state]


def read_groups_away(
    reader: AzureReader, plans: Mapping[RunId, Plan], run_class: RunClass
) -> list[GroupAway]:
    """Return the groups that are still away, after runs that are listed newest first."""
    moved = list(_list_last_moves(plans))
    if not moved:
        return []
    now_ms = reader.home.clock().now_ms()

    async def read(azure: SignedIn) -> Sequence[GroupAway | None]:
        return await each(partial(_read_group, azure, run_class, now_ms), moved)

    return list(filter(None, reader.read("the old primaries", read)))


def _list_last_moves(plans: Mapping[RunId, Plan]) -> Iterator[GroupAway]:
    """Yield each group whose last failover was that of a lost primary, and no planned one."""
    seen: set[frozenset[str]] = set()
    for run, plan in plans.items():
        planned = as_discovered(plan.root.discovery).get("failovers")
        for group in planned["there"] if planned else ():
            seen.add(frozenset(member["id"].lower() for member in group["members"]))
        for failover in () if planned else list_failovers(plan):
            pair = frozenset(member["id"].lower() for member in failover["members"])
            if pair not in seen:
                seen.add(pair)
                yield GroupAway(run, failover)


async def _read_group(
    azure: SignedIn, run_class: RunClass, now_ms: int, moved: GroupAway
) -> GroupAway | None:
    """Return a group with its way home; None if it is at home, or isn't known to be away."""
    cloud, (former, survivor) = azure.cloud, moved.group["members"]

    async def read_view(member_index: int) -> FailoverGroup | None:
        views = await cloud.sql.failover_groups([as_instance(moved.group["members"][member_index])])
        return next((view for view in views if is_same_id(view.primary, survivor["id"])), None)

    view, _ = await try_read(read_view(1))
    if view is None or not is_primary(view) or not is_same_id(view.secondary, former["id"]):
        return None
    if not await find_responding(cloud, [former["id"]], azure.identity.hsm_suffix):
        obstacle = f"{former['name']} doesn't respond, so the databases have no second copy."
        return GroupAway(moved.run, moved.group, obstacle=obstacle)
    try:
        instance = await cloud.sql.get(former["id"]) or as_instance(former)
        key = await read_secondary_key(cloud, azure.identity, instance, run_class, now_ms)
        at_home = await read_view(0)
    except AzureError as error:
        obstacle = f"{former['name']} responds, but can't be checked: {error.message}."
        return GroupAway(moved.run, moved.group, obstacle=obstacle)
    if key.obstacle:
        obstacle = f"{former['name']} responds, but {key.obstacle}. {key.advice}"
        return GroupAway(moved.run, moved.group, obstacle=obstacle)
    if at_home is None:
        obstacle = f"{former['name']} responds, but hasn't resumed as the secondary yet."
        return GroupAway(moved.run, moved.group, obstacle=obstacle)
    return GroupAway(moved.run, moved.group, at_home)
