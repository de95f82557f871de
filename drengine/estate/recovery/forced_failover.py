"""Decide which failover to offer for a lost primary, and whether to send it. Pure.

A forced failover destroys the writes that weren't replicated. `sqlmi-lost-primary` and
`mhsm-region-failover` both ask `decide_offer` for their plan, and `decide_sending` right before
each request. Only silence allows it, or approvers who have just accepted that there is no proof.
`PrimaryReads` says whether a primary is silent, for them and for the scan.
"""

from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import Final

from drengine.common.errors import AzureError
from drengine.common.times import MINUTE_MS, minutes, utc_minute
from drengine.estate.azure_resources import FailoverGroup
from drengine.estate.recovery.lost_primary import SecondaryKey
from drengine.estate.silence import Responsiveness, judge_reads

REPEAT_MS: Final = MINUTE_MS
"""How long a refused read of the primary is repeated before the approvers are asked."""

ACCEPTANCE_MS: Final = 15 * MINUTE_MS
"""How long after the last approval a primary may be unread. It may return at any time."""

AUTOMATIC: Final = "Automatic"
MANUAL: Final = "Manual"
_NOT_FOUND: Final = 404


class PrimaryStatus(StrEnum):
    """What the reads of a primary show."""

    RESPONDS = "responds"
    SILENT = "silent"
    UNREAD = "unread"
    NOT_FOUND = "not found"  # unread, too, but a repeated read wouldn't change that
    PARTLY_RESPONDS = "partly responds"  # unread, too, but no later silence undoes that response


@dataclass(frozen=True, slots=True)
class PrimaryReads:
    """The errors of the two reads that ask a primary; None for one that has succeeded.

    The instance itself isn't among them, because Resource Manager may serve it from its own cache.
    """

    protector: AzureError | None
    databases: AzureError | None

    @property
    def errors(self) -> list[AzureError]:
        """The errors of the reads that have failed."""
        return [error for error in (self.protector, self.databases) if error]

    @property
    def status(self) -> PrimaryStatus:
        """A primary is silent only if nothing of it responds."""
        if not self.errors:
            return PrimaryStatus.RESPONDS
        if self.protector is None or self.databases is None:
            return PrimaryStatus.PARTLY_RESPONDS
        if any(error.status == _NOT_FOUND for error in self.errors):
            return PrimaryStatus.NOT_FOUND
        if all(judge_reads([error]) is Responsiveness.SILENT for error in self.errors):
            return PrimaryStatus.SILENT
        return PrimaryStatus.UNREAD

    def describe_unread(self, primary: str) -> str:
        """Return a clause on why it isn't known whether a primary is down, with both results."""
        protector, databases = (
            error.outcome if error else "responds" for error in (self.protector, self.databases)
        )
        results = f"protector: {protector}; list of databases: {databases}"
        is_partial = self.status is PrimaryStatus.PARTLY_RESPONDS
        state = "responds in part" if is_partial else "can't be read"
        name = primary.rpartition("/")[2]
        return f"the primary {name} {state} ({results}), so it isn't proved that it is down"

    def name_doubt(self, primary: str) -> str:
        """Return the id under which approvers accept these results.

        Accepting two failed reads doesn't accept a response, nor one response the other.
        """
        if self.status is not PrimaryStatus.PARTLY_RESPONDS:
            return primary.lower()
        part = "databases" if self.protector else "encryptionprotector"
        return f"{primary.lower()}/{part}"


class NextStep(Enum):
    """What follows instead of a failover."""

    KEEP_PRIMARY = auto()  # it responds, so the group can move without data loss, or stay
    RESTORE_KEY = auto()  # the advice of the secondary's key comes first
    SHOW_DOUBTS = auto()  # a new plan, because the approvers weren't shown a doubt about that key
    PLAN_UNFORCED = auto()  # a new plan, because the group is in sync again
    READ_AGAIN = auto()
    ASK_AGAIN = auto()  # the approvers decide without proof that the primary is down
    SHOW_INCOMPLETE = auto()  # they decide again, because more databases wouldn't arrive


@dataclass(frozen=True, slots=True)
class GroupState:
    """A failover group whose primary is declared lost, as it is now.

    Attributes:
        is_in_sync: Azure shows it so. That may be out of date if the primary is silent.
        incomplete: the ids of the databases that the secondary lacks, or has only in part.
    """

    primary: PrimaryStatus
    is_in_sync: bool
    key: SecondaryKey = field(default_factory=SecondaryKey)
    incomplete: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class FailoverOffer:
    """The failover to plan for a group.

    Attributes:
        first: what must be resolved first. A run for a whole region plans it nevertheless.
    """

    is_forced: bool
    first: NextStep | None = None


