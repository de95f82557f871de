"""Declare the facts that gates show about a lost region, and about a second one."""

from typing import Any, NotRequired, TypedDict


class LostWithRegion(TypedDict):
    """`lost-region`: what was in the region that is declared lost.

    Attributes:
        hsm_regions: all regions of the HSM; empty if they are unknown.
        instances: the names of the lost managed instances.
        without_partner: those of them that have no partner in another region.
    """

    region: str
    hsm: str
    hsm_regions: list[str]
    instances: list[str]
    without_partner: list[str]


GroupFailover = TypedDict(
    "GroupFailover",
    {"group": str, "from": list[str], "to": str, "databases": list[str], "data_loss": bool},
)
"""A row of `failovers`. `from` has the old primary, `to` is a region, and `data_loss` forces it."""


class RegionExtension(TypedDict):
    """`extension`: an HSM that is to get the second region `region`.

    Attributes:
        is_deleted: whether it is soft-deleted. Only an HSM that doesn't exist has this member, and
            it lacks the following ones.
        primary, regions: its first region, and those that it was extended to.
        offered: false if Managed HSM is known to be unavailable in `region`.
        geographies: those of `primary` and `region`; each is empty if it is unknown.
    """

    name: str
    region: str
    exists: bool
    is_deleted: NotRequired[bool]
    activation: NotRequired[str]
    primary: NotRequired[str]
    regions: NotRequired[list[str]]
    sku: NotRequired[str]
    private_endpoints: NotRequired[int]
    offered: NotRequired[bool]
    geographies: NotRequired[list[str]]


class FailoverPermissions(TypedDict):
    """What would keep the operator from a planned failover, as `check_permissions` returns it."""

    access: dict[str, Any]
