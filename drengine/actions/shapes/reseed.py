"""Declare the failover groups that a follow-up run reseeds: `sqlmi.reseed`."""

from typing import Any, NotRequired, TypedDict


class RecordedPair(TypedDict):
    """A failover group as it was recorded. `Pair` in `actions/sql/lost_copies` describes it fully.

    Attributes:
        name: the name of its child run.
        group: its name in Azure.
        primary, secondary: the resource ids of the instances.
        copies: the secondary databases to drop.
        replaces: whether the group still exists, and so is deleted first.
        why: why the run doesn't reseed the group; empty if it does, or if nothing is lost.
    """

    name: str
    group: str
    primary: str
    secondary: str
    location: str
    partner_location: str
    policy: dict[str, Any]
    since: str
    read_as_copies: list[str]
    originals: dict[str, str]
    replicas: dict[str, str]
    failed_over: bool
    copies: list[str]
    replaces: bool
    why: str
    recorded_at: NotRequired[str]
    seen_lost: NotRequired[dict[str, str]]
    key_absent_until: NotRequired[str]
    hsm: NotRequired[str]
    endpoints: NotRequired[list[str]]
    endpoint_count: NotRequired[int]
    recovered_at: NotRequired[str]
    recorded_primary: NotRequired[str]
    discards_writes: NotRequired[bool]


class PlannedReseed(TypedDict):
    """The failover groups that a recovery has left without their secondary.

    Attributes:
        groups: those that this run reseeds.
        recorded: all groups that a recovery or the inventory knows.
        written_off: the instances that the recoveries declared lost, and that aren't back.
    """

    groups: list[RecordedPair]
    recorded: list[RecordedPair]
    written_off: list[str]
