"""Declare the facts that the gates of a follow-up run show."""

from typing import NotRequired, TypedDict


class FoundContainer(TypedDict):
    """The container for the closing backup, if only a search has found it; else empty."""

    url: str


class ListenerPolicy(TypedDict, total=False):
    """How a listener of a failover group fails over. The members have Azure's names."""

    failoverPolicy: str
    failoverWithDataLossGracePeriodMinutes: int


class GroupPolicy(TypedDict, total=False):
    """The settings of a failover group; empty if they weren't recorded."""

    readWriteEndpoint: ListenerPolicy
    readOnlyEndpoint: ListenerPolicy
    secondaryType: str


class GroupToReseed(TypedDict):
    """A row of `reseed`: a failover group that the run creates. All names are resource ids.

    Attributes:
        drop: the secondary databases that the run drops first.
        discards_writes: true if they may have writes that the primary lacks.
        failed_over: true if the group has failed over since the inventory.
    """

    failover_group: str
    primary: str
    secondary: str
    drop: list[str]
    delete_group_first: bool
    policy: GroupPolicy
    discards_writes: NotRequired[bool]
    failed_over: NotRequired[bool]


class ChangesToMake(TypedDict):
    """`planned-changes`: a description of each item that the run, or a person, must restore.

    Attributes:
        kinds_of_changes, kinds_left: the kind of each item in `changes` and in `left_to_people`.
        new: the principals and resources among them that no owner of the kit has signed.
    """

    hsm: str
    changes: list[str]
    left_to_people: list[str]
    kinds_of_changes: NotRequired[list[str]]
    kinds_left: NotRequired[list[str]]
    new: NotRequired[list[str]]


class WaivedItem(TypedDict):
    """A row of `accepted-missing`: an item that the operator has chosen not to restore."""

    item: str
    resource: str
