"""Decide whether a follow-up run takes away a role or a key version that a restore brought back.

It does if an inventory from before the loss, or an accepted revocation, proves that the access had
been removed. But that removal may have been an attack, and someone may depend on the access now.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from drengine.estate.differences.decide_follow_up import Sighting


class WhyKept(StrEnum):
    """Why returned access is left to a person. A task says so."""

    OPERATORS_OWN = "it may be the operator's own role"
    LAST_ADMINISTRATOR = "no other administrator would remain"
    IN_USE = "a consumer that isn't revoked needs it"
    MAY_BE_GROUP = "it may belong to a group through which a consumer has its key"
    NEEDED_BY_BACKUPS = "a retained database backup may need it"

    KEPT_EARLIER = "an earlier follow-up run was asked to keep it"
    UNREAD_RUN = "an earlier run can't be read, and may have kept it deliberately"
    NOT_FROM_RESTORE = "the restore didn't bring it back, so it may have been added on purpose"
    NEWER_BACKUP = "the backup is newer, so it may have been added on purpose"
    NOT_PROVED = "nothing proves that it was removed or disabled after the backup was taken"

    INTRUSION = "the incident began before the outage, so an intruder may have removed it"
    OLDER_BACKUP = "an older backup was chosen, which may be meant to undo that removal"
    INCOMPLETE_SEARCH = "the search for consumers was incomplete, so one of them may need it"
    ADMINISTRATOR = "no operator has accepted the removal of this administrator before the loss"


NEEDED: Final = frozenset({WhyKept.IN_USE, WhyKept.NEEDED_BY_BACKUPS})
"""The reasons for which no task may print the command that disables a key."""


class Restore(NamedTuple):
    """A recovery that gave the HSM the content of a backup or a standby.

    Attributes:
        loss_ms, recovery_ms: when the loss began, and when its recovery did.
        backup_ms: the time of that content; None if it is unknown.
        is_older_backup: a newer backup from before the loss was passed over.
        is_intrusion: the stated time of the incident is earlier than the outage.
        is_recorded_backup: one check took both the backup and the last inventory, so they agree.
    """

    loss_ms: int
    recovery_ms: int
    backup_ms: int | None
    is_older_backup: bool = False
    is_intrusion: bool = False
    is_recorded_backup: bool = False


class Dependent(NamedTuple):
    """A consumer that has the role or links the version, and whether that access is revoked."""

    title: str
    is_revoked: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReturnedAccess:
    """A role or a usable key version that the production HSM has now.

    Attributes:
        sightings: whether each inventory of the incident has the role, or the version enabled.
        accepted_ms: when an operator accepted its removal as a revocation; None if none has.
        has_other_administrator: an administrator remains even if all returned roles are removed.
        may_be_group: a consumer that has no role of its own may be a member of its principal.
        was_kept: an earlier follow-up run was asked to leave it as it is.
    """

    restores: Sequence[Restore]
    sightings: Sequence[Sighting]
    accepted_ms: int | None = None
    dependents: Sequence[Dependent] = ()
    is_search_complete: bool
    is_operators_own: bool = False
    is_administrator: bool = False
    has_other_administrator: bool = False
    may_be_group: bool = False
    is_needed_by_backups: bool = False
    was_kept: bool = False
    has_unread_run: bool = False


class RemovalDecision(NamedTuple):
    """The run removes the access unless there is `why_kept`. `proved_ms` dates the proof."""

    why_kept: WhyKept | None = None
    proved_ms: int = 0


def decide_removal(access: ReturnedAccess) -> RemovalDecision:
    """Return whether a follow-up run removes a role or disables a version, or why it doesn't."""
    if why_kept := _find_need(access) or _recall_earlier_runs(access):
        return RemovalDecision(why_kept)
    # Of several restores, one is enough to have brought it back. The newest has the best reason.
    newest_first = sorted(access.restores, key=lambda restore: -restore.recovery_ms)
    proofs = [_prove_removal(access, restore) for restore in newest_first]
    proved = [proof for proof in proofs if proof.why_kept is None]
    if not proved:
        return proofs[0] if proofs else RemovalDecision(WhyKept.NOT_PROVED)
    if why_kept := _doubt_proof(access):
        return RemovalDecision(why_kept)
    return proved[0]


def _find_need(access: ReturnedAccess) -> WhyKept | None:
    """Return who can't do without the access. No proof outweighs that."""
    if not all(dependent.is_revoked for dependent in access.dependents):
        return WhyKept.IN_USE
    if access.is_needed_by_backups:
        return WhyKept.NEEDED_BY_BACKUPS
    if access.is_operators_own:
        return WhyKept.OPERATORS_OWN
    if access.is_administrator and not access.has_other_administrator:
        return WhyKept.LAST_ADMINISTRATOR
    return WhyKept.MAY_BE_GROUP if access.may_be_group else None


def _recall_earlier_runs(access: ReturnedAccess) -> WhyKept | None:
    if access.was_kept:
        return WhyKept.KEPT_EARLIER
    return WhyKept.UNREAD_RUN if access.has_unread_run else None


def _prove_removal(access: ReturnedAccess, restore: Restore) -> RemovalDecision:
    """Return when the access is known to have been removed, if this restore has undone that."""
    later = (sighting for sighting in access.sightings if sighting.at_ms > restore.recovery_ms)
    if not all(sighting.is_assigned for sighting in later):
        return RemovalDecision(WhyKept.NOT_FROM_RESTORE)
    earlier = (sighting for sighting in access.sightings if sighting.at_ms <= restore.loss_ms)
    last = max(earlier, default=None)
    if access.accepted_ms is not None:
        if last and last.is_assigned and last.at_ms > access.accepted_ms:
            return RemovalDecision(WhyKept.NOT_FROM_RESTORE)  # it was back before the loss
        return RemovalDecision(proved_ms=access.accepted_ms)
    if last is None or last.is_assigned or restore.backup_ms is None:
        return RemovalDecision(WhyKept.NOT_PROVED)
    if restore.backup_ms > last.at_ms:
        return RemovalDecision(WhyKept.NEWER_BACKUP)
    if restore.is_recorded_backup:  # so someone has given the access during the recovery
        return RemovalDecision(WhyKept.NOT_FROM_RESTORE)
    return RemovalDecision(proved_ms=last.at_ms)


def _doubt_proof(access: ReturnedAccess) -> WhyKept | None:
    """Return why a proved removal may have been an attack, or may cut off an unknown consumer."""
    if any(restore.is_intrusion for restore in access.restores):
        return WhyKept.INTRUSION
    if any(restore.is_older_backup for restore in access.restores):
        return WhyKept.OLDER_BACKUP
    if not access.is_search_complete:
        return WhyKept.INCOMPLETE_SEARCH
    first_loss_ms = min(restore.loss_ms for restore in access.restores)
    is_accepted_in_time = access.accepted_ms is not None and access.accepted_ms <= first_loss_ms
    if access.is_administrator and not is_accepted_in_time:
        return WhyKept.ADMINISTRATOR
    return None
