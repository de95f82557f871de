"""Declare what a plan knows of its target HSM, whether that is new, adopted, deleted or old."""

from typing import NotRequired, TypedDict

from drengine.actions.shapes.groups import PlannedFailover
from drengine.estate.backup_shapes import MissingVersion


class LeftOutIdentity(TypedDict):
    """A managed identity of the source that the new HSM doesn't get."""

    id: str
    why: str


class LikeSource(TypedDict):
    """What a new HSM gets from its source.

    Attributes:
        identities: the user-assigned identities, other than the one for the backup storage.
        retention: the source's soft-delete retention in days; null if no valid one is recorded.
        has_diagnostics: whether the source had diagnostic settings.
    """

    identities: list[str]
    left_out: list[LeftOutIdentity]
    retention: int | None
    has_diagnostics: bool


class PolicyDemands(TypedDict):
    """What Azure Policy requires of a new HSM.

    Attributes:
        purge_protection: whether it is required. False if the policies can't be read.
        required_by: the ids of the assignments that require it.
    """

    purge_protection: bool
    required_by: list[str]


class EarlierRestore(TypedDict):
    """The backup that an ended run restored, and when. `folder` is empty if it isn't known."""

    folder: str
    at_ms: int


class AbandonedHsm(TypedDict):
    """The HSM that an ended run left behind, as that run's journal proves it.

    Attributes:
        domain: the SHA-256 of its security domain; empty if that run uploaded none.
        administrators: those that the run asked for, and its own principal.
        run, ended: the id of that run, and how and when it ended.
        reason: who cancelled that run, and why.
        restore: present if the HSM has keys from that run's restore, or is getting them.
        keeps_keys: they are from this plan's backup, so it isn't restored again.
        has_switched: a consumer was switched to the HSM.
    """

    id: str
    created_at: str
    domain: str
    administrators: list[str]
    run: str
    ended: str
    reason: NotRequired[str]
    restore: NotRequired[EarlierRestore]
    keeps_keys: NotRequired[bool]
    has_switched: NotRequired[bool]


class PlannedCandidate(TypedDict):
    """The HSM on which somebody else has begun the rebuild.

    Attributes:
        run: its run tag, if a run that has ended had adopted it before.
        stage: how far the rebuild has come, such as `created`, `empty` or `restored`.
        has_domain: whether it has a security domain, or is getting one.
        has_keys: whether it has keys, or is getting them. The run checks that again.
        missing_keys: the inventory's key versions that it lacks, if its keys were listed.
        asks_again: a new administrator voids the adoption's approval. Without this, any change of
            the administrators stops the run.
    """

    id: str
    created_at: str
    creator: str
    run: str | None
    stage: str
    has_domain: bool
    has_keys: bool
    missing_keys: NotRequired[list[MissingVersion]]
    asks_again: NotRequired[bool]
    purge_protection: bool


class PlannedUndelete(TypedDict):
    """A soft-deleted HSM. In a tabletop run it may be alive, and then lacks the optional members.

    Attributes:
        resource_group: the id of its resource group.
        deleted_by: who deleted it; empty if the activity log doesn't show that.
        unread: why the activity log could not be read; empty if it was read.
        full_request: the JSON body with its tags and purge protection, if a policy denies the
            short request.
        denied_by: the policy assignments that deny the full request, too.
    """

    name: str
    location: str
    resource_group: str
    deleted_by: str
    unread: str
    hsm_id: NotRequired[str]
    deletion_date: NotRequired[str]
    scheduled_purge_date: NotRequired[str]
    purge_protection: NotRequired[bool]
    full_request: NotRequired[str]
    denied_by: NotRequired[list[str]]


class OriginalHsm(TypedDict):
    """The HSM to fail back to.

    Attributes:
        alive: whether it exists. If it doesn't, `id` is the one that a new HSM will get.
        run: the value of its run tag; null if it has none.
        failovers: the failover groups with an instance in its region, which becomes the primary.
    """

    alive: bool
    id: str
    uri: str
    created_at: str
    run: str | None
    failovers: list[PlannedFailover]