def decide_offer(
    group: GroupState, *, is_force_wanted: bool = False, has_planned_failed: bool = False
) -> FailoverOffer:
    """Return whether a group's failover is forced, and what must happen before it.

    Parameters:
        is_force_wanted: a person has given the input `forced`.
        has_planned_failed: a failover without data loss has just been tried for this loss.
    """
    if group.primary is PrimaryStatus.RESPONDS:
        return FailoverOffer(is_forced=False, first=NextStep.KEEP_PRIMARY)
    is_sync_disproved = has_planned_failed and group.primary is PrimaryStatus.SILENT
    is_forced = is_force_wanted or is_sync_disproved or not group.is_in_sync
    return FailoverOffer(is_forced, NextStep.RESTORE_KEY if group.key.obstacle else None)


@dataclass(frozen=True, slots=True)
class ApprovedFailover:
    """What the approvers of a failover were shown.

    Attributes:
        key: None if the plan couldn't check it, because the run first rebuilds its HSM.
        leaves_region: the group is to move even if its primary responds.
        incomplete: the ids of the databases that they know won't arrive.
    """

    is_forced: bool
    was_in_sync: bool
    key: SecondaryKey | None
    leaves_region: bool
    incomplete: frozenset[str] = frozenset()

    def is_outdated_by(self, *, is_in_sync: bool) -> bool:
        """Whether the replication has resumed since, so that no data may have to be lost."""
        return self.is_forced and is_in_sync and not self.was_in_sync


@dataclass(frozen=True, slots=True)
class UnreadHistory:
    """What a run has done about a primary that it can't read.

    Attributes:
        unread_for_ms: for how long it has repeated the read.
        accepted_ago_ms: the age of the last approval of a request that began with the results that
            its reads have now (`PrimaryReads.name_doubt`); None without such an approval.
        has_responded: an earlier check has read it. It may have taken writes since the approvals.
    """

    unread_for_ms: int = 0
    accepted_ago_ms: int | None = None
    has_responded: bool = False


def decide_sending(
    group: GroupState, approved: ApprovedFailover, history: UnreadHistory
) -> NextStep | None:
    """Return what follows instead of an approved failover; None if it is sent now."""
    may_primary_respond = approved.leaves_region and not approved.is_forced
    has_responded = history.has_responded or group.primary is PrimaryStatus.RESPONDS
    if has_responded and not may_primary_respond:
        return NextStep.KEEP_PRIMARY
    age_ms = history.accepted_ago_ms
    is_accepted = age_ms is not None and age_ms <= ACCEPTANCE_MS
    # This comes before any other stop, after which the primary might look silent again.
    if approved.is_forced and group.primary is PrimaryStatus.PARTLY_RESPONDS and not is_accepted:
        return NextStep.ASK_AGAIN
    if group.key.obstacle:
        return NextStep.RESTORE_KEY
    if approved.key and group.key.has_more_doubts_than(approved.key):
        return NextStep.SHOW_DOUBTS
    if approved.is_outdated_by(is_in_sync=group.is_in_sync):
        return NextStep.PLAN_UNFORCED
    if not approved.is_forced:
        return None
    if group.incomplete - approved.incomplete:
        return NextStep.SHOW_INCOMPLETE
    if group.primary is PrimaryStatus.SILENT:
        return None
    if group.primary is PrimaryStatus.UNREAD and history.unread_for_ms < REPEAT_MS:
        return NextStep.READ_AGAIN
    return None if is_accepted else NextStep.ASK_AGAIN


@dataclass(frozen=True, slots=True)
class FailoverPolicy:
    """Whether Azure may force a group's failover itself.

    Attributes:
        name: `AUTOMATIC` or `MANUAL`; empty if it is unknown.
        grace_minutes: 0 if it is unknown.
    """

    name: str = ""
    grace_minutes: int = 0

    @classmethod
    def of(cls, group: FailoverGroup) -> FailoverPolicy:
        """Return the policy of a group's read-write listener."""
        listener = group.policy.get("readWriteEndpoint", {})
        grace_minutes = listener.get("failoverWithDataLossGracePeriodMinutes", 0)
        return cls(listener.get("failoverPolicy", ""), grace_minutes)

    def describe_waiting(self, began_ms: int | None = None, now_ms: int = 0) -> str:
        """Return a clause on the data that waiting may lose; empty if it loses none.

        Parameters:
            began_ms: the real start of the outage, from which the grace period runs, if known.
        """
        if self.name == MANUAL:
            return ""
        risk = "Azure may force the failover itself, with data loss"
        if self.name != AUTOMATIC:
            return f"if the failover policy is Automatic, which isn't known, {risk}"
        risk = f"with the failover policy Automatic, {risk}"
        if not self.grace_minutes:
            return f"{risk}, at any time"
        grace_ms = self.grace_minutes * MINUTE_MS
        period = f"the grace period of {minutes(grace_ms)} runs from the outage's real start"
        if began_ms is None or began_ms + grace_ms <= now_ms:
            return f"{risk}, at any time: {period}"
        return f"{risk}, from {utc_minute(began_ms + grace_ms)} UTC: {period}"
