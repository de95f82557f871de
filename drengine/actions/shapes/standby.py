"""Declare the standby HSM of a plan: `hsm.standby` and `standby.old`."""

from typing import NotRequired, TypedDict


class PlannedStandby(TypedDict):
    """The standby that a run refreshes, attaches or takes over.

    Attributes:
        refreshed_at: when it was last refreshed, according to its tags.
        is_open: whether it accepts connections from all networks.
        source_lost, state: only in a takeover: true, and the state in its tags.
    """

    id: str
    uri: str
    location: str
    refreshed_at: str
    is_open: NotRequired[bool]
    source_lost: NotRequired[bool]
    state: NotRequired[str]


class OldStandby(TypedDict):
    """The standby of a lost HSM, which a follow-up run attaches to the production HSM.

    Attributes:
        name: empty if there is no such standby, like all other members.
        of, state: the HSM whose standby it is, and its state, according to its tags.
        gaps: the scopes that could not be searched for its consumers.
    """

    name: str
    resource_group: str
    of: str
    state: str
    gaps: NotRequired[list[str]]
