"""Declare what a plan knows of regions: `region.lost` and `hsm.second_region`."""

from typing import TypedDict

from drengine.actions.shapes.groups import PlannedGroup, RegionFailover


class RegionLoss(TypedDict):
    """What the loss of a region means for an HSM and its instances.

    Attributes:
        hit: whether the HSM was in that region, too.
        uri: the HSM's address.
        failovers: the groups that fail over.
        forced: the names of the groups that may lose data.
        living: all groups, without their lost members.
        instances: the names of the lost instances.
        alone: the names of the lost instances that have no partner in another region.
        restorable: those of `alone` whose backups aren't known to stay in the region.
        copies: the names of the groups that lost only their secondary.
    """

    region: str
    hit: bool
    uri: str
    failovers: list[RegionFailover]
    forced: list[str]
    living: list[PlannedGroup]
    instances: list[str]
    alone: list[str]
    restorable: list[str]
    copies: list[str]


class SecondRegion(TypedDict):
    """The second region that a follow-up run adds to the HSM again.

    Attributes:
        region: empty if the inventory shows none, or if none of its regions can be used.
        lost: the regions that the recovery treated as lost.
    """

    region: str
    lost: list[str]
