"""Declare the facts that gates show about a standby HSM."""

from typing import NotRequired, TypedDict


class StandbyPlace(TypedDict):
    """`standby-place`: the regions of an HSM and of its planned standby.

    Attributes:
        left_behind: the consumers that need an HSM in their own region.
        unread: the scopes that could not be searched for consumers.
    """

    source: str
    source_location: str
    location: str
    left_behind: list[str]
    unread: list[str]


class TakeoverStandby(TypedDict):
    """`standby`: the HSM that is to take over. Most members are absent if it doesn't exist.

    Attributes:
        standby_of, state, refreshed_at: its standby tags.
        of_predecessor: true if it is the standby of an HSM that `source` has replaced.
        inventory: when the inventory was taken; empty if there is none.
        younger_keys: [name, version] of the inventory's versions that are newer than its keys.
    """

    name: str
    source: str
    exists: bool
    standby_of: NotRequired[str]
    of_predecessor: NotRequired[bool]
    refreshed_at: NotRequired[str]
    state: NotRequired[str]
    location: NotRequired[str]
    activation: NotRequired[str]
    purge_protection: NotRequired[bool]
    inventory: NotRequired[str]
    younger_keys: NotRequired[list[list[str]]]


class CatchUp(TypedDict):
    """`catch-up`: a standby that is to get the last backup of its lost source.

    Attributes:
        younger: its key versions that were created after the backup.
        deleted: those that are older than the inventory, and not in it. Both are absent unless the
            HSM is the standby of `source`.
    """

    standby: str
    source: str
    exists: bool
    standby_of: str
    state: str
    refreshed_at: str
    backup_at: str
    younger: NotRequired[list[str]]
    deleted: NotRequired[list[str]]


class StandbyConsumers(TypedDict):
    """`standby-users`: the standby's consumers, and the scopes that could not be searched."""

    users: list[str]
    unread: list[str]


class RefreshChanges(TypedDict):
    """`refresh-changes`: what a refresh would take from the standby, the `target`.

    Attributes:
        unread: why an HSM can't be read. The next three members are then absent.
        vanished: [name, version] of the key versions that only the standby has.
        weakened: a description of each version that permits less than on the standby.
        administrators: the principals that became administrators since the last refresh.
        standby_users, standby_unread: the members of `StandbyConsumers`.
    """

    source: str
    target: str
    unread: str
    vanished: NotRequired[list[list[str]]]
    weakened: NotRequired[list[str]]
    administrators: NotRequired[list[str]]
    standby_users: NotRequired[list[str]]
    standby_unread: NotRequired[list[str]]
